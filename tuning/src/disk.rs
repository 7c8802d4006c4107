//! The disks below the data directory, through partitions, volumes and RAID.

use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::thread;
use std::time::{Duration, Instant};

use crate::host::{Host, Traffic, Unseen};
use crate::mounts;

/// Layers of volumes that are looked through.
const LAYERS_MAX: usize = 8;

/// What a disk is known by whatever its name is: files of its directory in sysfs, for NVMe, SCSI and virtio.
const IDENTITIES: [&str; 3] = ["wwid", "device/wwid", "serial"];

/// One disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Disk {
    /// As in `/sys/block`.
    pub(crate) name: String,
    /// Its directory in sysfs, below the device it belongs to.
    at: PathBuf,
}

impl Disk {
    /// All disks that hold the data directory: one, unless volumes or RAID are between.
    pub(crate) fn of_data(host: &Host) -> Result<Vec<Disk>, Unseen> {
        let mount = mounts::of_data(host)?;
        let source = Path::new(&mount.source);
        let by_number = host.resolve(format!("/sys/dev/block/{}", mount.device));
        // btrfs and ZFS have numbers of their own, and say which device they were made on.
        let by_name = || {
            let device = host.resolve(source).unwrap_or_else(|| source.to_owned());
            host.resolve(Path::new("/sys/class/block").join(device.file_name()?))
        };
        let how = format!("{} on {} is not backed by a local disk", mount.file_system, mount.point.display());
        let top = by_number.or_else(by_name).ok_or_else(|| Unseen::new("the disk", how))?;
        let mut disks = Vec::new();
        below(host, &top, LAYERS_MAX, &mut disks);
        Ok(disks)
    }

    /// A file of the disk's queue, by the short path people know.
    pub(crate) fn queue(&self, name: &str) -> String {
        format!("/sys/block/{}/queue/{name}", self.name)
    }

    /// What a file of its queue says.
    pub(crate) fn queue_value<T: FromStr>(&self, host: &Host, name: &str) -> Result<T, Unseen> {
        host.value(self.queue(name))
    }

    /// The nearest device around the disk that has the file or directory `name`: its controller.
    pub(crate) fn controller(&self, host: &Host, name: &str) -> Option<PathBuf> {
        self.at.ancestors().skip(1).map(|dir| dir.join(name)).find(|path| host.exists(path))
    }

    /// Whether it has moving parts. Virtual disks say so by mistake.
    pub(crate) fn turns(&self, host: &Host) -> bool {
        self.name.starts_with("sd") && self.queue_value(host, "rotational").is_ok_and(|turns: u8| turns == 1)
    }

    /// The line of a udev rule that sets a file of the queue whenever the disk appears, by whatever name.
    pub(crate) fn rule(&self, host: &Host, name: &str, value: &str) -> String {
        let disk = match identity(host, self.queue(name)) {
            Some((file, id)) => {
                // These mean something else in a pattern.
                let any = |c: char| if "\"\\*?[]|".contains(c) { '?' } else { c };
                format!(r#"ATTR{{{file}}}=="{}""#, id.chars().map(any).collect::<String>())
            }
            None => format!(r#"KERNEL=="{}""#, self.name),
        };
        format!(r#"ACTION=="add|change", SUBSYSTEM=="block", {disk}, ATTR{{queue/{name}}}="{value}""#)
    }
}

/// Which disk a path below `/sys/block` leads to at present: a file that tells disks apart, and what it
/// says. None if the disk has no such file, or the path leads to none.
pub(crate) fn identity(host: &Host, path: impl AsRef<Path>) -> Option<(&'static str, String)> {
    let disk = path.as_ref().strip_prefix("/sys/block").ok()?.iter().next()?;
    let disk = Path::new("/sys/block").join(disk);
    IDENTITIES.into_iter().find_map(|file| {
        let id = host.read(disk.join(file)).ok().filter(|id| !id.is_empty())?;
        Some((file, id))
    })
}

/// Where a path below `/sys/block` leads that was one of the disk `id`: names may change hands at a restart.
/// It stays as it is if there is no such disk.
pub(crate) fn moved(host: &Host, path: &Path, id: &str) -> PathBuf {
    let is_it = |path: &Path| identity(host, path).is_some_and(|(_, found)| found == id);
    // Two names may lead to one disk.
    if is_it(path) {
        return path.to_owned();
    }
    let mut disks = host.names("/sys/block").into_iter().map(|name| Path::new("/sys/block").join(name));
    let Some(disk) = disks.find(|disk| is_it(disk)) else { return path.to_owned() };
    // Behind `/`, `sys`, `block` and the old name.
    disk.join(path.iter().skip(4).collect::<PathBuf>())
}

/// What all disks of the log do within `time`.
pub(crate) fn traffic(host: &Host, time: Duration) -> Option<Traffic> {
    const SECTOR: u64 = 512;
    let disks = Disk::of_data(host).ok()?;
    // Sectors read and written since the start.
    let sectors = || {
        disks.iter().try_fold((0, 0), |(read, written), disk| {
            let stat = host.read(format!("/sys/block/{}/stat", disk.name)).ok()?;
            let mut counts = stat.split_whitespace().map(|count| count.parse::<u64>().ok());
            Some((counts.nth(2)?? + read, counts.nth(3)?? + written))
        })
    };
    let (start, before) = (Instant::now(), sectors()?);
    thread::sleep(time);
    let (after, seconds) = (sectors()?, start.elapsed().as_secs_f64());
    let rate = |before: u64, after: u64| (after.saturating_sub(before) * SECTOR) as f64 / seconds;
    Some(Traffic { read: rate(before.0, after.0) as u64, written: rate(before.1, after.1) as u64 })
}

fn below(host: &Host, at: &Path, layers: usize, disks: &mut Vec<Disk>) {
    let whole = match at.parent() {
        Some(parent) if host.exists(at.join("partition")) => parent,
        _ => at,
    };
    let parts = host.names(whole.join("slaves"));
    if parts.is_empty() || layers == 0 {
        let name = whole.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let disk = Disk { name, at: whole.to_owned() };
        if !disks.contains(&disk) {
            disks.push(disk);
        }
        return;
    }
    for part in parts {
        if let Some(at) = host.resolve(whole.join("slaves").join(part)) {
            below(host, &at, layers - 1, disks);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::{Fake, NVME};

    fn names(fake: &Fake) -> Vec<String> {
        Disk::of_data(&fake.host()).unwrap().into_iter().map(|disk| disk.name).collect()
    }

    #[test]
    fn what_a_disk_did_is_counted_from_its_statistics() {
        let fake = Fake::server().file(&format!("{NVME}/stat"), "1 0 800 5 2 0 1600 9 0 14 14");
        let traffic = |fake: &Fake| traffic(&fake.host(), Duration::ZERO);
        assert_eq!(traffic(&fake), Some(Traffic { read: 0, written: 0 }));
        assert_eq!(traffic(&fake.file(&format!("{NVME}/stat"), "1 0 800")), None);
    }

    #[test]
    fn a_rule_is_for_a_disk_and_not_for_its_name() {
        let check = |fake: Fake, want: &str| {
            let host = fake.host();
            let rule = Disk::of_data(&host).unwrap()[0].rule(&host, "scheduler", "none");
            assert!(rule.contains(&format!(r#""block", {want}, ATTR{{queue/scheduler}}="none""#)), "{rule}");
        };
        let unnamed = || Fake::server().without(&format!("{NVME}/wwid"));
        check(Fake::server(), r#"ATTR{wwid}=="eui.0025385b01b0a4d3""#);
        check(unnamed().file(&format!("{NVME}/serial"), "a [1]"), r#"ATTR{serial}=="a ?1?""#);
        let scsi = unnamed().file(&format!("{NVME}/device/wwid"), "t10.ATA     SSD  7");
        check(scsi, r#"ATTR{device/wwid}=="t10.ATA     SSD  7""#);
        check(unnamed().file(&format!("{NVME}/serial"), ""), r#"KERNEL=="nvme0n1""#);
    }

    #[test]
    fn the_disk_below_partitions_and_volumes_is_found() {
        let mount = |device: &str| format!("1 0 {device} / / rw - ext4 /dev/x rw\n");
        let fake = Fake::new()
            .file("/sys/devices/pci/nvme0/nvme0n1/nvme0n1p2/partition", "2")
            .file("/sys/devices/pci/nvme1/nvme1n1/queue/fua", "1")
            .link("/sys/dev/block/259:2", "../../devices/pci/nvme0/nvme0n1/nvme0n1p2")
            .link(
                "/sys/devices/virtual/block/dm-0/slaves/nvme0n1p2",
                "../../../../pci/nvme0/nvme0n1/nvme0n1p2",
            )
            .link("/sys/devices/virtual/block/dm-0/slaves/nvme1n1", "../../../../pci/nvme1/nvme1n1")
            .link("/sys/dev/block/253:0", "../../devices/virtual/block/dm-0");
        let fake = fake.file("/proc/self/mountinfo", &mount("259:2"));
        assert_eq!(names(&fake), ["nvme0n1"]);
        let fake = fake.file("/proc/self/mountinfo", &mount("253:0"));
        assert_eq!(names(&fake), ["nvme0n1", "nvme1n1"]);
        let fake = fake.file("/proc/self/mountinfo", &mount("0:31"));
        assert!(Disk::of_data(&fake.host()).unwrap_err().to_string().contains("not backed by a local disk"));
        let fake = fake.link("/sys/class/block/x", "../../devices/pci/nvme1/nvme1n1");
        assert_eq!(names(&fake), ["nvme1n1"]);
    }
}
