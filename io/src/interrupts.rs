//! Finds the cores that a disk interrupts.
//!
//! A kernel thread on that core finishes each asynchronous write, and cannot move. A busy thread there delays
//! it until the scheduler's next tick, for some milliseconds. A shard yields whenever it polls, so it is the
//! best occupant of that core.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::pin::core_list;

/// The cores that the disks below `dir` interrupt. Empty if the kernel does not say.
#[must_use]
pub fn cores_for_directory(dir: &Path) -> BTreeSet<usize> {
    let Ok(stat) = rustix::fs::stat(dir) else { return BTreeSet::new() };
    let (major, minor) = (rustix::fs::major(stat.st_dev), rustix::fs::minor(stat.st_dev));
    cores_for_device(Path::new("/"), Path::new(&format!("/sys/dev/block/{major}:{minor}")))
}

/// The same for a block device's directory in sysfs. `root` holds `proc` and `sys`.
#[must_use]
pub fn cores_for_device(root: &Path, device: &Path) -> BTreeSet<usize> {
    let Ok(device) = fs::canonicalize(device) else { return BTreeSet::new() };
    let controller = device.ancestors().map(|dir| dir.join("msi_irqs")).find(|dir| dir.exists());
    let own = controller.into_iter().flat_map(|dir| entries(&dir));
    let own = own.filter_map(|interrupt| cores_for_queue(root, interrupt.file_name()?.to_str()?));
    // A logical volume or an array has no controller of its own.
    let below = entries(&device.join("slaves")).flat_map(|disk| cores_for_device(root, &disk));
    own.flatten().chain(below).collect()
}

/// None for an interrupt that completes no I/O, such as that of NVMe's admin queue.
fn cores_for_queue(root: &Path, number: &str) -> Option<Vec<usize>> {
    let read = |path: String| fs::read_to_string(root.join(path)).ok();
    let name = read(format!("sys/kernel/irq/{number}/actions"))?;
    let is_for_control =
        ["-config", "-control", "-event", "q0"].iter().any(|it| name.trim_end().ends_with(it));
    let cores = read(format!("proc/irq/{number}/effective_affinity_list"))?;
    (!is_for_control).then(|| core_list(&cores))
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_and_a_volume_have_the_cores_of_their_disks_queues() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: String, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).and_then(|()| fs::write(path, text)).unwrap();
        };
        for (number, name, core) in
            [(30, "nvme0q0\n", "0\n"), (31, "nvme0q1\n", "3\n"), (32, "nvme0q10\n", "7\n")]
        {
            write(format!("sys/devices/pci/msi_irqs/{number}"), "msix");
            write(format!("sys/kernel/irq/{number}/actions"), name);
            write(format!("proc/irq/{number}/effective_affinity_list"), core);
        }
        let [partition, volume] = ["pci/nvme0n1/nvme0n1p1", "virtual/dm-0"]
            .map(|device| root.path().join("sys/devices").join(device));
        fs::create_dir_all(&partition).and_then(|()| fs::create_dir_all(volume.join("slaves"))).unwrap();
        assert_eq!(cores_for_device(root.path(), &volume), BTreeSet::new());
        std::os::unix::fs::symlink(&partition, volume.join("slaves/nvme0n1p1")).unwrap();
        for device in [partition, volume] {
            assert_eq!(cores_for_device(root.path(), &device), BTreeSet::from([3, 7]));
        }
        assert_eq!(cores_for_device(root.path(), &root.path().join("missing")), BTreeSet::new());
    }
}
