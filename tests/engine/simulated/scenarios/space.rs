//! Out of space.

use thalweg::detail::ShardId;
use thalweg::internal::replacing;
use thalweg::internal::wal::group::GroupHeader;
use thalweg::{Ack, AppendError, Config, Offset, Partition, PartitionConfig};
use thalweg_io::BLOCK;
use thalweg_io::sim::{Effect, FaultRule, OpKind};
use thalweg_tests::files::{logs, newest};
use thalweg_tests::{Host, HostExt, Sim, block_on};

use crate::simulated::scenarios::{EIO, append_until_refused, check, fill, keeps_working, on_disks, value};

pub(super) const FULL: AppendError = AppendError::OutOfSpace { shard: ShardId(0), backlog: None };

/// Leaves room for `more` bytes beside what is on the disk, which was as large as can be.
pub(super) fn leave_room(host: &Sim, more: u64) {
    let used = (1 << 40) - host.disk.free_bytes();
    host.disk.set_capacity(used + more);
}

/// Opens a log on a disk with room for `more` bytes beside it, and fills it.
async fn filled(host: &mut Sim, more: u64) -> u64 {
    host.open().await;
    let p = host.create("p").await;
    leave_room(host, more);
    let (end, error) = append_until_refused(host, &p, 0).await;
    assert_eq!(error, FULL);
    end
}

pub(super) async fn goes_on(host: &mut Sim, end: u64) {
    let p = host.partition("p");
    append_when_there_is_room(host, &p, end).await;
}

async fn append_when_there_is_room(host: &mut Sim, p: &Partition, end: u64) {
    for _ in 0..1000 {
        match host.try_append(p, value(end)).await {
            Ok(at) => return assert_eq!(at.base_offset.0, end),
            Err(error) => assert_eq!(error, FULL),
        }
        host.pause(10).await;
    }
    panic!("appends do not go on");
}

#[test]
fn a_full_disk_refuses_appends_and_serves_reads_until_there_is_room() {
    on_disks(async |mut host| {
        for more in [0, 100 << 10, 1 << 20, 3 << 20] {
            let mut host_here = Sim::new(host.config().clone(), more);
            let end = filled(&mut host_here, more).await;
            check(&mut host_here, 0, end).await;
            host_here.pause(2000).await;
            let p = host_here.partition("p");
            assert_eq!(host_here.try_append(&p, "still full").await, Err(FULL));
            check(&mut host_here, 0, end).await;
            host_here.disk.set_capacity(1 << 40);
            goes_on(&mut host_here, end).await;
            check(&mut host_here, 0, end + 1).await;
            host_here.reopen().await;
            check(&mut host_here, 0, end + 1).await;
        }
    });
}

/// Large commits ask for a second spare file, which an idle log no longer wants.
#[test]
fn a_shortage_ends_although_the_file_that_did_not_fit_is_no_longer_wanted() {
    let mut host = Sim::new(thalweg_tests::small().with_shards(2), 1);
    block_on(async {
        host.open().await;
        let both = [host.create("a").await, host.create("b").await];
        host.pause(2000).await;
        leave_room(&host, 0);
        for _ in 0..12 {
            host.append(&both[0], vec![b'v'; 31_000]).await;
        }
        host.pause(2000).await;
        assert!(host.stats().await.background_errors > 0);
        host.disk.set_capacity(1 << 40);
        host.pause(2000).await;
        for _ in 0..3 {
            let parts = both.iter().map(|partition| (partition.clone(), "stored".into())).collect();
            let ticket = host.log().append_atomic(parts);
            host.drive(ticket).await.unwrap();
        }
    });
}

#[test]
fn flush_confirms_only_what_a_filling_disk_has_stored() {
    on_disks(async |mut host| {
        host.config().shards = Some(2);
        for is_atomic in [false, true] {
            let mut host = Sim::new(host.config().clone(), 1);
            host.open().await;
            let (p, other) = (host.create("p").await, host.create("other").await);
            leave_room(&host, 1 << 20);
            let (mut sent, mut confirmed) = (0, 0);
            loop {
                for _ in 0..8 {
                    let value = value(sent);
                    if is_atomic {
                        let both = vec![(p.clone(), value.into()), (other.clone(), "small".into())];
                        drop(host.log().append_atomic(both));
                    } else {
                        drop(p.prepare(value).ack(Ack::Accepted).submit());
                    }
                    sent += 1;
                }
                let Ok(end) = host.drive(p.flush()).await else { break };
                assert_eq!(end.0, sent);
                confirmed = sent;
            }
            assert!(confirmed > 0);
            // Reads go on.
            assert_eq!(host.drive(p.last(1)).await.unwrap().len(), 1);
            host.crash().await;
            host.open().await;
            assert!(host.describe(&host.partition("p")).await.flushed.0 >= confirmed);
        }
    });
}

/// Each close and open uses up reserved space of the manifest, until none is left.
#[test]
fn a_crash_on_a_full_disk_is_never_taken_for_a_clean_close() {
    block_on(async {
        let mut config = Config::small("data");
        config.wal.file_bytes = 1 << 20;
        for clean_closes in 0..20 {
            let mut host = Sim::new(config.clone(), 1);
            host.open().await;
            host.create("p").await;
            let file_bytes = host.disk.contents(&logs(&host.disk)[0]).unwrap().len() as u64;
            leave_room(&host, 0);
            for _ in 0..clean_closes {
                host.end_and_open(true).await;
            }
            host.end_and_open(false).await;
            assert_eq!(host.reports()[0].wal_bytes, file_bytes, "after {clean_closes} clean closes");
        }
    });
}

#[test]
fn a_closed_log_opens_on_a_full_disk_with_many_settings_to_replay() {
    block_on(async {
        let mut config = Config::small("data");
        config.wal.file_bytes = 4 << 20;
        let mut host = Sim::new(config, 1);
        host.open().await;
        let partition = host.create("p").await;
        for _ in 0..40 {
            let settings = (0..100).map(|n| PartitionConfig::default().with_compact(n % 2 == 0));
            for ticket in Vec::from_iter(settings.map(|it| partition.configure(replacing(it)))) {
                host.drive(ticket).await.unwrap();
            }
        }
        host.close().await;
        leave_room(&host, 0);
        host.open().await;
        assert_eq!(host.partition("p").id(), partition.id());
    });
}

#[test]
fn a_log_on_a_full_disk_opens_and_is_read() {
    on_disks(async |mut host| {
        let end = filled(&mut host, 1 << 20).await;
        for clean in [true, false] {
            if clean {
                host.close().await
            } else {
                host.crash().await
            }
            for more in [0, 4 << 10, 16 << 10, 64 << 10, 200 << 10] {
                host.disk.set_capacity(1 << 40);
                leave_room(&host, more);
                host.open().await;
                check(&mut host, 0, end).await;
                host.crash().await;
            }
            host.open().await;
        }
        host.disk.set_capacity(1 << 40);
        goes_on(&mut host, end).await;
        keeps_working(&mut host);
    });
}

/// Groups that were on their way together prove nothing about each other, and there is no room for one that
/// would.
#[test]
fn what_was_found_on_a_full_disk_is_not_taken_for_a_torn_write_later() {
    on_disks(async |mut host| {
        host.config().group.in_flight_max = 4;
        host.open().await;
        let p = host.create("p").await;
        leave_room(&host, 0);
        while append_at_once(&mut host, &p, 400).await {}
        host.crash().await;

        let (path, groups) = newest(&host.disk).expect("a WAL file");
        let bytes = host.disk.contents(&path).expect("it is there");
        let header = |at: u64| GroupHeader::read(&bytes[at as usize..]).expect("a group");
        let together = groups.windows(3).rfind(|three| header(three[2]).durable < header(three[0]).number);
        let &[kept, torn, last] = together.expect("groups on their way together") else { unreachable!() };
        // The power went off just then.
        let end = last + u64::from(header(last).len).next_multiple_of(BLOCK as u64);
        host.disk.patch(&path, end, &vec![0; bytes.len() - end as usize]);
        host.disk.patch(&path, torn, &[0; BLOCK]);
        host.open().await;
        host.crash().await;

        host.disk.patch(&path, kept, &[0; BLOCK]);
        assert!(host.try_open().await.is_err(), "records that could be read are gone, and nobody says so");
    });
}

/// Appends records of their own, and returns whether there was room for all.
async fn append_at_once(host: &mut Sim, p: &Partition, count: u64) -> bool {
    let tickets: Vec<_> = (0..count).map(|at| p.append(value(at))).collect();
    let mut all = true;
    for ticket in tickets {
        all &= host.drive(ticket).await.is_ok();
    }
    all
}

#[test]
fn trimming_and_deleting_make_room_on_a_full_disk() {
    on_disks(async |mut host| {
        host.config().segment.promote_partitions_max = 0;
        let end = filled(&mut host, 4 << 20).await;
        let p = host.partition("p");
        let half = Offset(end / 2);
        host.drive(p.trim(half)).await.unwrap();
        goes_on(&mut host, end).await;
        check(&mut host, half.0, end + 1).await;
        let (end, error) = append_until_refused(&mut host, &p, end + 1).await;
        assert_eq!(error, FULL);
        check(&mut host, half.0, end).await;
        host.delete("p").await.unwrap();
        let mut made = host.create_with("q", PartitionConfig::default()).await;
        for _ in 0..1000 {
            if made.is_ok() {
                break;
            }
            host.pause(10).await;
            made = host.create_with("q", PartitionConfig::default()).await;
        }
        let q = made.unwrap();
        for offset in 0..100 {
            append_when_there_is_room(&mut host, &q, offset).await;
        }
        host.reopen().await;
        assert_eq!(host.log().partitions().len(), 1);
    });
}

#[test]
fn every_partition_of_many_can_be_trimmed_on_a_full_disk() {
    on_disks(async |mut host| {
        host.config().segment.promote_partitions_max = 0;
        host.open().await;
        let used = (1 << 40) - host.disk.free_bytes();
        host.disk.set_capacity(used + (4 << 20));
        let mut many = Vec::new();
        for n in 0..50 {
            many.push(host.create(&format!("p{n}")).await);
        }
        let mut ends = vec![0; many.len()];
        for n in (0..many.len()).cycle() {
            match host.try_append(&many[n], value(ends[n])).await {
                Ok(_) => ends[n] += 1,
                Err(FULL) => break,
                Err(error) => panic!("{error}"),
            }
        }
        for (p, end) in many.iter().zip(&ends) {
            host.drive(p.trim(Offset(*end))).await.unwrap();
        }
        append_when_there_is_room(&mut host, &many[0], ends[0]).await;
    });
}

#[test]
fn an_append_over_shards_does_not_begin_where_one_has_no_room() {
    on_disks(async |mut host| {
        host.config().shards = Some(2);
        host.open().await;
        let (full, other) = (host.create("full").await, host.create("other").await);
        host.append(&other, "there").await;
        leave_room(&host, 0);
        let (end, error) = append_until_refused(&mut host, &full, 0).await;
        let both = || vec![(other.clone(), "both".into()), (full.clone(), "both".into())];
        assert_eq!(host.drive(host.log().append_atomic(both())).await, Err(error));
        // Nothing is held up behind it.
        host.append(&other, "alone").await;
        host.drive(other.trim(Offset(1))).await.unwrap();
        host.disk.set_capacity(1 << 40);
        for _ in 0..1000 {
            if let Ok(places) = host.drive(host.log().append_atomic(both())).await {
                return assert_eq!(places[1].base_offset, Offset(end));
            }
            host.pause(10).await;
        }
        panic!("appends over shards do not go on");
    });
}

#[test]
fn appends_over_shards_that_fill_a_disk_hold_nothing_up() {
    on_disks(async |mut host| {
        host.config().shards = Some(2);
        host.open().await;
        let (first, second) = (host.create("first").await, host.create("second").await);
        let used = (1 << 40) - host.disk.free_bytes();
        host.disk.set_capacity(used + (1 << 20));
        let both = || vec![(first.clone(), value(0).into()), (second.clone(), value(0).into())];
        let mut tickets = std::collections::VecDeque::new();
        loop {
            tickets.push_back(host.log().append_atomic(both()));
            if tickets.len() < 8 {
                continue;
            }
            let Some(oldest) = tickets.pop_front() else { continue };
            if let Err(error) = host.drive(oldest).await {
                assert!(matches!(error, AppendError::OutOfSpace { .. }), "{error}");
                break;
            }
        }
        for ticket in tickets {
            let _ = host.drive(ticket).await;
        }
        for p in [&first, &second] {
            host.drive(p.trim(Offset(1))).await.unwrap();
        }
    });
}

#[test]
fn trimming_to_the_same_offset_again_and_again_uses_up_nothing() {
    on_disks(async |mut host| {
        host.config().segment.promote_partitions_max = 0;
        let end = filled(&mut host, 4 << 20).await;
        let p = host.partition("p");
        host.drive(p.trim(Offset(1))).await.unwrap();
        for _ in 0..1000 {
            host.drive(p.trim(Offset(1))).await.unwrap();
        }
        host.drive(p.trim(Offset(end))).await.unwrap();
        goes_on(&mut host, end).await;
    });
}

#[test]
fn space_that_comes_and_goes_loses_nothing() {
    on_disks(async |mut host| {
        host.open().await;
        let p = host.create("p").await;
        let mut end = fill(&mut host, &p, 0, 10).await;
        for round in 0..10 {
            let free = host.disk.free_bytes();
            let used = (1u64 << 40).saturating_sub(free);
            host.disk.set_capacity(used + (round % 4) * (300 << 10));
            let (stopped, error) = append_until_refused(&mut host, &p, end).await;
            assert_eq!(error, FULL);
            host.disk.set_capacity(1 << 40);
            goes_on(&mut host, stopped).await;
            end = stopped + 1;
        }
        check(&mut host, 0, end).await;
        host.crash().await;
        host.open().await;
        check(&mut host, 0, end).await;
        keeps_working(&mut host);
    });
}

#[test]
fn a_trim_behind_a_refused_append_makes_room() {
    on_disks(async |mut host| {
        host.config().segment.promote_partitions_max = 0;
        let end = filled(&mut host, 4 << 20).await;
        let p = host.partition("p");
        let append = p.append(value(end));
        let trim = p.trim(Offset(end / 2));
        assert_eq!(host.drive(append).await, Err(FULL));
        host.drive(trim).await.unwrap();
        goes_on(&mut host, end).await;
        check(&mut host, end / 2, end + 1).await;
    });
}

/// On a full disk the log goes on in the manifest that is there, whose last edit may be in the page cache
/// alone: behind it nothing may be stored before it is.
#[test]
fn an_edit_whose_sync_failed_is_stored_before_another_follows_it() {
    on_disks(async |mut host| {
        host.open().await;
        host.create("p").await;
        host.disk.fail_next(OpKind::Sync, "MANIFEST", EIO);
        let p = host.partition("p");
        let (end, _) = append_until_refused(&mut host, &p, 0).await;
        host.disk.kill();
        drop(host.take());
        leave_room(&host, 0);
        host.open().await;
        // Sealing leaves an edit in the manifest.
        host.until("sealed", |stats| stats.files_sealed + stats.background_errors > 0).await;
        let p = host.partition("p");
        host.drive(p.trim(Offset(end / 2))).await.unwrap();
        host.disk.set_capacity(1 << 40);
        host.until("sealed", |stats| stats.files_sealed > 0).await;
        host.crash().await;
        host.open().await;
        let found = host.describe(&host.partition("p")).await;
        assert!(found.log_end.0 >= end, "{found:?}, {end} were acknowledged");
        check(&mut host, end / 2, found.log_end.0).await;
        keeps_working(&mut host);
    });
}

/// A write that fails may leave anything in its place: what is known to be stored is not written again.
#[test]
fn opening_on_a_full_disk_writes_nothing_over_a_manifest_that_is_durable() {
    on_disks(async |mut host| {
        host.open().await;
        let p = host.create("p").await;
        let end = fill(&mut host, &p, 0, 400).await;
        host.until("sealed", |stats| stats.segments >= 2).await;
        host.settled().await;
        let end = fill(&mut host, &p, end, 1).await;
        host.crash().await;
        leave_room(&host, 0);
        let files = host.disk.files().into_iter().map(|(path, _)| path.to_string_lossy().into_owned());
        let manifest = files.filter(|name| name.contains("MANIFEST")).max().expect("a manifest");
        host.disk.plan(FaultRule::new(OpKind::Write, Effect::Error(EIO)).on(manifest).always());
        host.open().await;
        check(&mut host, 0, end).await;
        keeps_working(&mut host);
    });
}

/// A manifest that has its name in memory alone gets another one before anything relies on it.
#[test]
fn a_manifest_whose_name_was_not_stored_is_not_gone_on_with() {
    on_disks(async |mut host| {
        host.open().await;
        let p = host.create("p").await;
        let end = fill(&mut host, &p, 0, 400).await;
        host.until("sealed", |stats| stats.segments >= 2).await;
        host.crash().await;
        // Opening writes a fresh one.
        host.disk.fail_next(OpKind::SyncDir, "shard-0", EIO);
        assert!(host.try_open().await.is_err());
        leave_room(&host, 0);
        host.open().await;
        host.disk.set_capacity(1 << 40);
        let p = host.partition("p");
        host.drive(p.trim(Offset(end - 1))).await.unwrap();
        host.until("removed", |stats| stats.segments_removed > 0).await;
        host.crash().await;
        host.open().await;
        check(&mut host, end - 1, end).await;
        keeps_working(&mut host);
    });
}
