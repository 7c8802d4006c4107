//! Whether a ring works here: tried, not guessed from the kernel's version.

use crate::finding::Finding;
use crate::host::{Host, Unseen};

const CAP_SYS_ADMIN: u32 = 21;
/// The value of `kernel.io_uring_disabled` that allows a ring to root and to one group.
const TO_SOME: u32 = 1;

pub(crate) fn usable(host: &Host) -> Result<Finding, Unseen> {
    let filtered = host.status("Seccomp").is_ok_and(|mode| mode == "2");
    let disabled = host.value("/proc/sys/kernel/io_uring_disabled").unwrap_or(0);
    let ring = host.answers.ring.as_ref().ok_or_else(|| host.unanswered("io_uring"))?;
    if let Some(how) = says_little(host, ring.is_ok(), filtered, disabled) {
        return Err(Unseen::new("only tried by doctor", how));
    }
    let reason = match ring {
        Ok(_) if filtered => {
            return Ok(Finding::pass("works", "this process's seccomp filter allows it"));
        }
        Ok(_) => return Ok(Finding::pass("works", "doctor created and used a ring")),
        Err(reason) => reason,
    };
    let finding = Finding::warn("can't be used", reason.as_str()).measured(
        "the engine falls back to worker threads: more CPU time, and a little latency on a fast disk",
    );
    Ok(if disabled > 0 {
        finding.by_hand("sysctl -w kernel.io_uring_disabled=0").advice(
            "it may have been disabled for security: ask the administrator first. To make the change \
             persistent, put `kernel.io_uring_disabled = 0` into /etc/sysctl.d/90-thalweg.conf",
        )
    } else if filtered {
        finding.advice(
            "`--security-opt seccomp=tuning/seccomp.json` for a container, \
             `SystemCallFilter=@system-service` for a unit",
        )
    } else {
        finding
    })
}

/// Why a ring that doctor could make, or could not, says nothing of the log's, and how to see more.
fn says_little(host: &Host, works: bool, filtered: bool, disabled: u32) -> Option<String> {
    let other = host.other_process();
    if disabled == TO_SOME && (other.is_some() || works && host.is_capable(CAP_SYS_ADMIN)) {
        let how = "kernel.io_uring_disabled=1 allows io_uring only for root and the group \
            kernel.io_uring_group: run doctor as the log's user, without --pid";
        return Some(how.to_owned());
    }
    let other = other.filter(|_| works && filtered)?;
    Some(format!(
        "process {other} has a seccomp filter, which may block io_uring; `ls -l /proc/{other}/fd` shows \
         whether it has a ring"
    ))
}

pub(crate) fn features(host: &Host) -> Result<Finding, Unseen> {
    match host.answers.ring.as_ref().ok_or_else(|| host.unanswered("io_uring"))? {
        Err(_) => Err(Unseen::new("no ring", "see `io-uring`")),
        Ok(ring) if ring.deferred => {
            Ok(Finding::pass(&ring.summary, "completion work is deferred until a shard polls for it"))
        }
        Ok(ring) => {
            let reason = "this kernel cannot defer completion work until a shard polls for it";
            let finding = Finding::warn(&ring.summary, reason);
            Ok(finding.measured("10 to 20% more CPU time per commit").advice("upgrade to Linux 6.1 or later"))
        }
    }
}

#[cfg(test)]
mod tests {
    use thalweg_io::boot::Ring;

    use crate::fake::{Fake, STATUS};
    use crate::finding::Verdict::{Pass, Unknown, Warn};

    fn refused() -> Fake {
        let mut fake = Fake::server();
        fake.answers.ring = Some(Err("io_uring_setup is forbidden".to_owned()));
        fake
    }

    #[test]
    fn what_forbids_io_uring_is_named_with_its_cure() {
        Fake::server().expect("io-uring", Pass, "works");
        refused().expect("io-uring", Warn, "forbidden");
        let switched_off = refused().file("/proc/sys/kernel/io_uring_disabled", "2");
        switched_off.expect("io-uring", Warn, "sysctl -w kernel.io_uring_disabled=0");
        let filtered = refused().file("/proc/self/status", "Seccomp:\t2");
        filtered.expect("io-uring", Warn, "seccomp=");
        let fine = Fake::server().file("/proc/self/status", "Seccomp:\t2");
        fine.expect("io-uring", Pass, "filter allows it");
    }

    #[test]
    fn what_doctor_may_is_not_what_the_log_may() {
        let server = |status: &str| Fake::server().file("/proc/7/status", status).for_process(7);
        server(STATUS).expect("io-uring", Pass, "works");
        server(&STATUS.replace("Seccomp:\t0", "Seccomp:\t2")).expect("io-uring", Unknown, "seccomp filter");
        let to_some = |fake: Fake| fake.file("/proc/sys/kernel/io_uring_disabled", "1");
        to_some(server(STATUS)).expect("io-uring", Unknown, "io_uring_group");
        // A user of that group, and root, who is asked for the log of another user.
        to_some(Fake::server()).expect("io-uring", Pass, "works");
        let root = STATUS.replace("CapEff:\t0000000000000000", "CapEff:\t000001ffffffffff");
        to_some(Fake::server().file("/proc/self/status", &root)).expect(
            "io-uring",
            Unknown,
            "the log's user",
        );
    }

    #[test]
    fn an_old_kernel_has_a_ring_that_does_less() {
        let mut fake = Fake::server();
        fake.expect("ring-features", Pass, "deferred");
        fake.answers.ring = Some(Ok(Ring { deferred: false, summary: "plain".to_owned() }));
        fake.expect("ring-features", Warn, "6.1");
        refused().expect("ring-features", Unknown, "io-uring");
    }
}
