//! Sizes: `4096`, `64MiB`, `64 mb`, `1.5GiB`, `512Mi`.

use bytesize::ByteSize;

use crate::terminal::output::warn;
use crate::values::number::{self, TOO_LARGE};

/// Parses a size in bytes. `MB` is 10^6 bytes and `MiB` 2^20, in any letter case.
pub(crate) fn bytes(text: &str) -> Result<u64, String> {
    let text = text.trim();
    let (number, unit) = text.split_at(text.trim_end_matches(char::is_alphabetic).len());
    if number::is_bare(text) {
        return number::count(text);
    } else if unit.eq_ignore_ascii_case("B") {
        return number::count(number);
    }
    number::refuse_comma(text)?;
    let expected = |_| format!("expected a size, such as 4096, 64MiB or 1.5GB, not {text:?}");
    let ByteSize(bytes) = text.replace('_', "").parse().map_err(expected)?;
    // The library saturates.
    if bytes == u64::MAX {
        return Err(TOO_LARGE.to_owned());
    }
    if unit.len() == 1 {
        // Java, Docker and dd read `64M` as 64 MiB; Kubernetes and this command always read it as 64 MB.
        let size = text.to_uppercase();
        warn(format_args!(
            "{text} is ambiguous and is read as {bytes} bytes; write {size}B for powers of 1000 or {size}iB \
             for powers of 1024"
        ));
    }
    Ok(bytes)
}

/// Parses bytes per second: a size, with or without `/s`.
pub(crate) fn bytes_per_second(text: &str) -> Result<u64, String> {
    let text = text.trim();
    bytes(text.strip_suffix("/s").unwrap_or(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_in_every_usual_spelling() {
        for text in
            ["67108864", "67_108_864", "67,108,864", "64MiB", "64 mib", "64Mi", "0.0625GiB", "0x4000000"]
        {
            assert_eq!(bytes(text), Ok(64 << 20), "{text}");
        }
        for text in ["64MB", "64M", "64e6", "64 mb", "64_000 kB", "64,000,000 B", ".064GB"] {
            assert_eq!(bytes(text), Ok(64_000_000), "{text}");
        }
        assert_eq!(
            (bytes("1EiB"), bytes("1.1KiB"), bytes("1.500GB")),
            (Ok(1 << 60), Ok(1126), Ok(1_500_000_000))
        );
        assert_eq!(bytes_per_second("200MiB/s"), Ok(200 << 20));
    }

    #[test]
    fn other_text_is_refused_with_the_cause() {
        for (text, cause) in [
            ("1,5GiB", "comma"),
            ("1,500 MiB", "comma"),
            ("1.500 B", "point"),
            ("64 megabytes", "expected a size"),
            ("64Mbit", "expected a size"),
            ("7d", "expected a size"),
            ("MiB", "expected a size"),
            ("-1GiB", "expected a size"),
            ("", "expected a size"),
            ("16EiB", "too large"),
        ] {
            let error = bytes(text).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}
