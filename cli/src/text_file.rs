//! Text files as editors on any system save them.

use std::fs;
use std::io;
use std::path::Path;

/// The text of a file.
pub(crate) struct TextFile {
    /// With `\n` line endings and without a byte order mark.
    pub(crate) text: String,
    /// Whether bytes that were not valid in the encoding became U+FFFD, as from a Windows code page.
    pub(crate) is_lossy: bool,
}

/// Reads UTF-8 or UTF-16, with or without a byte order mark.
pub(crate) fn read(path: &Path) -> io::Result<TextFile> {
    fs::read(path).map(|bytes| decode(&bytes))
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
