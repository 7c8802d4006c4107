//! The conditions of a run, by name.

use jiff::Timestamp;

use super::units::NO_VALUE;
use crate::machine::Machine;
use crate::result::{Effort, Report};

/// The conditions that two runs must share to be comparable, each with its name.
pub(crate) fn conditions(report: &Report) -> [(&'static str, String); 13] {
    let machine = &report.machine;
    [
        ("kernel", machine.kernel.clone()),
        ("file system", machine.file_system.clone()),
        ("device", machine.device.clone()),
        ("write cache", machine.write_cache.clone()),
        ("fua", String::from(if machine.fua { "yes" } else { "no" })),
        ("scheduler", machine.scheduler.clone()),
        ("cpu", machine.cpu.clone()),
        ("cores", machine.cores.to_string()),
        ("memory", format!("{:.1} GiB", machine.memory_bytes as f64 / f64::from(1 << 30))),
        ("backend", machine.backend.clone()),
        ("strategy", machine.strategy.clone()),
        ("ack", machine.ack.clone()),
        ("effort", effort(report.effort)),
    ]
    .map(|(name, text)| (name, or_no_value(text)))
}

/// What was run and when, such as `thalweg 0.1.0 (1a2b3c4), 2025-11-21 17:30 UTC`.
pub(crate) fn build(machine: &Machine) -> String {
    let commit = &machine.commit;
    let commit = if commit.is_empty() { String::new() } else { format!(" ({commit})") };
    format!("thalweg {}{commit}, {}", or_no_value(machine.version.clone()), date(machine.began_unix_s))
}

fn effort(effort: Effort) -> String {
    let rounds = if effort.rounds == 1 { "1 trial".into() } else { format!("{} trials", effort.rounds) };
    let quick = if effort.quick { ", quick" } else { "" };
    format!("{rounds} of {} s{quick}", effort.seconds)
}

fn or_no_value(text: String) -> String {
    if text.trim().is_empty() { NO_VALUE.into() } else { text }
}

/// Day and minute of a time since the Unix epoch, in UTC.
fn date(unix_s: u64) -> String {
    let time = i64::try_from(unix_s).ok().and_then(|seconds| Timestamp::from_second(seconds).ok());
    time.unwrap_or(Timestamp::MAX).strftime("%F %R UTC").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_those_of_the_calendar() {
        let cases = [
            (0, "1970-01-01 00:00 UTC"),
            (951_782_399, "2000-02-28 23:59 UTC"),
            (951_868_740, "2000-02-29 23:59 UTC"),
            (951_868_800, "2000-03-01 00:00 UTC"),
            (1_763_746_200, "2025-11-21 17:30 UTC"),
            (4_107_542_400, "2100-03-01 00:00 UTC"),
        ];
        for (unix_s, want) in cases {
            assert_eq!(date(unix_s), want);
        }
        // Nothing overflows, whatever a file says.
        assert!(date(u64::MAX).ends_with("UTC"));
    }
}
