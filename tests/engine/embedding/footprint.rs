//! A small log takes little memory and, while idle, one thread, and opens without reading its unused space.

use thalweg::config::CommitSetting;
use thalweg::internal::with_full_wal;
use thalweg::{Config, Engine, PartitionConfig, ReadFrom};
use thalweg_io::isolation::ran_in_child;
use thalweg_tests::{Directory, Host, HostExt, Sim, block_on};

const MIB: u64 = 1 << 20;

fn status(name: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    line.split_whitespace().next().unwrap().parse().unwrap()
}

fn resident_bytes() -> u64 {
    status("RssAnon:") << 10
}

/// The number of threads once the I/O workers have ended, as they do when their logs are idle.
fn settled_threads() -> u64 {
    let is_worker = |thread: std::io::Result<std::fs::DirEntry>| {
        let name = std::fs::read_to_string(thread.unwrap().path().join("comm")).unwrap_or_default();
        ["thalweg-commit", "thalweg-read", "thalweg-io"].contains(&name.trim())
    };
    for _ in 0..1200 {
        if !std::fs::read_dir("/proc/self/task").unwrap().any(is_worker) {
            break;
        }
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
    status("Threads:")
}

fn open_with_records(config: Config, count: usize) -> Engine {
    let engine = Engine::open(config).unwrap();
    let events = engine.create("events", PartitionConfig::default()).unwrap();
    (0..count).for_each(|_| _ = events.append(vec![7; 100]).wait().unwrap());
    engine
}

#[test]
fn the_cache_grows_with_the_log_unless_it_is_prefaulted() {
    if ran_in_child() {
        return;
    }
    let (directory, before) = (Directory::new(), resident_bytes());
    let mut config = Config::new(directory.path());
    config.commit.strategy = CommitSetting::Dsync;
    let engine = open_with_records(config.clone(), 100);
    let grown = resident_bytes() - before;
    assert!(grown <= 16 * MIB, "{grown} B for 100 records");
    assert!(engine.prefault_cache().into_iter().all(|ticket| ticket.wait().is_some()));
    assert!(resident_bytes() >= thalweg::internal::memory::resolved(&config).cache.bytes);
    let events = engine.partition("events").unwrap();
    assert_eq!(events.read(ReadFrom::Earliest).to_end().records().flatten().count(), 100);
}

#[test]
fn a_small_log_takes_a_mebibyte_and_a_thread() {
    const LOGS: u64 = 30;
    if ran_in_child() {
        return;
    }
    let directory = Directory::new();
    let open = |tenant: u64| open_with_records(Config::small(directory.path().join(tenant.to_string())), 1);
    // The first pays for what all of them share.
    let _first = open(LOGS);
    let (memory, threads) = (resident_bytes(), settled_threads());
    let _logs = Vec::from_iter((0..LOGS).map(open));
    assert!(resident_bytes() - memory <= LOGS * MIB, "{} B", resident_bytes() - memory);
    assert!(settled_threads() <= threads + LOGS);
}

#[test]
fn only_a_clean_close_spares_the_next_open_the_unused_parts_of_the_wal() {
    block_on(async {
        let mut config = Config::small("data");
        config.wal.file_bytes = 4 * MIB;
        let mut host = Sim::new(with_full_wal(config), 1);
        host.open().await;
        host.create("events").await;
        // The last life writes nothing, and its crash must still lead to a whole scan.
        for (life, is_clean) in [true, true, false, true, false].into_iter().enumerate() {
            let events = host.partition("events");
            for _ in (0..25).filter(|_| life < 4) {
                host.append(&events, "record").await;
            }
            host.end_and_open(is_clean).await;
            let read = host.reports()[0].wal_bytes;
            assert!(if is_clean { read <= 2 * MIB } else { read == 4 * MIB }, "life {life} read {read} B");
        }
        let events = host.partition("events");
        assert_eq!(host.read(&events, ReadFrom::Earliest).await.len(), 100);
    });
}
