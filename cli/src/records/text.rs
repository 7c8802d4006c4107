//! Tells text, which may be cut into lines, from compressed and binary data, which that would destroy.

/// How much of the start is looked at. Later NUL bytes, such as a crash leaves in a log file, are data.
const HEAD_BYTES: usize = 4096;

/// The first bytes of a file, what they show it to be, and the command that makes lines of it. None has a
/// newline, so they are recognized before the first line is complete, however slowly a pipe delivers them.
const SIGNATURES: &[(&[u8], &str, &str)] = &[
    (b"\xff\xfe\0\0", "UTF-32", "iconv -f UTF-32 -t UTF-8 FILE"),
    (b"\0\0\xfe\xff", "UTF-32", "iconv -f UTF-32 -t UTF-8 FILE"),
    (b"\xff\xfe", "UTF-16", "iconv -f UTF-16 -t UTF-8 FILE"),
    (b"\xfe\xff", "UTF-16", "iconv -f UTF-16 -t UTF-8 FILE"),
    (b"\x1f\x8b", "compressed with gzip", "zcat FILE"),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd", "zstdcat FILE"),
    (b"\xfd7zXZ\0", "compressed with xz", "xzcat FILE"),
    (b"\x04\x22\x4d\x18", "compressed with lz4", "lz4cat FILE"),
    (b"PK\x03\x04", "a zip archive", "unzip -p FILE"),
];

/// Why some input is not text. It completes the sentence "the input ...".
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NotText {
    #[error("is {kind}: convert it with `{command}`")]
    Known { kind: &'static str, command: &'static str },
    #[error(
        "has NUL bytes, so it is binary or UTF-16: convert text to UTF-8 with `iconv`, and give binary \
         values to `log import` or `topic produce` with --format length-prefixed or --format jsonl"
    )]
    Nul,
}

/// The flag of the commands that cut their input into lines.
#[derive(Debug, clap::Args)]
pub(crate) struct TextArgs {
    /// Cut the input at each newline even if it is compressed, UTF-16 or binary
    #[arg(long)]
    pub binary: bool,
}

/// The start of a file of lines, as far as it is known.
#[derive(Default)]
pub(crate) struct Head(Vec<u8>);

impl Head {
    /// Takes the next bytes of the file.
    pub(crate) fn check(&mut self, next: &[u8]) -> Result<(), NotText> {
        let next = &next[..next.len().min(HEAD_BYTES - self.0.len())];
        if next.is_empty() {
            return Ok(());
        }
        self.0.extend_from_slice(next);
        signature(&self.0).or(next.contains(&0).then_some(NotText::Nul)).map_or(Ok(()), Err)
    }
}

/// What the first bytes of a file show it to be.
pub(super) fn signature(start: &[u8]) -> Option<NotText> {
    // Its first three bytes could begin a line of text, and a digit follows them.
    if start.starts_with(b"BZh") && start.get(4..10) == Some(b"1AY&SY") {
        return Some(NotText::Known { kind: "compressed with bzip2", command: "bzcat FILE" });
    }
    let &(_, kind, command) = SIGNATURES.iter().find(|(magic, ..)| start.starts_with(magic))?;
    Some(NotText::Known { kind, command })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signature_is_found_in_pieces_of_any_size() {
        for (magic, ..) in SIGNATURES {
            assert!(!magic.contains(&b'\n'));
            for size in 1..=magic.len() {
                let mut head = Head::default();
                assert!(magic.chunks(size).any(|piece| head.check(piece).is_err()), "{magic:?} by {size}");
            }
        }
    }

    #[test]
    fn only_the_start_has_to_be_text() {
        let mut head = Head::default();
        assert_eq!(head.check(b"BZh9 PK gr\xf6\xdfe\n\x1f\x8b\n"), Ok(()));
        assert_eq!(head.check(&[b'x'; HEAD_BYTES]), Ok(()));
        assert_eq!(head.check(b"\0"), Ok(()));
        assert_eq!(Head::default().check(b"one\ntwo\0"), Err(NotText::Nul));
    }
}
