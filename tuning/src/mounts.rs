//! What is mounted where, by `mountinfo`.

pub(crate) use thalweg_io::mounts::Mount;

use crate::host::{Host, Unseen};

/// All mounts that are seen from here, in the order they were made: what lies below them is read from here.
pub(crate) fn all(host: &Host) -> Result<Vec<Mount>, Unseen> {
    Ok(Mount::parse_all(&host.read("/proc/self/mountinfo")?))
}

/// The mount that the data directory is on.
pub(crate) fn of_data(host: &Host) -> Result<Mount, Unseen> {
    let dir = &host.log.data_dir;
    let mounts = all(host)?.into_iter().filter(|mount| dir.starts_with(&mount.point));
    // Of two on one point the later one covers the other, and `max_by_key` takes the last.
    let found = mounts.max_by_key(|mount| mount.point.components().count());
    found.ok_or_else(|| Unseen::new("mountinfo", format!("no mount contains {}", dir.display())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::Fake;

    #[test]
    fn the_innermost_and_latest_mount_has_the_directory() {
        let lines = "1 0 8:1 / / rw,relatime - ext4 /dev/sda1 rw\n\
                     2 1 8:2 / /var/my\\040logs rw shared:7 - xfs /dev/sdb1 rw,noquota\n\
                     3 1 8:3 / /var/my\\040logs rw - btrfs /dev/sdc1 rw\n\
                     odd\n4 1 8:4 / /var/my rw - ext4 /dev/sdd1 rw\n";
        let mut fake = Fake::new().file("/proc/self/mountinfo", lines);
        fake.data_dir("/var/my logs/data");
        let mount = of_data(&fake.host()).unwrap();
        assert_eq!((mount.device.as_str(), mount.file_system.as_str()), ("8:3", "btrfs"));
        fake.data_dir("/var/mylogs");
        let mount = of_data(&fake.host()).unwrap();
        assert_eq!((mount.device.as_str(), mount.has("relatime")), ("8:1", true));
    }
}
