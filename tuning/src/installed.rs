//! The log as a service of systemd. What the other files of this folder set, `kept.rs` looks at.

use crate::finding::Finding;
use crate::host::{Host, Unseen};
use crate::limits::locked_bytes;

const UNITS: [&str; 4] = [
    "/etc/systemd/system/thalweg.service",
    "/usr/local/lib/systemd/system/thalweg.service",
    "/usr/lib/systemd/system/thalweg.service",
    "/lib/systemd/system/thalweg.service",
];

pub(crate) fn unit(host: &Host) -> Result<Finding, Unseen> {
    let Some(path) = UNITS.into_iter().find(|path| host.exists(path)) else {
        return Ok(Finding::pass("none", "no thalweg.service is installed"));
    };
    let changes = "/etc/systemd/system/thalweg.service.d";
    let names = host.names(changes).into_iter().filter(|name| name.ends_with(".conf"));
    let mut text = host.read(path)?;
    for name in names {
        text.push('\n');
        text.push_str(&host.read(format!("{changes}/{name}"))?);
    }
    let last = |key: &str| text.lines().filter_map(|line| assigned(line, key)).next_back();
    let calls = text.lines().filter_map(|line| assigned(line, "SystemCallFilter"));
    let forbidden = calls
        .filter_map(|calls| calls.strip_prefix('~'))
        .any(|calls| calls.split_whitespace().any(|call| call == "@aio" || call.starts_with("io_uring")));
    let finding = if forbidden {
        Finding::warn("forbids io_uring", "its SystemCallFilter blocks the io_uring system calls")
            .measured("the engine falls back to worker threads, which take more CPU time")
    } else if !locks_freely(&last)
        && last("LimitMEMLOCK").and_then(size).is_none_or(|limit| limit < locked_bytes(host))
    {
        Finding::warn("limits locked memory", "the tail cache cannot be registered with io_uring")
            .measured("15% more latency and twice the CPU time for 1 MiB commits")
    } else {
        return Ok(Finding::pass(path, "it allows io_uring and enough locked memory"));
    };
    let advice = "run `systemctl edit thalweg`; under [Service], set `LimitMEMLOCK=infinity` and remove any \
        SystemCallFilter that blocks @aio or io_uring. See `tuning/thalweg.service`";
    Ok(finding.advice(advice))
}

/// What a line of a unit gives `key`, if that is what it is about.
fn assigned<'a>(line: &'a str, key: &str) -> Option<&'a str> {
    let (name, value) = line.split_once('=')?;
    (name.trim() == key).then(|| value.trim())
}

/// Whether what a unit starts has `CAP_IPC_LOCK`, by the last value of each of its keys.
fn locks_freely<'a>(last: &impl Fn(&str) -> Option<&'a str>) -> bool {
    // Behind a `~` are those that it does not have.
    let has = |set: &str| set.contains("CAP_IPC_LOCK") != set.starts_with('~');
    let is_root = matches!(last("User"), None | Some("" | "0" | "root"))
        && !matches!(last("DynamicUser"), Some("1" | "yes" | "true" | "on"));
    last("AmbientCapabilities").is_some_and(has) || is_root && last("CapabilityBoundingSet").is_none_or(has)
}

/// Bytes of a limit as systemd reads it: `64M`, or `64M:infinity` with the one it can be raised to behind.
fn size(limit: &str) -> Option<u64> {
    let soft = limit.split(':').next()?.trim();
    if soft == "infinity" {
        return Some(u64::MAX);
    }
    let number = soft.trim_end_matches(|unit| "KMGTPE".contains(unit));
    let shift = soft[number.len()..].chars().next().and_then(|unit| "KMGTPE".find(unit));
    number.trim().parse::<u64>().ok()?.checked_mul(1 << shift.map_or(0, |at| 10 * (at + 1)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::Fake;
    use crate::finding::SYSCTL_FILE;
    use crate::finding::Verdict::{Pass, Warn};

    #[test]
    fn a_unit_must_let_the_log_lock_memory_and_use_the_ring() {
        let unit = |text: &str| Fake::server().file(UNITS[0], text);
        unit(include_str!("../thalweg.service")).expect("unit", Pass, UNITS[0]);
        let limited = |limit: &str| unit(&format!("[Service]\nUser=thalweg\nLimitMEMLOCK={limit}"));
        for limit in ["8M", "128M:infinity", "odd", "99999999E", ""] {
            limited(limit).expect("unit", Warn, "locked memory");
        }
        for limit in ["129M", "1G", "135266304:135266304", "infinity"] {
            limited(limit).expect("unit", Pass, "enough locked memory");
        }
        limited("1G").shards(8).expect("unit", Warn, "locked memory");
        limited("8M\nAmbientCapabilities=CAP_IPC_LOCK").expect("unit", Pass, "enough locked memory");
        unit("[Service]\nLimitMEMLOCK=8M").expect("unit", Pass, "enough locked memory");
        unit("[Service]\nDynamicUser=yes").expect("unit", Warn, "locked memory");
        let bounded = |set: &str| unit(&format!("[Service]\nCapabilityBoundingSet={set}"));
        bounded("~CAP_SYS_ADMIN").expect("unit", Pass, "enough locked memory");
        bounded("~CAP_SYS_ADMIN CAP_IPC_LOCK").expect("unit", Warn, "locked memory");
        bounded("CAP_SYS_ADMIN").expect("unit", Warn, "locked memory");
        let mended = limited("8M");
        let mended =
            mended.file("/etc/systemd/system/thalweg.service.d/a.conf", "[Service]\nLimitMEMLOCK=infinity");
        mended.expect("unit", Pass, "enough locked memory");
        unit("LimitMEMLOCK=infinity\nSystemCallFilter=~@aio").expect("unit", Warn, "forbids io_uring");
        unit("User = thalweg\nLimitMEMLOCK = infinity").expect("unit", Pass, "enough locked memory");
        unit("User = thalweg\nLimitMEMLOCK = 8M").expect("unit", Warn, "locked memory");
        unit("SystemCallFilter = ~@aio").expect("unit", Warn, "forbids io_uring");
        // An older systemd has no io_uring in its set, and what it does not have would kill the log.
        let ours = include_str!("../thalweg.service");
        assert!(ours.contains("\nSystemCallFilter=@system-service\nSystemCallErrorNumber=EPERM\n"));
    }

    /// `name = value` of a file like `sysctl.conf`.
    fn settings(text: &str) -> Vec<(String, String)> {
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        let settings = lines.filter_map(|line| line.split_once('='));
        settings.map(|(name, value)| (name.trim().to_owned(), value.trim().to_owned())).collect()
    }

    #[test]
    fn the_files_of_this_folder_mend_what_they_are_for() {
        let sysctl = include_str!("../sysctl.conf");
        let two_nodes = ("/sys/devices/system/node/node1/cpulist", "2-3");
        let mut fake = Fake::server().file(SYSCTL_FILE, sysctl).file(two_nodes.0, two_nodes.1);
        fake = fake.file("/proc/swaps", "Filename\n/dev/sda3");
        for (name, _) in settings(sysctl) {
            fake = fake.file(&format!("/proc/sys/{}", name.replace('.', "/")), "100");
        }
        for id in ["kept-settings", "swappiness", "dirty-pages", "zone-reclaim", "numa-balancing"] {
            fake.expect(id, Warn, "");
        }
        for (name, value) in settings(sysctl) {
            fake = fake.file(&format!("/proc/sys/{}", name.replace('.', "/")), &value);
        }
        for id in ["kept-settings", "swappiness", "dirty-pages", "zone-reclaim", "numa-balancing"] {
            fake.expect(id, Pass, "");
        }
        let tuned = include_str!("../tuned.conf").split("[sysctl]").nth(1).unwrap();
        assert_eq!(settings(tuned.split('[').next().unwrap()), settings(sysctl));
        let rules = include_str!("../udev.rules").lines().filter(|line| line.starts_with("ACTION"));
        assert!(
            rules.clone().count() == 2
                && rules.clone().all(|rule| rule.ends_with(r#"ATTR{queue/scheduler}="none""#))
        );
    }

    #[test]
    fn the_profile_for_containers_lets_io_uring_pass() {
        let profile: serde_json::Value = serde_json::from_str(include_str!("../seccomp.json")).unwrap();
        let groups = profile["syscalls"].as_array().unwrap().iter();
        let allowed = groups.filter(|group| group["action"] == "SCMP_ACT_ALLOW");
        let names: Vec<_> = allowed.flat_map(|group| group["names"].as_array().unwrap()).collect();
        for call in
            ["io_uring_setup", "io_uring_enter", "io_uring_register", "fdatasync", "pwritev2", "setpriority"]
        {
            assert!(names.iter().any(|name| *name == call), "{call}");
        }
    }
}
