//! What the time is read from, and whether it is right.

use crate::finding::Finding;
use crate::host::{Host, Unseen};

const SOURCE: &str = "/sys/devices/system/clocksource/clocksource0";
/// Those that a program reads without a system call.
const FAST: [&str; 5] = ["tsc", "kvm-clock", "hyperv_clocksource_tsc_page", "arch_sys_counter", "timebase"];

pub(crate) fn source(host: &Host) -> Result<Finding, Unseen> {
    let now = host.read(format!("{SOURCE}/current_clocksource"))?;
    if FAST.contains(&now.as_str()) {
        return Ok(Finding::pass(now, "reading the clock needs no system call"));
    }
    let finding =
        Finding::warn(now, "each clock read is a system call that queries a device or the hypervisor")
            .measured("a clock read takes 34 ns with the TSC, and microseconds with other sources");
    let available = host.read(format!("{SOURCE}/available_clocksource")).unwrap_or_default();
    let better = FAST.into_iter().find(|fast| available.split_whitespace().any(|each| each == *fast));
    Ok(match better {
        Some(better) => finding.sysfs(&format!("{SOURCE}/current_clocksource"), better),
        None => finding.advice("the kernel found the TSC unreliable; `dmesg | grep -i tsc` shows why"),
    })
}

pub(crate) fn synchronised(host: &Host) -> Result<Finding, Unseen> {
    Ok(match host.answers.synchronised.ok_or_else(|| host.unanswered("the clock"))? {
        true => Finding::pass("synchronised", "records get accurate timestamps"),
        false => Finding::warn(
            "on its own",
            "no time service corrects this clock, and record timestamps come from it",
        )
        .cited("retention by age and reads by timestamp depend on the clock", "docs/operate/retention.md")
        .by_hand("systemctl enable --now systemd-timesyncd")
        .advice("chrony also works, and is better in virtual machines"),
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
