//! What is mounted where, by `mountinfo`.

use std::path::PathBuf;

use crate::host::{Host, Unseen};

/// One mounted file system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mount {
    /// `major:minor` of the device.
    pub(crate) device: String,
    /// Which part of the file system is mounted.
    pub(crate) root: PathBuf,
    pub(crate) point: PathBuf,
    pub(crate) file_system: String,
    pub(crate) source: String,
    /// Those of the mount, then those of the file system.
    pub(crate) options: Vec<String>,
}

impl Mount {
    /// All mounts that are seen from here, in the order they were made: what lies below them is read from
    /// here.
    pub(crate) fn all(host: &Host) -> Result<Vec<Mount>, Unseen> {
        Ok(host.read("/proc/self/mountinfo")?.lines().filter_map(parse).collect())
    }

    /// The one that the data directory is on.
    pub(crate) fn of_data(host: &Host) -> Result<Mount, Unseen> {
        let dir = &host.log.data_dir;
        let mounts = Mount::all(host)?.into_iter().filter(|mount| dir.starts_with(&mount.point));
        // Of two on one point the later one covers the other, and `max_by_key` takes the last.
        let found = mounts.max_by_key(|mount| mount.point.components().count());
        found.ok_or_else(|| Unseen::new("mountinfo", format!("no mount contains {}", dir.display())))
    }

    pub(crate) fn has(&self, option: &str) -> bool {
        self.options.iter().any(|each| each == option)
    }
}

fn parse(line: &str) -> Option<Mount> {
    let (mount, system) = line.split_once(" - ")?;
    let mut mount = mount.split(' ').skip(2);
    let (device, root, point, own) = (mount.next()?, mount.next()?, mount.next()?, mount.next()?);
    let mut system = system.split(' ');
    let (file_system, source, shared) = (system.next()?, system.next()?, system.next().unwrap_or(""));
    let options = own.split(',').chain(shared.split(',')).filter(|option| !option.is_empty());
    Some(Mount {
        device: device.to_owned(),
        root: unescape(root).into(),
        point: unescape(point).into(),
        file_system: file_system.to_owned(),
        source: unescape(source),
        options: options.map(str::to_owned).collect(),
    })
}

/// Blanks and backslashes are written as `\040`, three octal digits.
fn unescape(text: &str) -> String {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((first, behind)) = rest.split_first() {
        let digits =
            behind.get(..3).filter(|_| *first == b'\\').and_then(|digits| str::from_utf8(digits).ok());
        match digits.and_then(|digits| u8::from_str_radix(digits, 8).ok()) {
            Some(byte) => {
                bytes.push(byte);
                rest = &behind[3..];
            }
            None => {
                bytes.push(*first);
                rest = behind;
            }
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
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
        let mount = Mount::of_data(&fake.host()).unwrap();
        assert_eq!((mount.device.as_str(), mount.file_system.as_str()), ("8:3", "btrfs"));
        fake.data_dir("/var/mylogs");
        let mount = Mount::of_data(&fake.host()).unwrap();
        assert_eq!((mount.device.as_str(), mount.has("relatime")), ("8:1", true));
    }

    #[test]
    fn odd_escapes_stay_as_they_are() {
        let check = |text: &str, want: &str| assert_eq!(unescape(text), want);
        check("a\\040b", "a b");
        check("a\\", "a\\");
        check("\\04", "\\04");
        check("\\9xx", "\\9xx");
        check("\\777", "\\777");
    }
}
