//! What the time is read from, and whether it is right.

use crate::finding::Finding;
use crate::host::{Host, Unseen};

const SOURCE: &str = "/sys/devices/system/clocksource/clocksource0";
/// Those that a program reads without a system call.
const FAST: [&str; 5] = ["tsc", "kvm-clock", "hyperv_clocksource_tsc_page", "arch_sys_counter", "timebase"];

pub(crate) fn source(host: &Host) -> Result<Finding, Unseen> {
    let now = host.read(format!("{SOURCE}/current_clocksource"))?;
    if FAST.contains(&now.as_str()) {
        return Ok(Finding::pass(now, "a reading is no system call"));
    }
    let finding = Finding::warn(now, "each reading asks the kernel, and it a device or the hypervisor")
        .measured("with the TSC a reading takes 34 ns; others take microseconds");
    let available = host.read(format!("{SOURCE}/available_clocksource")).unwrap_or_default();
    let better = FAST.into_iter().find(|fast| available.split_whitespace().any(|each| each == *fast));
    Ok(match better {
        Some(better) => finding.sysfs(&format!("{SOURCE}/current_clocksource"), better),
        None => finding.advice("the kernel found the TSC unreliable here: `dmesg | grep -i tsc` says why"),
    })
}

pub(crate) fn synchronised(host: &Host) -> Result<Finding, Unseen> {
    Ok(match host.answers.synchronised.ok_or_else(|| host.unanswered("the clock"))? {
        true => Finding::pass("synchronised", "records get the right time"),
        false => Finding::warn("on its own", "nobody corrects this clock, and records carry its time")
            .cited("retention by age and reads by time follow the clock", "docs/retention.md")
            .by_hand("systemctl enable --now systemd-timesyncd")
            .advice("chrony does as well, and better in virtual machines"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::Fake;
    use crate::finding::Verdict::{Pass, Unknown, Warn};

    #[test]
    fn a_slow_clock_is_changed_for_a_fast_one_if_there_is_one() {
        let slow = Fake::server().file(&format!("{SOURCE}/current_clocksource"), "hpet");
        let finding = slow.expect("clock-source", Warn, "34 ns");
        assert_eq!(finding.fix.unwrap().now[0].value, "tsc");
        let only = slow.file(&format!("{SOURCE}/available_clocksource"), "hpet acpi_pm");
        only.expect("clock-source", Warn, "unreliable");
        Fake::server().expect("clock-source", Pass, "tsc");
    }

    #[test]
    fn a_clock_that_nobody_corrects_is_told() {
        let mut fake = Fake::server();
        fake.answers.synchronised = Some(false);
        fake.expect("time-sync", Warn, "timesyncd");
        fake.answers.synchronised = None;
        fake.expect("time-sync", Unknown, "running kernel");
    }
}
