//! All checks, in the order of the guide.

use serde::Serialize;

use crate::finding::Finding;
use crate::host::{Host, Unseen};
use crate::{
    clock, cpu, file_system, installed, interrupts, io_uring, kept, limits, memory, numa, quota, storage,
    virtual_machine,
};

/// One check of the host.
#[derive(Debug)]
pub struct Check {
    /// The page of the guide that explains it.
    pub topic: &'static str,
    /// Its name on the command line, in JSON and in the guide.
    pub id: &'static str,
    /// What it is about, for people.
    pub title: &'static str,
    look: fn(&Host) -> Result<Finding, Unseen>,
}

impl Check {
    /// Runs the check, which changes nothing.
    #[must_use]
    pub fn look(&self, host: &Host) -> Finding {
        (self.look)(host).unwrap_or_else(|unseen| Finding::unknown(unseen.what, unseen.how))
    }

    /// Runs the check, and returns its finding with its name.
    #[must_use]
    pub fn examine(&self, host: &Host) -> Examined {
        let Check { topic, id, title, .. } = *self;
        Examined { topic, id, title, finding: self.look(host) }
    }
}

/// A check, and what it found.
#[derive(Debug, Serialize)]
pub struct Examined {
    /// See [`Check::topic`].
    pub topic: &'static str,
    /// See [`Check::id`].
    pub id: &'static str,
    /// See [`Check::title`].
    pub title: &'static str,
    /// What was found.
    #[serde(flatten)]
    pub finding: Finding,
}

/// Runs every check.
#[cfg(test)]
pub(crate) fn examine(host: &Host) -> Vec<Examined> {
    CHECKS.iter().map(|check| check.examine(host)).collect()
}

const fn check(
    topic: &'static str,
    id: &'static str,
    title: &'static str,
    look: fn(&Host) -> Result<Finding, Unseen>,
) -> Check {
    Check { topic, id, title, look }
}

/// Every check.
pub static CHECKS: &[Check] = &[
    check("io_uring", "io-uring", "io_uring", io_uring::usable),
    check("io_uring", "ring-features", "io_uring features", io_uring::features),
    check("limits", "memlock", "locked memory limit", limits::memlock),
    check("limits", "open-files", "open file limit", limits::open_files),
    check("limits", "cpu-quota", "cgroup CPU quota", quota::cpu),
    check("limits", "memory-limit", "cgroup memory limit", quota::memory),
    check("limits", "io-limit", "cgroup I/O limit", quota::io),
    check("storage", "write-cache", "disk write cache", storage::write_cache),
    check("storage", "neighbours", "other disk traffic", storage::neighbours),
    check("storage", "scheduler", "I/O scheduler", storage::scheduler),
    check("storage", "write-back-throttling", "writeback throttling", storage::throttling),
    check("storage", "completion-core", "I/O completion core", storage::completion_core),
    check("storage", "block-size", "disk block size", storage::block_size),
    check("storage", "poll-queues", "NVMe poll queues", storage::poll_queues),
    check("file-system", "file-system", "file system", file_system::kind),
    check("file-system", "mount-options", "mount options", file_system::options),
    check("file-system", "free-space", "free space", file_system::space),
    check("file-system", "pre-written", "WAL preallocation", file_system::pre_written),
    check("cpu", "frequency", "CPU frequency governor", cpu::frequency),
    check("cpu", "idle-states", "CPU idle states", cpu::idle_states),
    check("cpu", "siblings", "SMT siblings", cpu::siblings),
    check("cpu", "isolation", "isolated cores", cpu::isolation),
    check("interrupts", "disk-interrupts", "disk interrupt affinity", interrupts::disk),
    check("memory", "huge-pages", "huge pages", memory::huge_pages),
    check("memory", "huge-page-defrag", "huge page defragmentation", memory::defrag),
    check("memory", "swappiness", "swapping", memory::swappiness),
    check("memory", "dirty-pages", "dirty page writeback", memory::dirty_pages),
    check("numa", "zone-reclaim", "memory of other NUMA nodes", numa::zone_reclaim),
    check("numa", "numa-balancing", "automatic NUMA balancing", numa::balancing),
    check("numa", "disk-node", "the disk's NUMA node", numa::disk_node),
    check("clock", "clock-source", "clock source", clock::source),
    check("clock", "time-sync", "time synchronisation", clock::synchronised),
    check("virtual-machines", "steal", "CPU steal time", virtual_machine::steal),
    check("virtual-machines", "io-timeout", "cloud disk I/O timeout", virtual_machine::io_timeout),
    check("profiles", "kept-settings", "persistent settings", kept::kept),
    check("profiles", "unit", "systemd unit", installed::unit),
];

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::fs;
    use std::path::Path;

    use super::*;
    use crate::fake::Fake;
    use crate::finding::Verdict;

    #[test]
    fn nothing_is_wrong_with_a_good_server() {
        for found in examine(&Fake::server().host()) {
            assert_eq!(found.finding.verdict, Verdict::Pass, "{found:?}");
        }
    }

    #[test]
    fn a_host_without_files_is_unknown_and_says_how_to_see_more() {
        for found in examine(&Fake::new().host()) {
            let finding = found.finding;
            assert!(finding.verdict <= Verdict::Unknown, "{}: {finding:?}", found.id);
            assert!(!finding.found.is_empty() && !finding.reason.is_empty(), "{}", found.id);
        }
    }

    #[test]
    fn odd_files_are_no_reason_to_panic() {
        for odd in [
            "",
            "\u{0}",
            "-1",
            "99999999999999999999999",
            "0-18446744073709551615",
            "[",
            "] [",
            ":::",
            "a b c d",
        ] {
            let mut fake = Fake::server();
            let mut dirs = vec![fake.root().to_owned()];
            while let Some(dir) = dirs.pop() {
                for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
                    match entry.file_type().unwrap() {
                        kind if kind.is_dir() => dirs.push(entry.path()),
                        // Without these nothing would be looked at.
                        kind if kind.is_file() && !entry.path().ends_with("self/mountinfo") => {
                            fs::write(entry.path(), odd).unwrap();
                        }
                        _ => {}
                    }
                }
            }
            assert_eq!(examine(&fake.host()).len(), CHECKS.len());
            fake = fake.file("/proc/self/mountinfo", odd);
            assert_eq!(examine(&fake.host()).len(), CHECKS.len());
        }
    }

    #[test]
    fn each_check_has_a_name_of_its_own_and_a_place_in_the_guide() {
        let guide = Path::new(env!("CARGO_MANIFEST_DIR"));
        let index = fs::read_to_string(guide.join("README.md")).unwrap();
        let mut ids = HashSet::new();
        for Check { topic, id, .. } in CHECKS {
            assert!(ids.insert(id), "{id} is there twice");
            let page = fs::read_to_string(guide.join(topic).with_extension("md")).unwrap();
            assert!(page.contains(&format!("`{id}`")), "{topic}.md does not explain {id}");
            assert!(index.contains(&format!("`{id}`")), "{id} is not in the index");
            let heading = format!("(`{id}`)\n");
            let section = page.split("\n## ").find(|section| section.contains(&heading)).unwrap();
            for field in ["Impact", "Check", "Fix", "Persist", "Risk", "Measure", "Source"] {
                assert!(section.contains(&format!("\n- **{field}:** ")), "{topic}.md: {id} lacks `{field}`");
            }
        }
    }
}
