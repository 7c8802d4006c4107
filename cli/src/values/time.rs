//! Points in time: milliseconds since 1970, `@SECONDS`, RFC 3339, and what `date`, git and psql print.

use std::ops::Range;

use jiff::Timestamp;
use jiff::civil::{Date, DateTime, Time};
use jiff::tz::{Offset, TimeZone};

use crate::terminal::output::warn;
use crate::terminal::times::rfc3339;
use crate::values::number::{self, Decimal, TOO_LARGE};
use crate::values::{duration, zone};

/// Seconds since 1970 from 1973 to 2286. As milliseconds they would all lie before May 1970.
pub(crate) const PLAUSIBLE_SECONDS: Range<i64> = 100_000_000..10_000_000_000;
#[rustfmt::skip]
const MONTHS: [&str; 12] = [
    "january", "february", "march", "april", "may", "june", "july", "august", "september", "october",
    "november", "december",
];
const WEEKDAYS: [&str; 7] = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];
const EXPECTED: &str = "expected a time, such as 2026-05-17T08:30:00Z, the output of `date`, @SECONDS, or \
                        milliseconds since 1970";

/// Parses a time as milliseconds since 1970. A time without a zone is UTC.
pub(crate) fn timestamp_ms(text: &str) -> Result<i64, String> {
    parse(text.trim(), Timestamp::now().as_millisecond(), &TimeZone::system())
}

/// If a number is a time of the last ten years or the next day, in seconds or milliseconds: how to write it.
pub(crate) fn as_recent_time(number: i64) -> Option<String> {
    const DAY: i64 = 86_400;
    let now = Timestamp::now().as_second();
    let is_recent = |seconds: i64| (now - 3653 * DAY..now + DAY).contains(&seconds);
    let seconds = is_recent(number).then(|| format!("@{number}"));
    seconds.or_else(|| is_recent(number / 1000).then(|| format!("{number}ms")))
}

fn parse(text: &str, now_ms: i64, local: &TimeZone) -> Result<i64, String> {
    if text.eq_ignore_ascii_case("now") {
        return Ok(now_ms);
    }
    if let Some(age) = text.strip_suffix(" ago") {
        return Ok(now_ms.checked_sub_unsigned(duration::millis(age)?).ok_or(TOO_LARGE)?);
    }
    if let Some(found) = since_1970(text) {
        return found;
    }
    let mut fields = Fields::default();
    words(text).iter().try_for_each(|word| fields.take(word))?;
    let at = fields.wall_clock()?;
    let offset = match (fields.offset, &fields.zone) {
        (Some(offset), _) => offset,
        (None, Some(name)) => zone::named(name, at, local)?,
        (None, None) => Offset::UTC,
    };
    let local_is_utc = offset.to_timestamp(at).is_ok_and(|time| local.to_offset(time) == Offset::UTC);
    if fields.offset.is_none() && fields.zone.is_none() && !local_is_utc {
        warn(format_args!(
            "{text:?} has no time zone and is read as UTC, not as local time; add Z or an offset"
        ));
    }
    // Not through `Timestamp`, which ends a day before 9999-12-31, a common way to say "never".
    let wall_ms = at.duration_since(DateTime::constant(1970, 1, 1, 0, 0, 0, 0)).as_millis();
    number::fit(wall_ms - i128::from(offset.seconds()) * 1000)
}

/// Parses a count since 1970. `None` if the text has another form.
fn since_1970(text: &str) -> Option<Result<i64, String>> {
    // `git log --date=raw` prints seconds and the author's offset, which does not change them.
    let raw = text.split_once(' ').filter(|(_, offset)| zone::numeric(offset).is_some());
    let raw = raw.map(|(seconds, _)| seconds).filter(|seconds| seconds.parse::<u64>().is_ok());
    let (number, unit) = match text.strip_prefix('@').or(raw) {
        Some(seconds) => (seconds, "s"),
        None => number::split_unit(text),
    };
    let whole_seconds = number.split_once('.').and_then(|(whole, _)| whole.parse().ok());
    let nanos_per_unit = match unit {
        // `date +%s.%N` and psql's `extract(epoch from ...)` print seconds with a fraction.
        "" if whole_seconds.is_some_and(|seconds| PLAUSIBLE_SECONDS.contains(&seconds)) => 1_000_000_000,
        "" => return number::count(number).ok().map(bare_millis),
        "s" => 1_000_000_000,
        "ms" => 1_000_000,
        "us" | "µs" => 1_000,
        "ns" => 1,
        _ => return None,
    };
    let (nanos, _) = Decimal::parse(number, true).ok()?.times(nanos_per_unit).ok()?;
    if unit == "s" && text.ends_with('s') && nanos / 1_000_000_000 < PLAUSIBLE_SECONDS.start as u128 {
        return Some(Err(format!(
            "{text} is a duration: write \"{text} ago\", or @{number} for a time in 1970"
        )));
    }
    Some(i64::try_from(nanos / 1_000_000).map_err(|_| TOO_LARGE.to_owned()))
}

/// A number alone is milliseconds, unless it is far more plausible as something else.
fn bare_millis(number: i64) -> Result<i64, String> {
    let digits = number.to_string();
    let is_date = matches!(digits.len(), 8 | 14)
        && ("1971".."2100").contains(&&digits[..4])
        && digits[..8].parse::<Date>().is_ok();
    let (looks_like, write) = match number {
        _ if is_date => ("a date", format!("{}-{}-{}", &digits[..4], &digits[4..6], &digits[6..8])),
        _ if PLAUSIBLE_SECONDS.contains(&number) => ("seconds since 1970", format!("@{number}")),
        1_000_000_000_000_000..5_000_000_000_000_000 => ("microseconds since 1970", format!("{number}us")),
        1_000_000_000_000_000_000..5_000_000_000_000_000_000 => {
            ("nanoseconds since 1970", format!("{number}ns"))
        }
        _ => return Ok(number),
    };
    let as_millis = rfc3339(number).unwrap_or_else(|| "after the year 9999".to_owned());
    Err(format!(
        "{number} looks like {looks_like}, but a plain number is milliseconds, which would be {as_millis}; \
         write {write}, or {number}ms if milliseconds are meant"
    ))
}

/// Splits a printed time into words, also where nothing separates them, as in `2026-05-17T08:30:00+02`.
fn words(text: &str) -> Vec<String> {
    let chars: Vec<char> = text.chars().collect();
    let mut words = vec![String::new()];
    let mut in_clock = false;
    for (at, &c) in chars.iter().enumerate() {
        let after_digit = at > 0 && chars[at - 1].is_ascii_digit();
        let between_digits = after_digit && chars.get(at + 1).is_some_and(char::is_ascii_digit);
        let word = words.last_mut().expect("there is always a word");
        let ends_word = c.is_whitespace() || "()[],".contains(c);
        match c {
            ',' if between_digits && in_clock => word.push('.'),
            'T' | 't' if between_digits && !in_clock => {
                in_clock = true;
                words.push("T".to_owned());
            }
            _ if ends_word => {
                in_clock = false;
                words.push(String::new());
            }
            '+' | '-' if in_clock || ["UTC", "GMT"].contains(&word.as_str()) => words.push(c.into()),
            _ if c.is_alphabetic() && after_digit => words.push(c.into()),
            _ => {
                in_clock |= c == ':';
                word.push(c);
            }
        }
    }
    words.retain(|word| !word.is_empty());
    words
}

/// The parts of a printed time. Tools and locales order them differently, so each is known by its shape.
#[derive(Default)]
struct Fields {
    year: Option<i16>,
    month: Option<i8>,
    day: Option<i8>,
    clock: Option<Time>,
    afternoon: Option<bool>,
    offset: Option<Offset>,
    zone: Option<String>,
}

impl Fields {
    fn take(&mut self, word: &str) -> Result<(), String> {
        let lower = word.to_ascii_lowercase();
        let abbreviates = |name: &&str| lower.len() >= 3 && name.starts_with(&lower);
        if word.starts_with(['+', '-']) {
            set(&mut self.offset, zone::numeric(word))
        } else if word.contains(':') || (word.starts_with('T') && word.ends_with(char::is_numeric)) {
            set(&mut self.clock, clock(word.trim_start_matches('T')))
        } else if word.starts_with(|c: char| c.is_ascii_digit()) {
            self.take_digits(word)
        } else if let Some(index) = MONTHS.iter().position(abbreviates) {
            set(&mut self.month, i8::try_from(index + 1).ok())
        } else if matches!(lower.as_str(), "am" | "pm") {
            set(&mut self.afternoon, Some(lower == "pm"))
        } else if WEEKDAYS.iter().any(abbreviates) {
            Ok(())
        } else if self.clock.is_some() || self.year.is_some() {
            // JavaScript follows the offset with the zone's name in several words.
            if self.offset.is_some() { Ok(()) } else { set(&mut self.zone, Some(word.to_owned())) }
        } else {
            Err(EXPECTED.to_owned())
        }
    }

    fn take_digits(&mut self, word: &str) -> Result<(), String> {
        let parts: Vec<&str> = word.split(['-', '/', '.']).collect();
        let (year, month, day) = match parts[..] {
            [day] if day.len() <= 2 => return set(&mut self.day, day.parse().ok()),
            [year] if year.len() == 4 => return set(&mut self.year, year.parse().ok()),
            [date] if date.len() == 8 && date.is_ascii() => (&date[..4], &date[4..6], &date[6..]),
            [year, month, day] if year.len() == 4 => (year, month, day),
            [day, month, year] if year.len() == 4 && word.contains('.') => (year, month, day),
            [_, _, _] => {
                return Err(format!(
                    "the order of day, month and year in {word} is ambiguous: write YYYY-MM-DD"
                ));
            }
            _ => return Err(EXPECTED.to_owned()),
        };
        set(&mut self.year, year.parse().ok())?;
        set(&mut self.month, month.parse().ok())?;
        set(&mut self.day, day.parse().ok())
    }

    /// The date and time that a clock in the given zone showed. A date alone is its midnight.
    fn wall_clock(&self) -> Result<DateTime, String> {
        let (Some(year), Some(month), Some(day)) = (self.year, self.month, self.day) else {
            return Err(EXPECTED.to_owned());
        };
        let clock = self.clock.unwrap_or_default();
        let hour = match (self.afternoon, clock.hour()) {
            (None, hour) => hour,
            (Some(afternoon), hour @ 1..=12) => hour % 12 + if afternoon { 12 } else { 0 },
            (Some(_), hour) => return Err(format!("hour {hour} cannot have AM or PM")),
        };
        let found =
            DateTime::new(year, month, day, hour, clock.minute(), clock.second(), clock.subsec_nanosecond());
        found.map_err(|_| format!("there is no date {year:04}-{month:02}-{day:02}"))
    }
}

/// Parses `8:30`, `08:30:00.250` or `083000`.
fn clock(text: &str) -> Option<Time> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let parts = match whole.contains(':') {
        true => whole.split(':').collect(),
        false => (0..whole.len()).step_by(2).map(|at| whole.get(at..at + 2)).collect::<Option<Vec<_>>>()?,
    };
    let (hour, minute, second) = match parts[..] {
        [hour, minute] if fraction.is_empty() => (hour, minute, "0"),
        [hour, minute, second] => (hour, minute, second),
        _ => return None,
    };
    let nanos = format!("{fraction:0<9.9}").parse().ok()?;
    // A leap second counts as the second before it.
    let second = if second == "60" { 59 } else { second.parse().ok()? };
    Time::new(hour.parse().ok()?, minute.parse().ok()?, second, nanos).ok()
}

/// Fills a field, unless the word was invalid or the field was given before.
fn set<T>(field: &mut Option<T>, value: Option<T>) -> Result<(), String> {
    if field.is_some() || value.is_none() {
        return Err(EXPECTED.to_owned());
    }
    *field = value;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2025-05-17T08:30:00Z.
    const MS: i64 = 1_747_470_600_000;

    fn read(text: &str) -> Result<i64, String> {
        parse(text, MS, &TimeZone::UTC)
    }

    #[test]
    fn times_are_read_as_tools_print_them() {
        for text in [
            "1747470600000",
            "1_747_470_600_000",
            "@1747470600",
            "1747470600s",
            "1747470600.000000",
            "1747470600000000000ns",
            "1747470600 +0200",
            "now",
            "2025-05-17T08:30:00Z",
            "2025-05-17t08:30:00z",
            "2025-05-17 08:30",
            "20250517T083000Z",
            "2025-05-17T08:30:00.000000000001Z",
            "2025-05-17T08:00:00-00:30",
            "2025-05-17T10:30:00,000000000+02:00",
            "2025-05-17 10:30:00 +0200",
            "2025-05-17 10:30:00+02",
            "2025-05-17 14:00:00.000000+05:30",
            "2025-05-17 08:30:00 +0000 UTC",
            "2025/05/17 8:30 UTC",
            "17.05.2025 10:30:00.00 CEST",
            "Sat May 17 08:30:00 UTC 2025",
            "Sat May 17 11:30:00 +03 2025",
            "Sat May 17 05:30:00 PM JST 2025",
            "Sat 17 May 2025 01:30:00 AM PDT",
            "Sat 17 May 09:30:00 BST 2025",
            "Sat, 17 May 2025 10:30:00 +0200",
            "Sat May 17 04:30:00 2025 -0400",
            "Sat May 17 2025 10:30:00 GMT+0200 (Central European Summer Time)",
            "May 17, 2025 12:30am -08:00",
        ] {
            assert_eq!(read(text), Ok(MS), "{text}");
        }
        let others =
            ["-5", "2000", "2025-05-17", "2025-05-17Z", "2025-05-17 08:30:00.250", "2h ago", "1747470600ms"];
        let midnight = 1_747_440_000_000;
        assert_eq!(
            others.map(read),
            [-5, 2000, midnight, midnight, MS + 250, MS - 7_200_000, MS / 1000].map(Ok)
        );
        assert_eq!(read("9999-12-31T23:59:59.999Z"), Ok(253_402_300_799_999));
        assert_eq!(read("2016-12-31T23:59:60Z"), read("2016-12-31T23:59:59Z"));
    }

    #[test]
    fn an_abbreviation_with_several_meanings_is_that_of_this_machine() {
        let (text, india) = ("Sat May 17 14:00:00 IST 2025", TimeZone::posix("IST-5:30").unwrap());
        assert_eq!(parse(text, 0, &india), Ok(MS));
        assert!(read(text).unwrap_err().contains("\"IST\" is ambiguous"));
    }

    #[test]
    fn other_text_is_refused_with_the_cause() {
        for (text, cause) in [
            ("1747470600", "looks like seconds"),
            ("1747470600000000", "looks like microseconds"),
            ("1747470600000000000", "looks like nanoseconds"),
            ("20250517", "write 2025-05-17"),
            ("05/06/2025 08:30", "order of day, month and year"),
            ("60s", "\"60s ago\""),
            ("2025-02-30", "no date 2025-02-30"),
            ("2025-05-17 13:00 PM", "AM or PM"),
            ("2025-05-17T10:30:00+2", "expected a time"),
            ("2025-05-17T10:30:00+99:00", "expected a time"),
            ("2025-05-17 25:00", "expected a time"),
            ("May 17 08:30", "expected a time"),
            ("yesterday", "expected a time"),
            ("", "expected a time"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}
