//! Points in time: milliseconds since 1970, `@SECONDS`, RFC 3339, and what common tools print.

use std::ops::Range;
use std::sync::{LazyLock, Once};

use jiff::Timestamp;
use jiff::civil::{Date, DateTime};
use jiff::fmt::strtime;
use jiff::fmt::temporal::Pieces;
use jiff::tz::{Offset, TimeZone};

use crate::terminal::output::warn;
use crate::terminal::times::rfc3339;
use crate::values::number::{self, TOO_LARGE};
use crate::values::{duration, zone};

/// Seconds since 1970 from 1973 to 2286. As milliseconds they would all lie before May 1970.
pub(crate) const PLAUSIBLE_SECONDS: Range<i64> = 100_000_000..10_000_000_000;
/// The end of the year 9999. A larger number is not in seconds.
const LAST_SECOND: i64 = 253_402_300_799;
/// The formats besides ISO 8601. In them, `%Q` takes a zone such as `CEST` or `+0200`.
const FORMATS: [&str; 27] = [
    "%a %b %d %T %Q %Y",            // date
    "%a %d %b %T %Q %Y",            // date, in English locales
    "%a %d %b %Y %T %Q",            // the same
    "%a %b %d %I:%M:%S %p %Q %Y",   // the same
    "%a %d %b %Y %I:%M:%S %p %Q",   // the same
    "%A %d %B %Y %I:%M:%S %p %Q",   // the same
    "%A, %d %B, %Y %I:%M:%S %p %Q", // the same
    "%FT%T%.f %Q",                  // the same
    "%a, %d %b %Y %T %Q",           // date -R, git log --date=rfc
    "%a %b %d %T%.f %Y %Q",         // git log, psql's style Postgres
    "%a %d %b %T%.f %Y %Q",         // psql's style Postgres, DMY
    "%a %b %d %T%.f %Y",            // git log without a zone
    "%F %T%.f %Q",                  // git log --date=iso
    "%F %R %Q",                     // the same without seconds
    "%F %T%.f %:z",                 // the same with a colon in the offset
    "%d.%m.%Y %T%.f %Q",            // psql's style German
    "%a %F %T%.f %Q",               // systemctl, journalctl
    "%d %b %Y %T %Q",               // mail headers
    "%F %T,%f %Q",                  // Java's and Python's logs
    "%F %T%.f",                     // by hand, perhaps without leading zeros
    "%F %R",                        // the same
    "%F",                           // the same
    "%F %Q",                        // the same
    "%F %I:%M %p",                  // the same
    "%F %I:%M %p %Q",               // the same
    "%F %I:%M:%S %p",               // the same
    "%F %I:%M:%S %p %Q",            // the same
];
const EXPECTED: &str = "expected a time, such as 2026-05-17T08:30:00Z, the output of `date`, \"2h ago\", \
                        @SECONDS, or milliseconds since 1970";

/// Parses a time as milliseconds since 1970. A time without a zone is UTC.
pub(crate) fn timestamp_ms(text: &str) -> Result<i64, String> {
    // On a host without a time zone, each lookup would search the file system again.
    static LOCAL: LazyLock<TimeZone> = LazyLock::new(TimeZone::system);
    parse(text.trim(), Timestamp::now().as_millisecond(), &LOCAL)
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
        return Ok(now_ms
            .checked_sub_unsigned(duration::millis(&age.replace(", ", " "))?)
            .ok_or(TOO_LARGE)?);
    }
    // An import parses a time for each record, and failed attempts are slow. No number has a colon.
    if !text.contains(':')
        && let Some(parsed) = since_1970(text)
    {
        return parsed;
    }
    let (at, offset) = wall_clock(text, local)?;
    if offset.is_none() && local.to_timestamp(at).ok() != Offset::UTC.to_timestamp(at).ok() {
        // Each record of an import may have such a time.
        static WARNED: Once = Once::new();
        WARNED.call_once(|| {
            warn(format_args!(
                "{text:?} has no time zone and is read as UTC, not as local time; add Z or an offset"
            ));
        });
    }
    // Not through `Timestamp`, which ends a day before 9999-12-31, a common way to say "never".
    let wall_ms = at.duration_since(DateTime::constant(1970, 1, 1, 0, 0, 0, 0)).as_millis();
    number::fit(wall_ms - i128::from(offset.unwrap_or(Offset::UTC).seconds()) * 1000)
}

/// The milliseconds of a number, with or without a unit; none for other text.
fn since_1970(text: &str) -> Option<Result<i64, String>> {
    if let Ok(number) = text.parse() {
        return Some(bare_millis(number));
    }
    if let Some(ms) = seconds_since_1970(text) {
        return Some(Ok(ms));
    }
    for (unit, per_ms) in [("ms", 1), ("us", 1000), ("ns", 1_000_000)] {
        if let Some(Ok(count)) = text.strip_suffix(unit).map(number::count::<i64>) {
            return Some(Ok(count / per_ms));
        }
    }
    number::count(text).ok().map(bare_millis)
}

/// The milliseconds of `@SECONDS`, and of what `date +%s.%N` and `git log --date=raw` print.
fn seconds_since_1970(text: &str) -> Option<i64> {
    // `%s` ends a day before 9999-12-31.
    if let Some(Ok(seconds @ 0..=LAST_SECOND)) = text.strip_prefix('@').map(str::parse) {
        return Some(seconds * 1000);
    }
    let parsed = ["@%s%.f", "%s.%f", "%s %z"].iter().find_map(|format| strtime::parse(format, text).ok())?;
    let (seconds, nanos) = (parsed.timestamp()?.as_second(), parsed.subsec_nanosecond().unwrap_or(0));
    let is_meant = PLAUSIBLE_SECONDS.contains(&seconds) || text.starts_with('@') && !text.contains('-');
    is_meant.then(|| seconds * 1000 + i64::from(nanos / 1_000_000))
}

/// Parses a date and a time of day, with the offset from UTC if the text has a zone.
fn wall_clock(text: &str, local: &TimeZone) -> Result<(DateTime, Option<Offset>), String> {
    // Where the year comes first, the month follows it.
    if text.get(4..5) == Some("/") && text.bytes().take(4).all(|it| it.is_ascii_digit()) {
        return wall_clock(&text.replacen('/', "-", 2), local);
    }
    let cause = match Pieces::parse(text) {
        Ok(iso) if iso.offset().is_some() || iso.time_zone_annotation().is_none() => {
            return Ok((iso.date().to_datetime(iso.time().unwrap_or_default()), iso.to_numeric_offset()));
        }
        Ok(_) => ": a zone in brackets needs an offset before it",
        Err(_) if text.contains('/') => ": with slashes, the order of day, month and year is ambiguous",
        Err(_) => "",
    };
    // Where a zone has no abbreviation, `date` prints `+03`, but `%Q` needs the minutes.
    let hours = text.split(' ').find(|word| word.len() == 3 && word.starts_with(['+', '-']));
    let text =
        hours.map_or(text.to_owned(), |hours| text.replace(&format!(" {hours}"), &format!(" {hours}00")));
    let mut matches = FORMATS.iter().filter_map(|format| strtime::parse(format, &text).ok());
    // `%Y` also takes two digits, which may be a day, and `%Q` takes any word.
    let is_meridiem = |zone: &str| ["AM", "PM"].iter().any(|it| it.eq_ignore_ascii_case(zone));
    let parsed = matches
        .find(|it| it.year() >= Some(1900) && !it.iana_time_zone().is_some_and(is_meridiem))
        .ok_or_else(|| format!("{EXPECTED}{cause}"))?;
    let at = parsed.to_datetime().map_err(|error| error.to_string())?;
    let named = parsed.iana_time_zone().map(|name| zone::offset(name, at, local)).transpose()?;
    Ok((at, named.or(parsed.offset())))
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

#[cfg(test)]
mod tests {
    use super::*;

    /// 2025-05-17T08:30:00Z.
    const MS: i64 = 1_747_470_600_000;

    fn read(text: &str) -> Result<i64, String> {
        parse(text, MS, &TimeZone::UTC)
    }

    #[test]
    fn the_last_second_of_the_year_9999_is_a_time() {
        assert_eq!(["@253402300799", "9999-12-31T23:59:59Z"].map(read), [LAST_SECOND * 1000; 2].map(Ok));
    }

    #[test]
    fn times_are_read_as_tools_print_them() {
        for text in [
            "1747470600000",
            "1_747_470_600_000",
            "@1747470600",
            "1747470600.000000",
            "1747470600000000000ns",
            "1747470600 +0200",
            "now",
            "2025-05-17T08:30:00Z",
            "2025-05-17t08:30:00z",
            "2025-05-17 08:30",
            "20250517T083000Z",
            "2025-05-17T08:00:00-00:30",
            "2025-05-17T10:30:00,000000000+02:00",
            "2025-05-17 10:30:00 +0200",
            "2025-05-17 10:30:00+02",
            "2025-05-17 14:00:00.000000+05:30",
            "2025-05-17 8:30 UTC",
            "17.05.2025 10:30:00.00 CEST",
            "2025-05-17T10:30:00 CEST",
            "Saturday 17 May 2025 10:30:00 AM CEST",
            "Saturday, 17 May, 2025 10:30:00 AM CEST",
            "Sat 17 May 10:30:00.00 2025 CEST",
            "0 years, 0 months ago",
            "Sat May 17 08:30:00 UTC 2025",
            "Sat May 17 11:30:00 +03 2025",
            "Sat May 17 05:30:00 PM JST 2025",
            "Sat 17 May 2025 01:30:00 AM PDT",
            "Sat 17 May 09:30:00 BST 2025",
            "Sat, 17 May 2025 10:30:00 +0200",
            "Sat May 17 04:30:00 2025 -0400",
            "Sat May 17 12:30:00 AM AKDT 2025",
            "Sat 17 May 2025 18:30:00 AEST",
            "Sat May 17 14:15:00 +0545 2025",
            "2025-05-17 03:30:00 -05",
            "2025-05-17 10:30:00 +02:00",
            "Sat May 17 08:30:00 2025",
            "Sat May 17 10:30:00.00 2025 CEST",
            "2025-05-17T10:30:00+02:00[Europe/Berlin]",
            "Sat 2025-05-17 10:30:00 CEST",
            "Sat 2025-05-17 11:30:00 +03",
            "17 May 2025 08:30:00 +0000",
            "2025-05-17 10:30:00,000 +0200",
            "2025/05/17 08:30:00",
            "2025-05-17 8:30:00",
            "2025-05-17 8:30 AM",
            "2025-05-17 5:30:00 pm JST",
        ] {
            assert_eq!(read(text), Ok(MS), "{text}");
        }
        let others = [
            "-5",
            "2000",
            "2025-05-17",
            "@1747470600.2509",
            "2025-05-17 08:30:00.250",
            "2h ago",
            "1747470600ms",
        ];
        let midnight = 1_747_440_000_000;
        assert_eq!(
            others.map(read),
            [-5, 2000, midnight, MS + 250, MS + 250, MS - 7_200_000, MS / 1000].map(Ok)
        );
        assert_eq!(read("2025-05-17 UTC"), Ok(midnight));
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
            ("60s", "\"2h ago\""),
            ("@-1.5", "expected a time"),
            ("2025-02-30", "day"),
            ("2025-05-17 13:00 PM", "expected a time"),
            ("Sat May 17 02:30:00 CST 2025", "\"CST\" is ambiguous"),
            ("Sun May 17 08:30:00 UTC 2025", "weekday"),
            ("2025-05-17T10:30:00[Europe/Berlin]", "needs an offset"),
            ("17-05-25 10:30:00 +0200", "expected a time"),
            ("20250517-0830", "expected a time"),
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
