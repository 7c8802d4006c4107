//! Numbers: `1000`, `1_000`, `1,000`, `1e3`, `10k`, `0x10`, `2.5`.

use std::fmt::Display;
use std::ops::RangeInclusive;

pub(super) const TOO_LARGE: &str = "the value is too large";
/// Below this, an `f64` holds every whole number exactly.
const EXACT_FLOATS_END: f64 = (1u64 << f64::MANTISSA_DIGITS) as f64;

/// Parses a whole number of either sign. `k` is a thousand and `M` a million.
pub(crate) fn integer(text: &str) -> Result<i128, String> {
    let text = text.trim();
    let not_whole = || format!("expected a whole number, such as 1000 or 1_000, not {text:?}");
    let mut plain = text.replace('_', "");
    if is_in_thousands(&plain, '.') {
        return Err(format!("the point in {text:?} is ambiguous: write the number without it"));
    } else if is_in_thousands(&plain, ',') {
        plain = plain.replace(',', "");
    }
    refuse_comma(&plain)?;
    if let Some(hex) = plain.strip_prefix("0x") {
        return u64::from_str_radix(hex, 16).map(i128::from).map_err(|_| not_whole());
    }
    plain.parse().or_else(|_| match float(&plain, &[('k', 3), ('K', 3), ('M', 6)]) {
        Some(number) if number.abs() >= EXACT_FLOATS_END => Err(format!("{TOO_LARGE} for this notation")),
        Some(number) if number.fract() == 0.0 => Ok(number as i128),
        _ => Err(not_whole()),
    })
}

/// Parses a finite number that may have a fraction. `50%` is 0.5.
pub(crate) fn real(text: &str) -> Result<f64, String> {
    float(&text.trim().replace('_', ""), &[('%', -2)])
        .map_or_else(|| integer(text).map(|number| number as f64), Ok)
}

/// Parses a finite number, in which one of the `suffixes` may stand for its power of ten.
fn float(text: &str, suffixes: &[(char, i8)]) -> Option<f64> {
    let scaled = suffixes.iter().find_map(|&(suffix, exponent)| {
        Some(format!("{}e{exponent}", text.strip_suffix(suffix)?.trim_end()))
    });
    scaled.as_deref().unwrap_or(text).parse().ok().filter(|number: &f64| number.is_finite())
}

/// Whether `separator` divides the digits into groups of three, as in `12,000`.
fn is_in_thousands(text: &str, separator: char) -> bool {
    let Some((first, rest)) = text.trim_start_matches(['+', '-']).split_once(separator) else { return false };
    let is_group = |group: &str, len_min| {
        (len_min..=3).contains(&group.len()) && group.bytes().all(|it| it.is_ascii_digit())
    };
    is_group(first, 1) && !first.starts_with('0') && rest.split(separator).all(|group| is_group(group, 3))
}

/// Depending on the locale, `1,500 MiB` is 1.5 MiB or 1500 MiB.
pub(super) fn refuse_comma(text: &str) -> Result<(), String> {
    if text.contains(',') {
        return Err(format!("the comma in {text:?} is ambiguous: leave it out, or write a decimal point"));
    }
    Ok(())
}

/// Whether the text is a number without a unit.
pub(super) fn is_bare(text: &str) -> bool {
    let plain = text.trim().replace(['_', ','], "");
    plain.starts_with("0x") || plain.parse::<f64>().is_ok()
}

/// Whether the text says that there is no limit. Kafka writes that as -1.
pub(crate) fn is_unlimited(text: &str) -> bool {
    let words = ["none", "-1", "unlimited", "infinite", "infinity", "forever"];
    words.iter().any(|word| text.trim().eq_ignore_ascii_case(word))
}

/// Parses a whole number that fits `T`.
pub(crate) fn count<T: TryFrom<i128>>(text: &str) -> Result<T, String> {
    fit(integer(text)?)
}

/// Converts a number to the type that holds it.
pub(crate) fn fit<T: TryFrom<i128>>(number: i128) -> Result<T, String> {
    let problem = if number < 0 { "is negative: it must be 0 or more" } else { "is too large" };
    T::try_from(number).map_err(|_| format!("{number} {problem}"))
}

/// A parser of whole numbers within `range`.
pub(crate) fn count_in<T>(range: RangeInclusive<T>) -> impl Fn(&str) -> Result<T, String> + Clone
where
    T: TryFrom<i128> + PartialOrd + Display + Clone,
{
    move |text| {
        let number = T::try_from(integer(text)?).ok().filter(|number| range.contains(number));
        number.ok_or_else(|| format!("must be {} to {}", range.start(), range.end()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_numbers_are_read_in_every_usual_spelling() {
        for text in [
            "1000", " +1000\r", "01000", "1_000", "1,000", "1e3", "1E+3", "1k", "1 K", "1000.0", "0x3e8",
            "0.001M",
        ] {
            assert_eq!(integer(text), Ok(1000), "{text}");
        }
        assert_eq!(["-1", "-1,000,000", "1.001k"].map(integer), [-1, -1_000_000, 1001].map(Ok));
        assert_eq!(count("18446744073709551615"), Ok(u64::MAX));
    }

    #[test]
    fn other_text_is_refused_with_the_cause() {
        for (text, cause) in [
            ("1.000", "the point in \"1.000\" is ambiguous"),
            ("1,5", "the comma in \"1,5\" is ambiguous"),
            ("0,500", "ambiguous"),
            ("1,500k", "ambiguous"),
            ("2.5", "whole number"),
            ("", "whole number"),
            ("ten", "whole number"),
            ("5s", "whole number"),
            ("1 000", "whole number"),
            ("--1", "whole number"),
            ("0o17", "whole number"),
            ("100%", "whole number"),
            ("9007199254740993.0", "too large for this notation"),
            ("1e99", "too large"),
            ("70000", "too large"),
            ("-1", "negative"),
        ] {
            let error = count::<u16>(text).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
        assert_eq!(count_in(1..=600u16)("70_000"), Err("must be 1 to 600".into()));
    }

    #[test]
    fn fractions_are_read() {
        assert_eq!(["0.5", "50%", "2_000", "2k"].map(real), [0.5, 0.5, 2000.0, 2000.0].map(Ok));
        assert!(["NaN", "inf", "0,5", ""].map(real).iter().all(Result::is_err));
    }
}
