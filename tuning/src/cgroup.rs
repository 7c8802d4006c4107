//! The control groups that a process is in: the older kind with a tree for each controller, or the newer
//! one with a single tree.

use std::path::{Path, PathBuf};

use crate::host::{Host, Unseen};
use crate::mounts::Mount;

/// The groups of one controller, from the process's own outwards. Limits hold in each of them.
pub(crate) struct Groups {
    /// Whether it is the newer kind, whose files have other names.
    pub(crate) unified: bool,
    dirs: Vec<PathBuf>,
}

impl Groups {
    pub(crate) fn of(host: &Host, controller: &str) -> Result<Groups, Unseen> {
        let lines = host.process_file("cgroup")?;
        let groups = lines.lines().filter_map(|line| {
            let (_, rest) = line.split_once(':')?;
            rest.split_once(':')
        });
        let (mut own, mut unified) = (None, false);
        for (controllers, path) in groups {
            if controllers.split(',').any(|each| each == controller) {
                (own, unified) = (Some(path), false);
                break;
            } else if controllers.is_empty() {
                (own, unified) = (Some(path), true);
            }
        }
        let own = own.ok_or_else(|| {
            Unseen::new("cgroup", format!("the process is in no cgroup with the {controller} controller"))
        })?;
        let mounts = Mount::all(host)?;
        let mount = mounts.iter().find(|mount| match unified {
            true => mount.file_system == "cgroup2",
            false => mount.file_system == "cgroup" && mount.has(controller),
        });
        let how = "no cgroup file system is mounted; check the limits from outside the container";
        let mount = mount.ok_or_else(|| Unseen::new("/sys/fs/cgroup", how))?;
        Ok(Groups { unified, dirs: dirs(mount, own) })
    }

    /// The file `name` of each group that has it, from the process's own outwards.
    pub(crate) fn files(&self, host: &Host, name: &str) -> Vec<(PathBuf, String)> {
        let files = self.dirs.iter().map(|dir| dir.join(name));
        files.filter_map(|path| host.read(&path).ok().map(|text| (path, text))).collect()
    }
}

/// The group's directory and those above it, as far as they are mounted.
fn dirs(mount: &Mount, own: &str) -> Vec<PathBuf> {
    let own = Path::new(own);
    // Above the root of its namespace a group is called `/../..`, and can't be reached.
    let hidden = own.components().any(|part| part == std::path::Component::ParentDir);
    let below = own.strip_prefix(&mount.root).or_else(|_| own.strip_prefix("/")).unwrap_or(own);
    let inner = if hidden { mount.point.clone() } else { mount.point.join(below) };
    inner.ancestors().take_while(|dir| dir.starts_with(&mount.point)).map(Path::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(root: &str, own: &str, want: &[&str]) {
        let (root, point) = (root.into(), "/cg".into());
        let (device, file_system, source) = (String::new(), String::new(), String::new());
        let mount = Mount { device, root, point, file_system, source, options: Vec::new() };
        assert_eq!(dirs(&mount, own), want.iter().map(PathBuf::from).collect::<Vec<_>>());
    }

    #[test]
    fn all_groups_around_a_process_are_found_as_far_as_they_are_mounted() {
        check("/", "/a/b", &["/cg/a/b", "/cg/a", "/cg"]);
        check("/", "/", &["/cg"]);
        check("/docker/x", "/docker/x", &["/cg"]);
        check("/docker/x", "/docker/x/y", &["/cg/y", "/cg"]);
        check("/", "/../../z", &["/cg"]);
    }
}
