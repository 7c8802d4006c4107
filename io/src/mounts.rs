//! What is mounted where, by `/proc/PID/mountinfo`.

use std::path::PathBuf;

/// One mounted file system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    /// `major:minor` of the device.
    pub device: String,
    /// Which part of the file system is mounted.
    pub root: PathBuf,
    /// Where it is mounted.
    pub point: PathBuf,
    /// The type of the file system.
    pub file_system: String,
    /// The device's path, for most types.
    pub source: String,
    /// Those of the mount, then those of the file system.
    pub options: Vec<String>,
}

impl Mount {
    /// The mounts in the text of `mountinfo`, in the order in which they were made.
    pub fn parse_all(mountinfo: &str) -> Vec<Mount> {
        mountinfo.lines().filter_map(parse).collect()
    }

    /// Whether it has this option.
    #[must_use]
    pub fn has(&self, option: &str) -> bool {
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
