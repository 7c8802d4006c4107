//! A host made of files, for tests: good in every respect until a test changes something.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use tempfile::TempDir;
use thalweg_io::boot::Ring;
use thalweg_io::extents::Written;

use crate::check::CHECKS;
use crate::finding::{Finding, Verdict};
use crate::host::{Answers, Host, Log, Space, Traffic};

pub(crate) const STATUS: &str =
    "Name:\tthalweg\nCapEff:\t0000000000000000\nSeccomp:\t0\nCpus_allowed_list:\t0-3\n";
pub(crate) const NVME: &str = "/sys/devices/pci0000:00/0000:00:04.0/nvme/nvme0/nvme0n1";

pub(crate) struct Fake {
    dir: TempDir,
    process: Option<u32>,
    pub(crate) log: Log,
    pub(crate) answers: Answers,
}

impl Fake {
    /// A host without any file.
    pub(crate) fn new() -> Fake {
        let log = Log {
            data_dir: "/var/lib/thalweg".into(),
            shards: 1,
            cache_bytes: 128 << 20,
            wal_file_bytes: 32 << 20,
        };
        // In memory, where there is such a place: what is set is synced at each step.
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
        Fake { dir: dir.unwrap(), process: None, log, answers: Answers::default() }
    }

    pub(crate) fn data_dir(&mut self, dir: &str) {
        self.log.data_dir = dir.into();
    }

    pub(crate) fn shards(mut self, count: usize) -> Fake {
        self.log.shards = count;
        self
    }

    /// Looks at another process than doctor's own.
    pub(crate) fn for_process(mut self, id: u32) -> Fake {
        self.process = Some(id);
        self
    }

    /// Writes a file, as the kernel would show it.
    pub(crate) fn file(self, path: &str, text: &str) -> Fake {
        let place = self.host().place(path);
        fs::create_dir_all(place.parent().unwrap()).unwrap();
        fs::write(place, format!("{text}\n")).unwrap();
        self
    }

    pub(crate) fn files(self, files: &[(&str, &str)]) -> Fake {
        files.iter().fold(self, |fake, (path, text)| fake.file(path, text))
    }

    pub(crate) fn link(self, path: &str, to: &str) -> Fake {
        let place = self.host().place(path);
        fs::create_dir_all(place.parent().unwrap()).unwrap();
        symlink(to, place).unwrap();
        self
    }

    pub(crate) fn without(self, path: &str) -> Fake {
        let place = self.host().place(path);
        if place.is_dir() { fs::remove_dir_all(place) } else { fs::remove_file(place) }.unwrap();
        self
    }

    pub(crate) fn host(&self) -> Host {
        let host = Host::copied(self.dir.path(), self.log.clone(), self.answers.clone());
        match self.process {
            Some(id) => host.for_process(id),
            None => host,
        }
    }

    pub(crate) fn root(&self) -> &Path {
        self.dir.path()
    }

    /// What the check `id` finds here.
    #[track_caller]
    pub(crate) fn look(&self, id: &str) -> Finding {
        CHECKS.iter().find(|check| check.id == id).expect("there is such a check").look(&self.host())
    }

    /// Checks a verdict, and that something found says `word`.
    #[track_caller]
    pub(crate) fn expect(&self, id: &str, verdict: Verdict, word: &str) -> Finding {
        let finding = self.look(id);
        assert_eq!(finding.verdict, verdict, "{finding:?}");
        assert!(format!("{finding:?}").contains(word), "{word:?} is not in {finding:?}");
        finding
    }

    /// Four cores, one NVMe disk with a queue for each of them, XFS; nothing to complain of.
    pub(crate) fn server() -> Fake {
        let mut fake = Fake::new();
        fake.answers = Answers {
            ring: Some(Ok(Ring { deferred: true, summary: "single issuer, deferred completions".into() })),
            space: Some(Space { free: 500 << 30, total: 1000 << 30 }),
            written: Some(Written { len: 64 << 20, written: 64 << 20 }),
            synchronised: Some(true),
            traffic: Some(Traffic { read: 0, written: 1 << 20 }),
        };
        let mounts = "20 1 0:5 / /proc rw - proc proc rw\n\
                      21 1 0:6 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n\
                      28 1 259:1 / / rw,noatime - xfs /dev/nvme0n1p1 rw,attr2,inode64";
        let limits = "Limit                     Soft Limit           Hard Limit           Units\n\
                      Max open files            65536                65536                files\n\
                      Max locked memory         unlimited            unlimited            bytes";
        fake.processes(mounts, limits).cores().disk().kernel()
    }

    fn processes(self, mounts: &str, limits: &str) -> Fake {
        self.files(&[
            ("/proc/self/status", STATUS),
            ("/proc/self/uid_map", "         0          0 4294967295"),
            ("/proc/self/mountinfo", mounts),
            ("/proc/self/cgroup", "0::/system.slice/thalweg.service"),
            ("/proc/self/limits", limits),
            ("/proc/stat", "cpu  1000 0 500 90000 10 0 5 0 0 0"),
            ("/proc/swaps", "Filename Type Size Used Priority"),
            ("/proc/meminfo", "MemTotal:       16000000 kB\nMemAvailable:   12000000 kB"),
        ])
    }

    fn cores(mut self) -> Fake {
        for core in 0..4 {
            let cpu = format!("/sys/devices/system/cpu/cpu{core}");
            self = self
                .file(&format!("{cpu}/cpufreq/scaling_governor"), "performance")
                .file(&format!("{cpu}/topology/thread_siblings_list"), &core.to_string())
                .files(&[
                    (&format!("{cpu}/cpuidle/state1/name"), "C1"),
                    (&format!("{cpu}/cpuidle/state1/latency"), "2"),
                    (&format!("{cpu}/cpuidle/state1/disable"), "0"),
                    (&format!("{cpu}/cpuidle/state2/name"), "C6"),
                    (&format!("{cpu}/cpuidle/state2/latency"), "133"),
                    (&format!("{cpu}/cpuidle/state2/disable"), "1"),
                ]);
        }
        self.files(&[
            ("/sys/devices/system/cpu/isolated", ""),
            ("/sys/devices/system/node/node0/cpulist", "0-3"),
        ])
    }

    fn disk(mut self) -> Fake {
        let queue = [
            ("write_cache", "write back"),
            ("fua", "1"),
            ("rotational", "0"),
            ("scheduler", "[none] mq-deadline kyber"),
            ("wbt_lat_usec", "2000"),
            ("rq_affinity", "1"),
            ("logical_block_size", "512"),
            ("physical_block_size", "4096"),
            ("atomic_write_unit_max_bytes", "4096"),
            ("io_poll", "0"),
        ];
        for (name, value) in queue {
            self = self.file(&format!("{NVME}/queue/{name}"), value);
        }
        let device = "/sys/devices/pci0000:00/0000:00:04.0";
        for (number, name, core) in [(30, "nvme0q0", "2"), (31, "nvme0q1", "0"), (32, "nvme0q2", "1")] {
            self = self
                .file(&format!("{device}/msi_irqs/{number}"), "msix")
                .file(&format!("/sys/kernel/irq/{number}/actions"), name)
                .file(&format!("/proc/irq/{number}/effective_affinity_list"), core);
        }
        self.file(&format!("{NVME}/wwid"), "eui.0025385b01b0a4d3")
            .file(&format!("{NVME}/nvme0n1p1/partition"), "1")
            .file(&format!("{NVME}/dev"), "259:0")
            .file(&format!("{NVME}/mq/0/cpu_list"), "0, 1")
            .file(&format!("{NVME}/mq/1/cpu_list"), "2, 3")
            .file(&format!("{device}/numa_node"), "0")
            .link("/sys/dev/block/259:1", &format!("../..{}/nvme0n1p1", &NVME[4..]))
            .link("/sys/block/nvme0n1", &format!("..{}", &NVME[4..]))
    }

    fn kernel(self) -> Fake {
        self.files(&[
            ("/sys/kernel/mm/transparent_hugepage/enabled", "always [madvise] never"),
            ("/sys/kernel/mm/transparent_hugepage/defrag", "always defer defer+madvise [madvise] never"),
            ("/sys/devices/system/clocksource/clocksource0/current_clocksource", "tsc"),
            ("/sys/devices/system/clocksource/clocksource0/available_clocksource", "tsc hpet acpi_pm"),
            ("/sys/module/nvme/parameters/poll_queues", "0"),
            ("/proc/sys/kernel/io_uring_disabled", "0"),
            ("/proc/sys/kernel/numa_balancing", "0"),
            ("/proc/sys/vm/swappiness", "60"),
            ("/proc/sys/vm/zone_reclaim_mode", "0"),
            ("/proc/sys/vm/dirty_background_ratio", "1"),
            ("/proc/sys/vm/dirty_background_bytes", "0"),
        ])
    }
}
