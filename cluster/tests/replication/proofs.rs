//! Scripted runs in which a replica comes back with less than it had, or with corrupt or outdated records.

use thalweg::{FetchOptions, Offset, PartitionId, Record};
use thalweg_cluster::controller::Request;
use thalweg_cluster::image::{Assignment, NodeId, PartitionKey};
use thalweg_cluster::replication::Leadership;

use crate::host::{COMPACTED, Host, SEALED};
use crate::world::World;

/// A cluster with one partition.
struct Script {
    world: World,
    key: PartitionKey,
}

impl Script {
    fn new(topic: u128, replicas: &[NodeId], min_isr: usize) -> Script {
        let (mut world, replicas) = (World::without_topics(1), vec![replicas.to_vec()]);
        assert!(world.decide(Request::AddPartitions {
            topic,
            first: 0,
            replicas,
            replication_factor: 1,
            min_isr
        }));
        let mut script = Script { world, key: PartitionKey::new(topic, 0) };
        script.write(5);
        script.wait(50);
        script
    }

    fn host(&mut self, node: NodeId) -> &mut Host {
        &mut self.world.hosts[node as usize]
    }

    fn assignment(&self) -> &Assignment {
        &self.world.controller.image().partitions[&self.key]
    }

    fn leadership(&self) -> Option<Leadership> {
        self.world.hosts[self.assignment().leader? as usize].running.as_ref()?.replicator.leadership(self.key)
    }

    fn wait(&mut self, ticks: u64) {
        (0..ticks).for_each(|_| self.world.tick());
    }

    #[track_caller]
    fn until(&mut self, mut is_done: impl FnMut(&mut Script) -> bool) {
        let deadline = self.world.now + 5000;
        while !is_done(self) {
            assert!(self.world.now < deadline, "timed out with {:?}", self.assignment());
            self.world.tick();
        }
    }

    /// Returns at the last acknowledgement, before the followers know the high watermark.
    fn write(&mut self, batches: u64) {
        let acks = self.world.history.acks + batches;
        for _ in 0..batches {
            self.until(|it| it.world.append(it.assignment().leader.unwrap() as usize, it.key).is_some());
        }
        self.until(|it| it.world.history.acks == acks);
    }

    /// Writes until compaction has removed from the leader all that is committed now.
    fn overwrite_all(&mut self) {
        let (key, leader) = (self.key, self.assignment().leader.unwrap());
        let end = self.world.history.committed_end(key);
        self.until(|it| {
            it.write(5);
            it.host(leader).read(key, u64::MAX).unwrap().1.range(..end).next().is_none()
        });
    }

    fn fail(&mut self, node: NodeId) {
        self.host(node).stop(true);
        self.world.decide(Request::Fence(node));
    }

    fn start(&mut self, node: NodeId) {
        self.world.hosts[node as usize].start(&mut self.world.random);
    }

    /// It changes when the replica is copied again.
    fn replica_id(&mut self, node: NodeId) -> PartitionId {
        let key = self.key;
        self.host(node).replica(key).unwrap().0.partition().id()
    }

    fn has_all(&mut self, node: NodeId) -> bool {
        let key = self.key;
        self.host(node).replica(key).map_or(0, |(_, info)| info.log_end.0)
            >= self.world.history.committed_end(key)
    }

    fn can_read(&mut self, node: NodeId, offset: u64) -> bool {
        let (key, options) = (self.key, FetchOptions { bytes_max: 1, ..FetchOptions::default() });
        let Some((replica, _)) = self.host(node).replica(key) else { return false };
        let shard = &mut self.host(node).running.as_mut().unwrap().shard;
        shard.block_on(replica.fetch(Offset(offset), options)).is_ok_and(|it| !it.batches.is_empty())
    }

    /// Appends a record that [`Host::corrupt`] can find, and waits until it is sealed. Returns its offset.
    fn write_marked(&mut self, mark: &'static [u8]) -> u64 {
        let offset = self.leadership().unwrap().high_watermark().unwrap();
        drop(self.leadership().unwrap().append(Record::new(mark)));
        self.wait(300);
        offset.0
    }

    fn report_corrupt(&mut self, node: NodeId) {
        let key = self.key;
        self.host(node).running.as_mut().unwrap().replicator.report_corrupt(key);
    }
}

#[test]
fn a_restored_node_that_starts_first_erases_nothing() {
    let layouts: [(&[NodeId], usize); 4] = [(&[0, 1, 2], 2), (&[1, 0, 2], 2), (&[0, 1], 2), (&[0, 1], 1)];
    for (replicas, min_isr) in layouts {
        for (is_stopped_cleanly, age) in [(false, 0), (false, 100), (true, 0)] {
            let mut script = Script::new(1, replicas, min_isr);
            if is_stopped_cleanly {
                script.host(0).close();
            }
            script.host(0).take_snapshot();
            script.start(0);
            script.write(5);
            script.wait(age);
            script.world.hosts.iter_mut().for_each(|host| host.stop(true));
            script.host(0).restore();
            script.start(0);
            script.wait(10);
            [1, 2].into_iter().for_each(|node| script.fail(node));
            script.wait(20);
            assert!(script.leadership().is_none());
            script.world.recover();
        }
    }
}

#[test]
fn a_follower_keeps_its_committed_records_and_deposes_a_leader_that_lacks_them() {
    let mut script = Script::new(1, &[0, 1], 2);
    script.host(0).take_snapshot();
    // The controller does not learn that the snapshot is old.
    script.world.request_noise.loss = 1.0;
    script.write(5);
    script.wait(50);
    script.fail(1);
    script.host(0).restore();
    script.world.request_noise.loss = 0.0;
    script.start(0);
    script.until(|it| it.leadership().is_some());
    drop(script.leadership().unwrap().append("only on the restored node"));
    script.world.recover();
    assert_eq!(script.assignment().leader, Some(1));
}

#[test]
fn an_unclean_election_picks_the_longest_log_once_the_last_member_has_lost_records() {
    for is_wiped in [false, true] {
        let mut script = Script::new(1, &[0, 1, 2], 1);
        script.host(0).take_snapshot();
        for node in [1, 2] {
            script.write(5);
            script.fail(node);
        }
        script.wait(100);
        script.host(0).restore();
        if is_wiped {
            script.world.hosts[0] = Host::new(0, &mut script.world.random);
        }
        script.world.history.of(script.key).is_void = true;
        (0..3).for_each(|node| script.start(node));
        script.wait(100);
        assert_eq!((script.assignment().leader, &script.assignment().isr[..]), (None, &[][..]));
        assert!(script.world.decide(Request::ElectUnclean(script.key)));
        script.until(|it| it.leadership().is_some());
        script.world.history.of(script.key).is_void = false;
        script.world.recover();
    }
}

#[test]
fn a_power_cut_with_one_node_gone_for_good_needs_no_timeout() {
    for gone in 0..3 {
        let mut script = Script::new(1, &[0, 1, 2], 2);
        script.world.hosts.iter_mut().for_each(|host| host.stop(true));
        script.fail(gone);
        (0..3).filter(|node| *node != gone).for_each(|node| script.start(node));
        script.wait(20);
        assert!(script.leadership().is_some_and(|it| it.has_enough_replicas()));
        script.write(1);
    }
}

#[test]
fn the_high_watermark_survives_a_restart_without_the_follower() {
    for is_clean in [false, true] {
        let mut script = Script::new(1, &[0, 1], 2);
        script.write(5);
        let before = script.leadership().unwrap().high_watermark().unwrap();
        script.fail(1);
        if is_clean {
            script.host(0).close();
        } else {
            script.wait(20);
            script.host(0).stop(true);
        }
        script.start(0);
        script.wait(if is_clean { 10 } else { 200 });
        assert_eq!(script.leadership().unwrap().high_watermark(), Some(before));
    }
}

/// Nodes 0 and 1 are corrupt in different records, whose offsets are returned.
fn corrupt_two(replicas: &[NodeId]) -> (Script, [u64; 2]) {
    let (mut script, marks) = (Script::new(SEALED, replicas, 2), [b"first marked", b"other marked"]);
    let offsets = marks.map(|mark| script.write_marked(mark));
    for (node, mark) in (0..).zip(marks) {
        script.host(node).close();
        script.host(node).corrupt(mark);
        script.start(node);
    }
    script.wait(50);
    assert!(!script.can_read(0, offsets[0]) && !script.can_read(1, offsets[1]));
    (script, offsets)
}

#[test]
fn two_replicas_that_are_corrupt_in_different_places_both_stay() {
    let (mut script, [first, second]) = corrupt_two(&[0, 1]);
    for node in [0, 1, 0] {
        script.report_corrupt(node);
        script.wait(100);
        assert_eq!((script.assignment().leader, script.assignment().isr.len()), (Some(1 - node), 2));
        assert!(script.can_read(0, second) && script.can_read(1, first));
    }
}

#[test]
fn a_third_replica_repairs_both_even_if_the_power_fails_meanwhile() {
    for ticks in (0..24).step_by(2) {
        let (mut script, offsets) = corrupt_two(&[0, 1, 2]);
        script.report_corrupt(0);
        script.wait(ticks);
        script.world.hosts.iter_mut().for_each(|host| host.stop(true));
        (0..3).for_each(|node| script.start(node));
        for (node, offset) in (0..).zip(offsets) {
            script.wait(100);
            if !script.can_read(node, offset) {
                script.report_corrupt(node);
            }
        }
        script.world.recover();
        assert!(
            (0..3).all(|node| script.has_all(node) && offsets.iter().all(|at| script.can_read(node, *at)))
        );
    }
}

/// Returns the offset of the record that is corrupt on `node`.
fn corrupt_one(script: &mut Script, node: NodeId) -> u64 {
    let offset = script.write_marked(b"marked");
    script.host(node).close();
    script.host(node).corrupt(b"marked");
    script.start(node);
    script.wait(50);
    assert!(!script.can_read(node, offset));
    offset
}

#[test]
fn a_corrupt_replica_is_repaired_before_a_reassignment_deletes_the_others() {
    for (node, target) in [(0, &[0][..]), (1, &[1]), (1, &[1, 0])] {
        let mut script = Script::new(SEALED, &[0, 1, 2], 2);
        let offset = corrupt_one(&mut script, node);
        assert!(script.world.decide(Request::Reassign(script.key, target.to_vec())));
        script.until(|it| it.assignment().replicas == target);
        assert!(script.can_read(node, offset));
    }
}

#[test]
fn a_cancelled_reassignment_keeps_an_added_replica_until_an_original_one_is_verified() {
    let mut script = Script::new(SEALED, &[0], 1);
    script.fail(2);
    assert!(script.world.decide(Request::Reassign(script.key, vec![1, 2])));
    script.until(|it| it.assignment().isr == [0, 1]);
    let offset = corrupt_one(&mut script, 0);
    assert!(script.world.decide(Request::CancelReassignment(script.key)));
    script.until(|it| it.assignment().replicas == [0]);
    assert!(script.can_read(0, offset));
}

#[test]
fn a_reassignment_deletes_nothing_while_every_replica_is_corrupt() {
    let (mut script, [first, second]) = corrupt_two(&[0, 1]);
    assert!(script.world.decide(Request::Reassign(script.key, vec![0])));
    script.wait(100);
    let version = script.assignment().version;
    script.wait(100);
    assert_eq!(script.assignment().version, version, "the repair is retried without a backoff");
    script.wait(500);
    assert!(script.can_read(0, second) && script.can_read(1, first));

    let key = script.key;
    drop(script.host(0).replica(key).unwrap().0.partition().trim(Offset(second)));
    script.until(|it| it.assignment().replicas == [0]);
}

/// A key is deleted, and its tombstone removed, while node 2 is not a replica or before it is restored.
pub(crate) fn miss_a_tombstone(is_restored: bool) {
    let mut script = Script::new(COMPACTED, &[0, 1, 2], 2);
    let key = script.key;
    let has_key = |script: &mut Script, node| script.host(node).keys(key).contains(&b"gone"[..]);
    drop(script.leadership().unwrap().append(Record::new("its value").with_key("gone")));
    script.until(|it| has_key(it, 2));
    script.host(2).take_snapshot();
    if !is_restored {
        script.host(2).close();
        script.world.decide(Request::Reassign(key, vec![0, 1]));
        script.wait(10);
    }
    drop(script.leadership().unwrap().append(Record::tombstone("gone")));
    script.until(|it| {
        it.write(5);
        !has_key(it, 0)
    });
    // The leader's cache still has what compaction has removed.
    script.host(0).close();
    script.start(0);
    if is_restored {
        script.host(2).restore();
    }
    script.world.decide(Request::Reassign(key, vec![0, 1, 2]));
    script.start(2);
    script.until(|it| it.has_all(2) && it.assignment().isr.len() == 3);
    script.wait(10);
    assert!(!has_key(&mut script, 2), "the deleted key is back");
    script.world.recover();
}

#[test]
fn a_replica_that_has_missed_a_tombstone_is_copied_again() {
    [false, true].into_iter().for_each(miss_a_tombstone);
}

#[test]
fn a_crashed_replica_is_copied_again_only_if_it_ends_before_the_tombstones_that_were_kept() {
    for (node, is_restored) in [(0, false), (2, false), (2, true)] {
        let mut script = Script::new(COMPACTED, &[0, 1, 2], 2);
        let (key, before) = (script.key, script.replica_id(node));
        script.host(node).take_snapshot();
        script.write(5);
        script.fail(node);
        let leader = script.assignment().leader.unwrap();
        script.host(leader).keep_tombstones(key);
        script.write(5);
        script.overwrite_all();
        if is_restored {
            script.host(node).restore();
        }
        script.world.recover();
        assert_eq!(script.replica_id(node) != before, is_restored, "node {node}");
    }
}

/// Node 1 copies a long gap and then leads. The log of node 2, which was shut down, ends inside that gap.
pub(crate) fn return_inside_a_gap() {
    let mut script = Script::new(COMPACTED, &[0, 1, 2], 1);
    let (key, before) = (script.key, script.replica_id(2));
    // Compaction would remove the batch that stands for the gap.
    script.host(1).stop_compaction(key);
    for node in [1, 2] {
        script.host(node).close();
        script.fail(node);
        script.write(5);
    }
    script.overwrite_all();
    script.start(1);
    script.until(|it| it.assignment().isr.contains(&1));
    script.fail(0);
    script.world.recover();
    assert_eq!(script.replica_id(2), before);
}

#[test]
fn a_replica_that_was_shut_down_continues_behind_compacted_records() {
    return_inside_a_gap();
}

#[test]
fn a_compacted_replica_is_copied_again_after_an_unclean_election() {
    let mut script = Script::new(COMPACTED, &[0, 1, 2], 1);
    let before = script.replica_id(2);
    [2, 1, 0].into_iter().for_each(|node| script.fail(node));
    script.start(1);
    script.until(|it| it.world.decide(Request::ElectUnclean(it.key)));
    script.world.recover();
    assert_ne!(script.replica_id(2), before);
}

#[test]
fn an_in_sync_follower_is_not_reset_when_its_leader_has_trimmed_everything() {
    let mut script = Script::new(1, &[0, 1], 2);
    let (key, leader) = (script.key, script.leadership().unwrap());
    drop(leader.partition().trim(leader.high_watermark().unwrap()));
    script.wait(10);
    script.host(0).close();
    script.start(0);
    script.write(1);
    assert_eq!(script.host(1).replica(key).unwrap().1.log_start, Offset(0));
}

#[test]
fn a_restored_node_waits_for_a_replica_that_was_fenced_before_it_registered() {
    let mut script = Script::new(1, &[0, 1], 1);
    script.host(0).take_snapshot();
    script.world.request_noise.loss = 1.0;
    script.write(1);
    script.host(0).restore();
    script.fail(1);
    script.world.request_noise.loss = 0.0;
    script.start(0);
    script.wait(20);
    assert!(script.leadership().is_none());
    script.world.recover();
}

#[test]
fn a_replica_that_was_deleted_by_hand_does_not_lead() {
    let mut script = Script::new(1, &[0], 1);
    let name = script.key.to_string();
    let shard = &mut script.host(0).running.as_mut().unwrap().shard;
    shard.block_on(shard.log().start_delete(&name).unwrap()).unwrap();
    script.world.history.of(script.key).is_void = true;
    script.host(0).close();
    script.start(0);
    script.until(|it| it.world.decide(Request::ElectUnclean(it.key)));
    script.world.recover();
}
