//! The control groups of a process, of version 1 with a tree for each controller, or of version 2 with one.

use std::fs;
use std::path::{Component, Path, PathBuf};
use std::sync::OnceLock;

use crate::mounts::Mount;
use crate::pin::core_list;
use crate::sim::Process;

/// Version 1 reports a larger number for a group without a limit.
const LIMIT_BYTES_MAX: u64 = 1 << 60;

/// The most directories that a search for a namespace's group lists. A host has a few hundred groups.
const SEARCHED_MAX: usize = 10_000;

/// Why the groups of a controller cannot be found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Missing {
    /// The process is in no group with that controller.
    Group,
    /// The controller's file system is not mounted.
    Mount,
    /// A cgroup namespace hides the process's group.
    Hidden,
}

/// The groups of one controller, from the process's own outwards. The limits of all of them apply.
#[derive(Debug)]
pub struct Groups {
    /// Whether they are of version 2, whose files have other names.
    pub unified: bool,
    /// Their directories on the host, as far as they are mounted.
    pub dirs: Vec<PathBuf>,
    root: PathBuf,
}

impl Groups {
    /// Finds the groups that the text of `/proc/PID/cgroup` names, on the host whose files are below `root`.
    ///
    /// # Errors
    /// [`Missing`].
    pub fn find(
        root: &Path,
        pid: u32,
        membership: &str,
        mounts: &[Mount],
        controller: &str,
    ) -> Result<Groups, Missing> {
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
        let inner = own_dir(root, pid, mount, own).ok_or(Missing::Hidden)?;
        let dirs = inner.ancestors().take_while(|dir| dir.starts_with(&mount.point)).map(Path::to_owned);
        Ok(Groups { unified, dirs: dirs.collect(), root: root.to_owned() })
    }

    /// The groups of this process, as they were when `cell` was first used.
    fn of_process(cell: &'static OnceLock<Option<Groups>>, controller: &str) -> Option<&'static Groups> {
        let (root, pid) = (Path::new("/"), std::process::id());
        let find = || {
            let mounts = Mount::parse_all(&read(root, "/proc/self/mountinfo".as_ref())?);
            Groups::find(root, pid, &read(root, "/proc/self/cgroup".as_ref())?, &mounts, controller).ok()
        };
        once(cell, find).as_ref()
    }

    /// The lowest memory limit of these groups, bytes. `memory.high` counts too: above it, the kernel stalls
    /// a process that has nothing to reclaim.
    #[must_use]
    pub fn memory_limit(&self) -> Option<u64> {
        let names = match self.unified {
            true => ["memory.max", "memory.high"],
            // The statistics include the limits of the groups around a container, which it cannot see.
            false => ["memory.limit_in_bytes", "memory.stat"],
        };
        let texts = self.dirs.iter().flat_map(|dir| names.map(|name| read(&self.root, &dir.join(name))));
        let limit = |text: String| {
            let inherited = text.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
            inherited.unwrap_or(&text).trim().parse::<u64>().ok()
        };
        texts.flatten().filter_map(limit).filter(|limit| *limit < LIMIT_BYTES_MAX).min()
    }

    /// Whether there are groups of version 2 around these, whose limits cannot be seen, as in a container.
    #[must_use]
    pub fn has_hidden_parent(&self) -> bool {
        // Only the host's top group lacks this file.
        let has_parent = |dir: &PathBuf| place(&self.root, &dir.join("cgroup.events")).exists();
        self.unified && self.dirs.last().is_some_and(has_parent)
    }

    /// The cores of the isolated partitions that these groups show. The host's top group lists all of them,
    /// whereas a container sees only whether it is one itself.
    #[must_use]
    pub fn isolated_cores(&self) -> Vec<usize> {
        let cores = |dir: &PathBuf| {
            let file = |name| read(&self.root, &dir.join(name)).unwrap_or_default();
            let is_isolated = file("cpuset.cpus.partition").trim() == "isolated";
            core_list(&file(if is_isolated { "cpuset.cpus.effective" } else { "cpuset.cpus.isolated" }))
        };
        self.dirs.iter().flat_map(cores).collect()
    }
}

fn place(root: &Path, path: &Path) -> PathBuf {
    root.join(path.strip_prefix("/").unwrap_or(path))
}

fn read(root: &Path, path: &Path) -> Option<String> {
    Some(String::from_utf8_lossy(&fs::read(place(root, path)).ok()?).into_owned())
}

/// Splits a group's path into the levels that it lies above the namespace's top group, and the rest.
fn split_levels(path: &Path) -> (usize, PathBuf) {
    let names = path.components().filter(|part| matches!(part, Component::Normal(_)));
    (path.components().filter(|part| *part == Component::ParentDir).count(), names.collect())
}

/// The directory of the group `own`, unless the mount does not reach it.
fn own_dir(root: &Path, pid: u32, mount: &Mount, own: &Path) -> Option<PathBuf> {
    let ((own_levels, own), (mount_levels, mounted)) = (split_levels(own), split_levels(&mount.root));
    let depth = mount_levels.checked_sub(own_levels)?;
    if depth == 0 {
        return Some(mount.point.join(own.strip_prefix(mounted).unwrap_or(&own)));
    }
    // A mount from outside the namespace has a root such as `/../..`, which tells only the group's depth.
    let children = |dir: PathBuf| {
        let entries = fs::read_dir(place(root, &dir)).into_iter().flatten().flatten();
        let groups = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        groups.map(move |entry| dir.join(entry.file_name()))
    };
    let mut dirs = vec![mount.point.clone()];
    for _ in 0..depth {
        dirs = dirs.into_iter().flat_map(children).take(SEARCHED_MAX).collect();
    }
    let lists_process = |procs: String| procs.lines().any(|line| line.parse() == Ok(pid));
    let mut candidates = dirs.into_iter().map(|dir| dir.join(&own));
    candidates.find(|dir| read(root, &dir.join("cgroup.procs")).is_some_and(lists_process))
}

/// Not `get_or_init`: a child that is forked meanwhile would wait for it forever.
fn once<T>(cell: &'static OnceLock<T>, make: impl FnOnce() -> T) -> &'static T {
    cell.get().unwrap_or_else(|| {
        let made = make();
        cell.get_or_init(|| made)
    })
}

/// The memory limit that this process had at the first call, bytes. A simulated process has none.
#[must_use]
pub fn memory_limit() -> Option<u64> {
    static GROUPS: OnceLock<Option<Groups>> = OnceLock::new();
    static LIMIT: OnceLock<Option<u64>> = OnceLock::new();
    if Process::current().is_some() {
        return None;
    }
    *once(&LIMIT, || Groups::of_process(&GROUPS, "memory")?.memory_limit())
}

/// The [isolated cores](Groups::isolated_cores) that the groups of this process show.
pub(crate) fn isolated_cores() -> Vec<usize> {
    static GROUPS: OnceLock<Option<Groups>> = OnceLock::new();
    Groups::of_process(&GROUPS, "cpuset").map(Groups::isolated_cores).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Asks the groups of process 7, on a host with these mounts and files.
    fn ask<T>(
        membership: &str,
        mounts: &str,
        files: &[(&str, &str)],
        question: impl FnOnce(&Groups) -> T,
    ) -> Result<T, Missing> {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = place(root.path(), path.as_ref());
            fs::create_dir_all(path.parent().unwrap()).and_then(|()| fs::write(&path, text)).unwrap();
        }
        Groups::find(root.path(), 7, membership, &Mount::parse_all(mounts), "memory").map(|it| question(&it))
    }

    fn unified(root: &str) -> String {
        format!("1 0 0:1 {root} /cg rw - cgroup2 none rw")
    }

    #[test]
    fn all_groups_around_a_process_are_found_as_far_as_they_are_mounted() {
        let files = [("/cg/a/b/cgroup.procs", "77\n"), ("/cg/c/d/cgroup.procs", "3\n7\n")];
        let check = |root: &str, own: &str, want: &[&str]| {
            let found = ask(&format!("0::{own}"), &unified(root), &files, |it| it.dirs.clone());
            let want = Some(Vec::from_iter(want.iter().map(PathBuf::from))).filter(|it| !it.is_empty());
            assert_eq!(found, want.ok_or(Missing::Hidden), "{root} {own}");
        };
        check("/", "/a/b", &["/cg/a/b", "/cg/a", "/cg"]);
        check("/", "/", &["/cg"]);
        check("/docker/x", "/docker/x", &["/cg"]);
        check("/docker/x", "/docker/x/y", &["/cg/y", "/cg"]);
        check("/", "/../../z", &[]);
        // The mount is from outside the process's namespace.
        for (root, own) in [("/../..", "/"), ("/..", "/d"), ("/../..", "/../d"), ("/..", "/../c/d")] {
            check(root, own, &["/cg/c/d", "/cg/c", "/cg"]);
        }
        check("/..", "/", &[]);
    }

    #[test]
    fn the_lowest_limit_of_any_level_counts_in_both_versions() {
        let mounts = "1 0 0:1 /other /other rw - cgroup2 none rw\n2 0 0:1 / /two rw - cgroup2 none rw\n\
                      3 0 0:2 / /one rw - cgroup none rw,memory";
        let limit = |membership, files: &[_]| ask(membership, mounts, files, Groups::memory_limit).unwrap();
        let (one, two) = ("0::/a/b\n4:memory:/a/b", "0::/a/b");
        assert_eq!(limit(two, &[("/two/a/b/memory.max", "max\n")]), None);
        assert_eq!(limit(two, &[("/two/a/b/memory.max", "9\n"), ("/two/a/memory.max", "7\n")]), Some(7));
        assert_eq!(limit(two, &[("/two/a/b/memory.max", "9\n"), ("/two/a/memory.high", "5\n")]), Some(5));
        assert_eq!(limit(one, &[("/one/a/b/memory.limit_in_bytes", "9223372036854771712\n")]), None);
        assert_eq!(limit(one, &[("/one/a/memory.limit_in_bytes", "9\n")]), Some(9));
        assert_eq!(limit(one, &[("/one/a/b/memory.stat", "rss 1\nhierarchical_memory_limit 8\n")]), Some(8));
    }

    #[test]
    fn isolated_partitions_are_found_on_the_host_and_in_a_container() {
        let cores = |files: &[_]| ask("0::/a", &unified("/"), files, Groups::isolated_cores).unwrap();
        assert_eq!(cores(&[("/cg/cpuset.cpus.isolated", "1,4\n")]), [1, 4]);
        let partition = |kind| [("/cg/cpuset.cpus.partition", kind), ("/cg/cpuset.cpus.effective", "2-3\n")];
        assert_eq!(cores(&partition("isolated\n")), [2, 3]);
        for kind in ["member\n", "root\n", "isolated invalid (Parent is not a partition root)\n"] {
            assert!(cores(&partition(kind)).is_empty(), "{kind}");
        }
    }
}
