//! Numbers: `1000`, `1_000`, `1,000`, `1e3`, `10k`, `0x10`, `2.5`.

use std::fmt::Display;
use std::ops::RangeInclusive;

/// Characters that people and locales put between groups of three digits.
const GROUP_SEPARATORS: [char; 6] = [',', ' ', '\'', '\u{2019}', '\u{a0}', '\u{202f}'];
pub(super) const TOO_LARGE: &str = "the value is too large";

/// A non-negative decimal number, kept exact: `digits` × 10^`exponent`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Decimal {
    digits: u128,
    exponent: i32,
}

impl Decimal {
    /// Parses a number without a sign or unit. With `fraction_likely`, as before `GiB`, `1,500` may mean 1.5.
    pub(super) fn parse(text: &str, fraction_likely: bool) -> Result<Decimal, String> {
        let invalid = || format!("{text:?} is not a number");
        let plain = text.replace('_', "");
        let (mantissa, exponent) = plain.split_once(['e', 'E']).unwrap_or((&plain, "0"));
        let exponent: i16 = exponent.parse().map_err(|_| invalid())?;
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let groups: Vec<&str> = whole.split(GROUP_SEPARATORS).collect();
        let digits = groups.concat() + fraction;
        if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(invalid());
        }
        let grouped = groups.len() == 1 || is_thousands(&groups);
        let one_comma = groups.len() == 2 && whole.contains(',') && fraction.is_empty();
        if one_comma && (fraction_likely || !grouped) {
            let (decimal, joined) = (groups.join("."), groups.concat());
            return Err(format!("the comma in {text:?} is ambiguous: write {decimal} or {joined}"));
        }
        if !grouped {
            return Err(invalid());
        }
        if !fraction_likely && exponent == 0 && is_thousands(&[whole, fraction]) {
            return Err(format!("the point in {text:?} is ambiguous: write {whole} or {whole}{fraction}"));
        }
        let places = i32::try_from(fraction.len()).map_err(|_| invalid())?;
        Ok(Decimal { digits: digits.parse().map_err(|_| TOO_LARGE)?, exponent: i32::from(exponent) - places })
    }

    /// The number times `factor`, rounded down, and whether that is exact.
    pub(super) fn times(self, factor: u128) -> Result<(u128, bool), String> {
        let product = self.digits.checked_mul(factor).ok_or(TOO_LARGE)?;
        match 10u128.checked_pow(self.exponent.unsigned_abs()) {
            Some(scale) if self.exponent < 0 => Ok((product / scale, product.is_multiple_of(scale))),
            None if self.exponent < 0 => Ok((0, product == 0)),
            scale => Ok((scale.and_then(|scale| product.checked_mul(scale)).ok_or(TOO_LARGE)?, true)),
        }
    }
}

fn is_thousands(groups: &[&str]) -> bool {
    let [first, rest @ ..] = groups else { return false };
    (1..=3).contains(&first.len()) && !first.starts_with('0') && rest.iter().all(|group| group.len() == 3)
}

/// Splits text into its leading number and what follows, both trimmed: `1.5 GiB` is `1.5` and `GiB`.
pub(super) fn split_unit(text: &str) -> (&str, &str) {
    let text = text.trim();
    let text = text.strip_prefix('+').unwrap_or(text);
    // The `e` of `1e6` belongs to the number, that of `1EiB` does not.
    let is_exponent = |at: usize| {
        let after = text[at..].strip_prefix(['e', 'E']).map(|after| after.trim_start_matches(['+', '-']));
        at > 0 && after.is_some_and(|after| after.starts_with(|c: char| c.is_ascii_digit()))
    };
    let unit = text.char_indices().find(|&(at, c)| (c.is_alphabetic() || c == '%') && !is_exponent(at));
    let (number, unit) = text.split_at(unit.map_or(text.len(), |(at, _)| at));
    (number.trim_end(), unit)
}

/// Whether the text is a number without a unit.
pub(super) fn is_bare(text: &str) -> bool {
    let (number, unit) = split_unit(text);
    (unit.is_empty() && !number.is_empty()) || with_radix(text.trim()).is_some()
}

/// A number in base 16, 8 or 2, as TOML writes them.
fn with_radix(text: &str) -> Option<u128> {
    let radixes = [("0x", 16), ("0o", 8), ("0b", 2)];
    radixes.into_iter().find_map(|(prefix, radix)| {
        u128::from_str_radix(&text.strip_prefix(prefix)?.replace('_', ""), radix).ok()
    })
}

/// Parses a whole number of either sign. `k` is a thousand and `M` a million.
pub(crate) fn integer(text: &str) -> Result<i128, String> {
    let text = text.trim();
    let (sign, unsigned) = text.strip_prefix(['-', '\u{2212}']).map_or((1, text), |rest| (-1, rest));
    let not_whole = || format!("expected a whole number, such as 1000 or 1_000, not {text:?}");
    let magnitude = match (with_radix(unsigned), split_unit(unsigned)) {
        (Some(magnitude), _) => magnitude,
        (None, ("", _)) => return Err(not_whole()),
        (None, (number, unit)) => {
            let factor = match unit {
                "" => 1,
                "k" | "K" => 1_000,
                "M" => 1_000_000,
                _ => return Err(not_whole()),
            };
            let (magnitude, exact) = Decimal::parse(number, factor > 1)?.times(factor)?;
            exact.then_some(magnitude).ok_or_else(not_whole)?
        }
    };
    Ok(sign * i128::try_from(magnitude).map_err(|_| TOO_LARGE)?)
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

/// Parses a finite number that may have a fraction. `50%` is 0.5.
pub(crate) fn real(text: &str) -> Result<f64, String> {
    if let Some(number) = text.trim().parse().ok().filter(|number: &f64| number.is_finite()) {
        return Ok(number);
    }
    const MILLIONTHS: u128 = 1_000_000;
    let (number, factor) = match split_unit(text) {
        (number, "") => (number, MILLIONTHS),
        (number, "%") => (number, MILLIONTHS / 100),
        _ => return integer(text).map(|number| number as f64),
    };
    Ok(Decimal::parse(number, factor != MILLIONTHS)?.times(factor)?.0 as f64 / MILLIONTHS as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_numbers_are_read_in_every_usual_spelling() {
        let thousands = ["1000", " +1000\r", "01000", "1_000", "1,000", "1 000", "1'000", "1\u{202f}000"];
        for text in thousands.into_iter().chain(["1e3", "1E+3", "1k", "1 K", "1000.0", "0x3e8", "0.001M"]) {
            assert_eq!(integer(text), Ok(1000), "{text}");
        }
        assert_eq!((integer("-1"), integer("\u{2212}2")), (Ok(-1), Ok(-2)));
        assert_eq!(count("18446744073709551615"), Ok(u64::MAX));
    }

    #[test]
    fn other_text_is_refused_with_the_cause() {
        for (text, cause) in [
            ("1.000", "write 1 or 1000"),
            ("1,5", "write 1.5 or 15"),
            ("1,500k", "ambiguous"),
            ("2.5", "whole number"),
            ("", "whole number"),
            ("ten", "whole number"),
            ("5s", "whole number"),
            ("1 2", "not a number"),
            ("--1", "not a number"),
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
