//! Reads configuration, PEM, password and token files as editors on any system save them.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

/// A path may name a device or a data file by mistake.
const BYTES_MAX: u64 = 16 << 20;

/// The text of a file.
#[non_exhaustive]
pub struct TextFile {
    /// With `\n` line endings and without a byte order mark.
    pub text: String,
    /// Whether bytes that were not valid in the encoding became U+FFFD, as from a Windows code page.
    pub is_lossy: bool,
}

/// Reads UTF-8 or UTF-16, with or without a byte order mark.
///
/// A pipe or a terminal is read once, and gives the same text from then on. Reading it again would give
/// nothing, or wait for ever.
///
/// # Errors
/// The file is unreadable or too large.
pub fn read(path: &Path) -> io::Result<TextFile> {
    /// By device and inode.
    static PIPES: Mutex<BTreeMap<(u64, u64), Vec<u8>>> = Mutex::new(BTreeMap::new());
    let metadata = fs::metadata(path)?;
    if metadata.is_file() {
        return Ok(decode(&read_bytes(path)?));
    }
    let mut pipes = PIPES.lock().unwrap_or_else(PoisonError::into_inner);
    Ok(match pipes.entry((metadata.dev(), metadata.ino())) {
        Entry::Occupied(known) => decode(known.get()),
        Entry::Vacant(new) => decode(new.insert(read_bytes(path)?)),
    })
}

fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if File::open(path)?.take(BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > BYTES_MAX {
        return Err(io::Error::other(format!("the file is over the limit of {BYTES_MAX} bytes")));
    }
    Ok(bytes)
}

/// The password in a file, without the blank lines around it.
///
/// # Errors
/// What is wrong with the file, without its name or any of its contents.
pub fn password(path: &Path) -> io::Result<String> {
    static WARNED: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
    let TextFile { text, is_lossy } = read(path)?;
    if is_lossy || text.contains('\0') {
        return Err(io::Error::other("the file is not valid UTF-8 or UTF-16 text"));
    }
    let mut lines: Vec<_> = text.lines().skip_while(|line| line.trim().is_empty()).collect();
    while lines.pop_if(|line| line.trim().is_empty()).is_some() {}
    let password = lines.join("\n");
    if password.is_empty() {
        return Err(io::Error::other("the file is empty"));
    }
    if password.trim() != password
        && WARNED.lock().unwrap_or_else(PoisonError::into_inner).insert(path.to_owned())
    {
        tracing::warn!(file = %path.display(), "the spaces around the password count as part of it");
    }
    Ok(password)
}

/// The bearer token (RFC 6750) in a file.
///
/// # Errors
/// As [`password`].
pub fn token(path: &Path) -> io::Result<String> {
    let token = read(path)?.text.trim().to_owned();
    if token.is_empty() || !token.chars().all(|it| it.is_ascii_alphanumeric() || "-._~+/=".contains(it)) {
        return Err(io::Error::other("the file must contain only the access token"));
    }
    Ok(token)
}

fn decode(bytes: &[u8]) -> TextFile {
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        let (pairs, odd) = bytes.as_chunks();
        let units: Vec<u16> = pairs.iter().copied().map(unit).collect();
        (String::from_utf16_lossy(&units), !odd.is_empty() || String::from_utf16(&units).is_err())
    };
    let (text, is_lossy) = match bytes {
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => utf16(u16::from_be_bytes),
        _ => (String::from_utf8_lossy(bytes).into_owned(), str::from_utf8(bytes).is_err()),
    };
    // `copy` on Windows ends a file with Ctrl-Z.
    let text = text.trim_start_matches('\u{feff}').trim_end_matches('\x1a');
    TextFile { text: text.replace("\r\n", "\n").replace('\r', "\n"), is_lossy }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_encoding_and_line_ending_gives_the_same_text() {
        for saved in ["a = \"ö\"\n", "\u{feff}a = \"ö\"\r\n", "a = \"ö\"\r", "a = \"ö\"\r\n\x1a"] {
            let utf16 = |bytes: fn(u16) -> [u8; 2]| saved.encode_utf16().flat_map(bytes).collect::<Vec<_>>();
            for bytes in [saved.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
                let file = decode(&bytes);
                assert_eq!((file.text.as_str(), file.is_lossy), ("a = \"ö\"\n", false), "{bytes:?}");
            }
        }
        assert!(decode(b"# gr\xf6\xdfer").is_lossy);
    }
}
