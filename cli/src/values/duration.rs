//! Durations: `60s`, `7d`, `1h 30min`, `1.5 hours`, `PT30M`.

use std::ops::RangeInclusive;
use std::time::Duration;

use humantime::DurationError;
use jiff::{Span, SpanRelativeTo};

use crate::values::number::{self, TOO_LARGE};

pub(crate) const MICROSECOND: Duration = Duration::from_micros(1);
pub(crate) const MILLISECOND: Duration = Duration::from_millis(1);
pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const MINUTE: Duration = Duration::from_secs(60);

/// Parses a duration, which needs a unit unless it is 0.
pub(crate) fn parse(text: &str) -> Result<Duration, String> {
    let text = text.trim();
    refuse_ambiguous(text)?;
    let refusal =
        |cause: &str| format!("expected a duration, such as 500ms, 60s, 12h or 7d, not {text:?}{cause}");
    if is_iso_8601(text) {
        let span = text.parse::<Span>().map_err(|_| refusal(""))?;
        if span.get_months() != 0 || span.get_years() != 0 {
            return Err(refusal(": months and years have no fixed length in ISO 8601"));
        }
        return span
            .to_duration(SpanRelativeTo::days_are_24_hours())
            .and_then(Duration::try_from)
            .map_err(|_| refusal(""));
    }
    humantime::parse_duration(&text.replace('_', "").to_lowercase()).map_err(|error| match error {
        // The library reports this for a fraction that it cannot represent, too.
        DurationError::NumberOverflow if text.contains('.') => {
            refusal(": write it in a smaller unit, without a fraction")
        }
        error => refusal(&format!(": {error}")),
    })
}

fn is_iso_8601(text: &str) -> bool {
    text.starts_with(['P', 'p'])
}

/// The libraries would accept these, and a wrong reading could shorten a retention.
fn refuse_ambiguous(text: &str) -> Result<(), String> {
    if !is_iso_8601(text) && text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M") {
        let [minutes, months] = ["min", "months"].map(|unit| text.replace('M', unit));
        return Err(format!("{text} is ambiguous: write {minutes} for minutes or {months} for months"));
    }
    let mut neighbours = text.split_whitespace().zip(text.split_whitespace().skip(1));
    if neighbours.any(|(one, next)| !one.ends_with(char::is_alphabetic) && next.starts_with(char::is_numeric))
    {
        return Err(format!(
            "{text:?} is ambiguous: give each number a unit, and leave out other separators"
        ));
    }
    number::refuse_comma(text)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_in_every_usual_spelling() {
        for text in ["7d", "7D", "7 Days", "1w", "168H", "604_800s", "6d 24h", "P7D", "P1W", "604800000 ms"] {
            assert_eq!(millis(text), Ok(604_800_000), "{text}");
        }
        for text in ["90m", "90MIN", "1.5h", "1.5 hours", "1h 30min", "PT90M", "pt1h30m"] {
            assert_eq!(millis(text), Ok(5_400_000), "{text}");
        }
        assert_eq!(["0", "0.5d", "1month"].map(millis), [0, 43_200_000, 2_630_016_000].map(Ok));
        assert_eq!((count_of(MILLISECOND, "1_000"), count_of(MICROSECOND, "2ms")), (Ok(1000), Ok(2000)));
        assert_eq!((real_of(MINUTE, "0.5"), real_of(MINUTE, "90s")), (Ok(0.5), Ok(1.5)));
    }

    #[test]
    fn other_text_is_refused_with_the_cause() {
        for (text, cause) in [
            ("30M", "30min for minutes or 30months for months"),
            ("1H30M", "ambiguous"),
            ("7", "unit needed"),
            ("1h30", "unit needed"),
            ("1 30min", "give each number a unit"),
            ("1,5h", "comma"),
            ("PT1,500S", "comma"),
            ("P1M", "months and years have no fixed length"),
            ("1.333h", "without a fraction"),
            ("-1d", "expected a duration"),
            ("500us", "smallest value above 0 is 1ms"),
            ("64MiB", "expected a duration"),
            ("long", "expected a duration"),
            ("", "expected a duration"),
            ("P", "expected a duration"),
            ("999999999999y", "too large"),
        ] {
            let error = millis(text).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}
