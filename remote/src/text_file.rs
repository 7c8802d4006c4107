//! Reads configuration, PEM, password and token files as text.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use thalweg_io::mutex::lock;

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

/// Reads UTF-8, or UTF-16 with a byte order mark.
///
/// A pipe or a terminal is read once, and gives the same text from then on. Reading it again would give
/// nothing, or wait for ever.
///
/// # Errors
/// The file is unreadable or too large. `InvalidData` if it is not text.
pub fn read(path: &Path) -> io::Result<TextFile> {
    /// By device and inode.
    static PIPES: Mutex<BTreeMap<(u64, u64), Vec<u8>>> = Mutex::new(BTreeMap::new());
    let metadata = fs::metadata(path)?;
    if metadata.is_file() {
        return decode(&read_bytes(path)?);
    }
    let mut pipes = lock(&PIPES);
    match pipes.entry((metadata.dev(), metadata.ino())) {
        Entry::Occupied(known) => decode(known.get()),
        Entry::Vacant(new) => decode(new.insert(read_bytes(path)?)),
    }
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
    if is_lossy {
        return Err(io::Error::other("the file is not valid UTF-8 or UTF-16 text"));
    }
    let mut lines: Vec<_> = text.lines().skip_while(|line| line.trim().is_empty()).collect();
    while lines.pop_if(|line| line.trim().is_empty()).is_some() {}
    let password = lines.join("\n");
    if password.is_empty() {
        return Err(io::Error::other("the file is empty"));
    }
    if password.trim() != password && lock(&WARNED).insert(path.to_owned()) {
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

fn decode(bytes: &[u8]) -> io::Result<TextFile> {
    let (text, _, is_lossy) = encoding_rs::UTF_8.decode(bytes);
    // These are invisible, and would become part of a password or hide a setting.
    let reason = match text.chars().find(|it| ['\0', '\x1a', '\u{feff}'].contains(it)) {
        None => return Ok(TextFile { text: text.replace("\r\n", "\n").replace('\r', "\n"), is_lossy }),
        Some('\0') => "the file is binary, or UTF-16 without a byte order mark: save it as UTF-8",
        Some('\x1a') => "the file has a Ctrl-Z character: remove it",
        Some(_) => "the file has a byte order mark after its start: remove it",
    };
    Err(io::Error::new(io::ErrorKind::InvalidData, reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_encoding_and_line_ending_gives_the_same_text() {
        for saved in ["a = \"ö\"\n", "a = \"ö\"\r\n", "a = \"ö\"\r"] {
            let marked = format!("\u{feff}{saved}");
            let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect::<Vec<_>>();
            for bytes in
                [saved.into(), marked.clone().into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)]
            {
                let file = decode(&bytes).unwrap();
                assert_eq!((file.text.as_str(), file.is_lossy), ("a = \"ö\"\n", false), "{bytes:?}");
            }
        }
        assert!(decode(b"# gr\xf6\xdfer").unwrap().is_lossy);
    }

    #[test]
    fn invisible_characters_are_refused_with_the_cause() {
        for (text, cause) in
            [("a\0\n\0", "UTF-16"), ("a\r\n\x1a", "Ctrl-Z"), ("\u{feff}\u{feff}a", "after its start")]
        {
            let error = decode(text.as_bytes()).err().unwrap().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
