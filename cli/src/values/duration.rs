//! Durations: `60s`, `7D`, `1h 30min`, `1.5 hours`, `PT30M`.

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::values::number::{self, Decimal, TOO_LARGE};

pub(crate) const MICROSECOND: Duration = Duration::from_micros(1);
pub(crate) const MILLISECOND: Duration = Duration::from_millis(1);
pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
const WEEK: Duration = Duration::from_secs(7 * 86_400);

/// Parses a duration, which needs a unit unless it is 0.
pub(crate) fn parse(text: &str) -> Result<Duration, String> {
    let text = text.trim();
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    if text.starts_with('-') {
        return Err("a duration cannot be negative".to_owned());
    }
    let spelled = from_iso_8601(text);
    let terms = terms(spelled.as_deref().unwrap_or(text));
    let expected = || format!("expected a duration, such as 500ms, 60s, 12h or 7d, not {text:?}");
    let mut nanos = 0u128;
    for (index, &(number, name)) in terms.iter().enumerate() {
        if number.is_empty() {
            return Err(expected());
        }
        let amount = Decimal::parse(number, true)?;
        let unit = match name {
            "" => return Err(format!("{number} needs a unit: write {number}ms, {number}s or {number}d")),
            "M" => minute_or_month(&terms, index).ok_or_else(|| {
                format!("{number}M is ambiguous: write {number}min for minutes or {number}months for months")
            })?,
            name => unit(name).ok_or_else(expected)?,
        };
        nanos = nanos.checked_add(amount.times(unit.as_nanos())?.0).ok_or(TOO_LARGE)?;
    }
    let seconds = u64::try_from(nanos / SECOND.as_nanos()).map_err(|_| TOO_LARGE)?;
    Ok(Duration::new(seconds, (nanos % SECOND.as_nanos()) as u32))
}

/// Parses a duration as whole milliseconds.
pub(crate) fn millis(text: &str) -> Result<u64, String> {
    whole(parse(text)?, MILLISECOND)
}

/// Parses a value whose name gives its unit, such as `idle_ms`: a number of that unit, or any duration.
pub(crate) fn count_of(unit: Duration, text: &str) -> Result<u64, String> {
    if number::is_bare(text) { number::count(text) } else { whole(parse(text)?, unit) }
}

/// The same as [`count_of`], with a fraction.
pub(crate) fn real_of(unit: Duration, text: &str) -> Result<f64, String> {
    if number::is_bare(text) { number::real(text) } else { Ok(parse(text)?.div_duration_f64(unit)) }
}

/// A parser of whole seconds within `range`: a number, or any duration.
pub(crate) fn seconds_in(range: RangeInclusive<u64>) -> impl Fn(&str) -> Result<u64, String> + Clone {
    move |text| {
        let seconds = Some(count_of(SECOND, text)?).filter(|seconds| range.contains(seconds));
        seconds.ok_or_else(|| format!("must be {} to {} seconds", range.start(), range.end()))
    }
}

/// Rounds down to whole units, but not to 0, which often means "off".
fn whole(duration: Duration, unit: Duration) -> Result<u64, String> {
    if !duration.is_zero() && duration < unit {
        return Err(format!("the smallest value above 0 is {}", humantime::format_duration(unit)));
    }
    Ok(u64::try_from(duration.as_nanos() / unit.as_nanos()).map_err(|_| TOO_LARGE)?)
}

/// Splits `1h 30min` into its numbers and unit names. There is always one term.
fn terms(mut text: &str) -> Vec<(&str, &str)> {
    let mut terms = Vec::new();
    loop {
        let (number, rest) = number::split_unit(text);
        let (name, rest) = rest.split_at(rest.find(|c: char| !c.is_alphabetic()).unwrap_or(rest.len()));
        terms.push((number, name));
        text = rest.trim_start_matches([',', ' ']);
        if text.is_empty() || name.is_empty() {
            return terms;
        }
    }
}

fn unit(name: &str) -> Option<Duration> {
    let name = name.to_lowercase();
    let known = match name.trim_end_matches('s') {
        "millisecond" | "msec" => "ms",
        "microsecond" | "usec" | "\u{3bc}" => "us",
        "nanosecond" => "ns",
        "mo" | "mon" => "month",
        _ => &name,
    };
    humantime::parse_duration(&format!("1{known}")).ok()
}

/// What a capital `M` means where its neighbours decide it, as in `1H30M` and `1y 6M`.
fn minute_or_month(terms: &[(&str, &str)], index: usize) -> Option<Duration> {
    let unit_at = |index: Option<usize>| unit(terms.get(index?)?.1);
    let (before, after) = (unit_at(index.checked_sub(1)), unit_at(Some(index + 1)));
    if before == Some(HOUR) {
        return Some(MINUTE);
    }
    let is_month = before == unit("year") || after.is_some_and(|after| (HOUR..=WEEK).contains(&after));
    unit("month").filter(|_| is_month)
}

/// Rewrites `P1DT30M`, the form that Java prints, in unit names.
fn from_iso_8601(text: &str) -> Option<String> {
    let text = text.to_ascii_uppercase();
    let rest = text.strip_prefix('P')?;
    let (date, time) = rest.split_once('T').unwrap_or((rest, ""));
    Some(date.replace('M', "months") + &time.replace('M', "min"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_in_every_usual_spelling() {
        for text in
            ["7d", "7D", "7 Days", "1w", "168H", "604_800s", "6d, 24h", "P7D", "604800000 milliseconds"]
        {
            assert_eq!(millis(text), Ok(604_800_000), "{text}");
        }
        for text in ["90m", "90MIN", "1.5h", "1h30m", "1H30M", "PT90M", "5 400 s"] {
            assert_eq!(millis(text), Ok(5_400_000), "{text}");
        }
        assert_eq!((count_of(MILLISECOND, "1_000"), count_of(MICROSECOND, "2ms")), (Ok(1000), Ok(2000)));
        assert_eq!((real_of(MINUTE, "0.5"), real_of(MINUTE, "90s")), (Ok(0.5), Ok(1.5)));
    }

    #[test]
    fn the_forms_of_humantime_keep_their_values() {
        for text in
            ["0", "0s", "2h 37min", "4.2s", "1y 6M", "1M 2d", "3months", "20µs", "1wk 1nsec", "5 millis"]
        {
            assert_eq!(parse(text).ok(), humantime::parse_duration(text).ok(), "{text}");
            assert!(parse(text).is_ok(), "{text}");
        }
    }

    #[test]
    fn other_text_is_refused_with_the_cause() {
        for (text, cause) in [
            ("30M", "30min for minutes or 30months for months"),
            ("7", "needs a unit"),
            ("1h30", "needs a unit"),
            ("1,5h", "write 1.5 or 15"),
            ("-1d", "negative"),
            ("500us", "smallest value above 0 is 1ms"),
            ("64MiB", "expected a duration"),
            ("long", "expected a duration"),
            ("", "expected a duration"),
            ("P", "expected a duration"),
            ("1e20y", "too large"),
        ] {
            let error = millis(text).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}
