//! Sizes: `4096`, `64MiB`, `64 mb`, `1.5GiB`, `512Mi`.

use bytesize::Unit;

use crate::terminal::output::warn;
use crate::values::number::{self, Decimal, TOO_LARGE};

/// Parses a size in bytes. `MB` is 10^6 bytes and `MiB` 2^20, in any letter case.
pub(crate) fn bytes(text: &str) -> Result<u64, String> {
    if number::is_bare(text) {
        return number::count(text);
    }
    let expected = || format!("expected a size, such as 4096, 64MiB or 1.5GB, not {:?}", text.trim());
    let (number, name) = number::split_unit(text);
    let unit = unit(name).filter(|_| !number.is_empty() && !number.starts_with('-')).ok_or_else(expected)?;
    let factor = unit * 1u64;
    let (bytes, _) = Decimal::parse(number, factor > 1)?.times(factor.into())?;
    let bytes = u64::try_from(bytes).map_err(|_| TOO_LARGE)?;
    if name.len() == 1 && factor > 1 {
        // Java, Docker and dd read `64M` as 64 MiB; Kubernetes and this command always read it as 64 MB.
        let prefix = name.to_uppercase();
        warn(format_args!(
            "{number}{name} is ambiguous and is read as {bytes} bytes; write {number}{prefix}B for powers of \
             1000 or {number}{prefix}iB for powers of 1024"
        ));
    }
    Ok(bytes)
}

/// Parses bytes per second: a size, with or without `/s`.
pub(crate) fn bytes_per_second(text: &str) -> Result<u64, String> {
    let text = text.trim();
    bytes(["/s", "/S", "/sec", "/second"].iter().find_map(|per| text.strip_suffix(per)).unwrap_or(text))
}

fn unit(name: &str) -> Option<Unit> {
    let name = name.to_ascii_lowercase();
    let symbol = match name.strip_suffix("bytes").or_else(|| name.strip_suffix("byte")) {
        None => name.as_str(),
        Some("") => "b",
        Some(prefix @ ("kilo" | "mega" | "giga" | "tera")) => {
            return format!("{}b", &prefix[..1]).parse().ok();
        }
        Some(prefix @ ("kibi" | "mebi" | "gibi" | "tebi")) => {
            return format!("{}i", &prefix[..1]).parse().ok();
        }
        Some(prefix) => prefix,
    };
    symbol.parse().ok()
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
        for text in ["64MB", "64M", "64e6", "64 megabytes", "64_000 kB", "64,000,000 bytes", ".064GB"] {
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
            ("1,5GiB", "write 1.5 or 15"),
            ("1,500 MiB", "write 1.500 or 1500"),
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
