//! What the process may lock and open.

use crate::finding::Finding;
use crate::host::{Host, Unseen, bytes, shards};

/// Rings and their queues, beside the tail cache.
const RING_BYTES: u64 = 1 << 20;
/// Enough for the segments a shard keeps open, and some hundred connections.
const FILES_MIN: u64 = 4096;
const CAP_IPC_LOCK: u32 = 14;

/// The limit in force and the one it can be raised to, from a line of `limits`.
fn limit(host: &Host, name: &str) -> Result<(u64, u64), Unseen> {
    let limits = host.process_file("limits")?;
    let missing = || Unseen::new(name, "this limit is missing from the process's limits file");
    let line = limits.lines().find_map(|line| line.strip_prefix(name)).ok_or_else(missing)?;
    let mut values = line.split_whitespace().map(|value| match value {
        "unlimited" => Some(u64::MAX),
        number => number.parse().ok(),
    });
    let soft = values.next().flatten().ok_or_else(missing)?;
    Ok((soft, values.next().flatten().ok_or_else(missing)?))
}

/// What the log locks: the tail cache and the ring of each shard.
pub(crate) fn locked_bytes(host: &Host) -> u64 {
    host.log.cache_bytes.saturating_mul(host.log.shards.max(1) as u64).saturating_add(RING_BYTES)
}

pub(crate) fn memlock(host: &Host) -> Result<Finding, Unseen> {
    if host.is_capable(CAP_IPC_LOCK) {
        return Ok(Finding::pass("no limit", "this process has CAP_IPC_LOCK"));
    }
    let (soft, _) = limit(host, "Max locked memory")?;
    let wanted = locked_bytes(host);
    if soft == u64::MAX {
        return Ok(Finding::pass("no limit", "the tail cache can be registered with io_uring"));
    }
    let reason =
        format!("the tail cache and ring of {} need {}", shards(host.log.shards.max(1)), bytes(wanted));
    if soft >= wanted {
        return Ok(Finding::pass(bytes(soft), reason));
    }
    let finding = Finding::warn(bytes(soft), reason)
        .measured("15% more latency and twice the CPU time for 1 MiB commits");
    let for_good = "set `LimitMEMLOCK=infinity` in a unit, `--ulimit memlock=-1:-1` for a container, or \
        `thalweg - memlock unlimited` in /etc/security/limits.conf for logins of the user thalweg";
    Ok(match host.other_process() {
        None if host.may_raise_limits() => finding
            .by_hand("prlimit --pid $$ --memlock=unlimited:unlimited")
            .advice(format!("to make it persistent, {for_good}")),
        None => finding.advice(format!("this process cannot raise the limit itself: {for_good}")),
        Some(_) => finding.advice(format!("{for_good}; then restart the process")),
    })
}

pub(crate) fn open_files(host: &Host) -> Result<Finding, Unseen> {
    let (soft, hard) = limit(host, "Max open files")?;
    let reason =
        format!("each open segment and each connection uses a file descriptor: allow {FILES_MIN} or more");
    if soft >= FILES_MIN {
        return Ok(Finding::pass(soft.to_string(), reason));
    }
    let (process, most) = (host.other_process(), hard.min(65_536));
    let command = match (process, hard >= FILES_MIN) {
        (None, true) => Some(format!("ulimit -n {most}")),
        (Some(process), true) => Some(format!("prlimit --pid {process} --nofile={most}:")),
        (None, false) if !host.may_raise_limits() => None,
        (process, false) => Some(format!("prlimit --pid {} --nofile=65536:65536", process.unwrap_or("$$"))),
    };
    let finding = Finding::warn(soft.to_string(), reason)
        .cited("connections and reads of old segments fail at the limit", "EMFILE in open(2)")
        .advice(
            "to make it persistent, set `LimitNOFILE=65536` in a unit, or \
             `--ulimit nofile=65536` for a container",
        );
    Ok(match command {
        Some(command) => finding.by_hand(command),
        None => finding,
    })
}

#[cfg(test)]
mod tests {
    use crate::fake::{Fake, STATUS};
    use crate::finding::Verdict::{Pass, Unknown, Warn};

    fn limited(name: &str, soft: &str, hard: &str) -> Fake {
        Fake::server().file("/proc/self/limits", &format!("{name}     {soft}     {hard}     units"))
    }

    #[test]
    fn the_tail_cache_must_fit_into_locked_memory() {
        let limited = |soft: &str| limited("Max locked memory", soft, "unlimited");
        limited("65536").expect("memlock", Warn, "64 KiB");
        limited("135266304").expect("memlock", Pass, "129 MiB");
        limited("135266304").shards(2).expect("memlock", Warn, "257 MiB");
        limited("odd").expect("memlock", Unknown, "limit is missing");
    }

    #[test]
    fn only_real_root_locks_without_a_limit() {
        let root = STATUS.replace("CapEff:\t0000000000000000", "CapEff:\t000001ffffffffff");
        let root = limited("Max locked memory", "65536", "65536").file("/proc/self/status", &root);
        root.expect("memlock", Pass, "CAP_IPC_LOCK");
        root.file("/proc/self/uid_map", "0 100000 65536").expect("memlock", Warn, "64 KiB");
    }

    #[test]
    fn a_small_limit_on_files_is_raised_as_far_as_the_process_may() {
        limited("Max open files", "1024", "524288").expect("open-files", Warn, "ulimit -n 65536");
        limited("Max open files", "1024", "1024").expect("open-files", Warn, "prlimit");
        limited("Max open files", "4096", "4096").expect("open-files", Pass, "4096");
    }

    #[test]
    fn no_command_is_named_that_a_container_refuses() {
        // Docker's, unless it is told otherwise.
        let status = format!("{STATUS}CapBnd:\t00000000a80425fb\n");
        for (id, name, cure) in [
            ("memlock", "Max locked memory", "--ulimit memlock"),
            ("open-files", "Max open files", "--ulimit nofile"),
        ] {
            let finding =
                limited(name, "1024", "1024").file("/proc/self/status", &status).expect(id, Warn, cure);
            assert_eq!(finding.fix.unwrap().by_hand, None);
        }
    }

    #[test]
    fn a_server_that_runs_is_told_what_still_helps_it() {
        let server = |name: &str| {
            let limits = format!("{name}     1024     524288     units");
            Fake::server().file("/proc/7/limits", &limits).file("/proc/7/status", STATUS).for_process(7)
        };
        let finding = server("Max open files").expect("open-files", Warn, "prlimit --pid 7 --nofile=65536:");
        assert!(!format!("{finding:?}").contains("ulimit -n"), "{finding:?}");
        let finding = server("Max locked memory").expect("memlock", Warn, "restart");
        assert_eq!(finding.fix.unwrap().by_hand, None);
    }
}
