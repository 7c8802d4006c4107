//! The abbreviations of time zones that `date` prints, such as `CEST`, which jiff does not parse.

use jiff::civil::DateTime;
use jiff::tz::{Offset, TimeZone};

/// Abbreviations with one usual meaning, and their minutes east of UTC. `CST` and `IST` have three each.
#[rustfmt::skip]
const ABBREVIATIONS: [(&str, i32); 38] = [
    ("Z", 0), ("UT", 0), ("UTC", 0), ("GMT", 0), ("WET", 0), ("WEST", 60), ("BST", 60), ("CET", 60),
    ("CEST", 120), ("EET", 120), ("EEST", 180), ("MSK", 180), ("WAT", 60), ("CAT", 120), ("SAST", 120),
    ("EAT", 180), ("PKT", 300), ("WIB", 420), ("HKT", 480), ("JST", 540), ("KST", 540), ("AWST", 480),
    ("ACST", 570), ("ACDT", 630), ("AEST", 600), ("AEDT", 660), ("NZST", 720), ("NZDT", 780), ("EST", -300),
    ("EDT", -240), ("CDT", -300), ("MST", -420), ("MDT", -360), ("PST", -480), ("PDT", -420), ("AKST", -540),
    ("AKDT", -480), ("HST", -600),
];

/// The offset that an abbreviation stands for at the wall-clock time `at`.
pub(super) fn offset(name: &str, at: DateTime, local: &TimeZone) -> Result<Offset, String> {
    // `date` prints this machine's abbreviation, so that meaning comes first.
    let candidates = local.to_ambiguous_timestamp(at);
    for time in [candidates.earlier(), candidates.later()].into_iter().flatten() {
        let info = local.to_offset_info(time);
        if info.abbreviation().eq_ignore_ascii_case(name) {
            return Ok(info.offset());
        }
    }
    let known = ABBREVIATIONS.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
    known.and_then(|(_, minutes)| Offset::from_seconds(minutes * 60).ok()).ok_or_else(|| {
        format!("the time zone {name:?} is ambiguous or unknown: give an offset from UTC, such as +05:30")
    })
}
