//! The control groups of a process, of version 1 with a tree for each controller, or of version 2 with one.

use std::fs;
use std::path::{Component, Path, PathBuf};
use std::sync::OnceLock;

use crate::mounts::Mount;
use crate::sim::Process;

/// Version 1 reports a larger number for a group without a limit.
const LIMIT_BYTES_MAX: u64 = 1 << 60;

/// Why the groups of a controller cannot be found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Missing {
    /// The process is in no group with that controller.
    Group,
    /// The controller's file system is not mounted.
    Mount,
}

/// The groups of one controller, from the process's own outwards. The limits of all of them apply.
#[derive(Debug)]
pub struct Groups {
    /// Whether they are of version 2, whose files have other names.
    pub unified: bool,
    /// Their directories, as far as they are mounted.
    pub dirs: Vec<PathBuf>,
}

impl Groups {
    /// Finds the groups that the text of `/proc/PID/cgroup` names.
    ///
    /// # Errors
    /// [`Missing`].
    pub fn find(membership: &str, mounts: &[Mount], controller: &str) -> Result<Groups, Missing> {
        let groups = || membership.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
        let own = groups().find(|(controllers, _)| controllers.split(',').any(|it| it == controller));
        let unified = own.is_none();
        let own = own.or_else(|| groups().find(|(controllers, _)| controllers.is_empty()));
        let own = Path::new(own.ok_or(Missing::Group)?.1);
        let mounts = mounts.iter().filter(|mount| match unified {
            true => mount.file_system == "cgroup2",
            false => mount.file_system == "cgroup" && mount.has(controller),
        });
        // Another mount may show the part of the tree that belongs to some other container.
        let mount = mounts.min_by_key(|mount| !own.starts_with(&mount.root)).ok_or(Missing::Mount)?;
        Ok(Groups { unified, dirs: dirs(mount, own) })
    }

    /// The lowest memory limit of these groups, bytes. `memory.high` counts too: above it, the kernel stalls
    /// a process that has nothing to reclaim.
    pub fn memory_limit(&self, read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
        let names = match self.unified {
            true => ["memory.max", "memory.high"],
            // The statistics include the limits of the groups around a container, which it cannot see.
            false => ["memory.limit_in_bytes", "memory.stat"],
        };
        let texts = self.dirs.iter().flat_map(|dir| names.map(|name| read(&dir.join(name)))).flatten();
        let limit = |text: String| {
            let inherited = text.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
            inherited.unwrap_or(&text).trim().parse::<u64>().ok()
        };
        texts.filter_map(limit).filter(|limit| *limit < LIMIT_BYTES_MAX).min()
    }
}

/// The group's directory and those above it, as far as they are mounted.
fn dirs(mount: &Mount, own: &Path) -> Vec<PathBuf> {
    // A group outside the process's namespace is called `/../..`, and cannot be reached.
    let hidden = own.components().any(|part| part == Component::ParentDir);
    let below = own.strip_prefix(&mount.root).or_else(|_| own.strip_prefix("/")).unwrap_or(own);
    let inner = if hidden { mount.point.clone() } else { mount.point.join(below) };
    inner.ancestors().take_while(|dir| dir.starts_with(&mount.point)).map(Path::to_owned).collect()
}

/// The memory limit that this process had at the first call, bytes. A simulated process has none.
#[must_use]
pub fn memory_limit() -> Option<u64> {
    static LIMIT: OnceLock<Option<u64>> = OnceLock::new();
    let read = |path: &Path| Some(String::from_utf8_lossy(&fs::read(path).ok()?).into_owned());
    let find = || {
        let mounts = Mount::parse_all(&read("/proc/self/mountinfo".as_ref())?);
        Groups::find(&read("/proc/self/cgroup".as_ref())?, &mounts, "memory").ok()?.memory_limit(read)
    };
    if Process::current().is_some() {
        return None;
    }
    // Not `get_or_init`: a child that is forked meanwhile would wait for it forever.
    LIMIT.get().copied().unwrap_or_else(|| {
        let found = find();
        *LIMIT.get_or_init(|| found)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn groups(membership: &str, mounts: &str) -> Groups {
        Groups::find(membership, &Mount::parse_all(mounts), "memory").unwrap()
    }

    #[test]
    fn all_groups_around_a_process_are_found_as_far_as_they_are_mounted() {
        let check = |root: &str, own: &str, want: &[&str]| {
            let found = groups(&format!("0::{own}"), &format!("1 0 0:1 {root} /cg rw - cgroup2 none rw"));
            assert_eq!(found.dirs, Vec::from_iter(want.iter().map(PathBuf::from)));
        };
        check("/", "/a/b", &["/cg/a/b", "/cg/a", "/cg"]);
        check("/", "/", &["/cg"]);
        check("/docker/x", "/docker/x", &["/cg"]);
        check("/docker/x", "/docker/x/y", &["/cg/y", "/cg"]);
        check("/", "/../../z", &["/cg"]);
    }

    #[test]
    fn the_lowest_limit_of_any_level_counts_in_both_versions() {
        let mounts = "1 0 0:1 /other /other rw - cgroup2 none rw\n2 0 0:1 / /two rw - cgroup2 none rw\n\
                      3 0 0:2 / /one rw - cgroup none rw,memory";
        let limit = |membership, files: &[(&str, &str)]| {
            let read = |path: &Path| files.iter().find(|it| path == Path::new(it.0)).map(|it| it.1.into());
            groups(membership, mounts).memory_limit(read)
        };
        let (one, two) = ("0::/a/b\n4:memory:/a/b", "0::/a/b");
        assert_eq!(limit(two, &[("/two/a/b/memory.max", "max\n")]), None);
        assert_eq!(limit(two, &[("/two/a/b/memory.max", "9\n"), ("/two/a/memory.max", "7\n")]), Some(7));
        assert_eq!(limit(two, &[("/two/a/b/memory.max", "9\n"), ("/two/a/memory.high", "5\n")]), Some(5));
        assert_eq!(limit(one, &[("/one/a/b/memory.limit_in_bytes", "9223372036854771712\n")]), None);
        assert_eq!(limit(one, &[("/one/a/memory.limit_in_bytes", "9\n")]), Some(9));
        assert_eq!(limit(one, &[("/one/a/b/memory.stat", "rss 1\nhierarchical_memory_limit 8\n")]), Some(8));
    }
}
