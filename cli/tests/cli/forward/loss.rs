//! A topic that no longer has what was forwarded.

use std::sync::atomic::{AtomicBool, Ordering};

use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::{ApiKey, GroupId, OffsetCommitRequest, OffsetFetchRequest, TopicName};
use serde_json::Value;

use super::link::proxy;
use super::{Rig, ended};
use crate::home::{Home, Ran, signal};
use crate::served::Served;
use crate::topic_records::{feed, numbers};
use crate::wire;

impl Rig {
    /// The offset and the position that the forwarder has committed for a topic.
    fn commit_of(&self, topic: &str) -> (i64, Value) {
        self.commit_and_epoch_of(topic).0
    }

    fn commit_and_epoch_of(&self, topic: &str) -> ((i64, Value), i32) {
        let group = OffsetFetchRequestGroup::default()
            .with_group_id(GroupId(format!("thalweg-forward-{topic}-0").into()))
            .with_topics(None);
        let response = wire::call(&self.broker, &OffsetFetchRequest::default().with_groups(vec![group]));
        let found = &response.groups[0].topics[0].partitions[0];
        let position = serde_json::from_str(found.metadata.as_ref().unwrap()).unwrap();
        ((found.committed_offset, position), found.committed_leader_epoch)
    }

    fn set_commit(&self, commit: (i64, Value)) {
        self.set_commit_in_epoch(commit, -1);
    }

    fn set_commit_in_epoch(&self, (offset, position): (i64, Value), leader_epoch: i32) {
        let partition = OffsetCommitRequestPartition::default()
            .with_committed_offset(offset)
            .with_committed_leader_epoch(leader_epoch)
            .with_committed_metadata(Some(position.to_string().into()));
        let topic = OffsetCommitRequestTopic::default().with_name(TopicName("events".into()));
        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId("thalweg-forward-events-0".into()))
            .with_generation_id_or_member_epoch(-1)
            .with_topics(vec![topic.with_partitions(vec![partition])]);
        assert_eq!(wire::call(&self.broker, &request).topics[0].partitions[0].error_code, 0);
    }

    /// Forwards the log, and then loses the transactions of two more runs, with 3 records each. Those go to a
    /// twin of the topic, whose commit this returns.
    fn lose_two_runs(&self, flags: &str) -> (i64, Value) {
        self.broker.run("topic create twin").quiet();
        self.forward(&format!("events events=twin --once{flags}")).succeeds();
        for range in [3..6, 6..9] {
            self.append(range);
            self.forward(&format!("events=twin --once{flags}")).succeeds();
        }
        self.commit_of("twin")
    }

    /// Runs the command in the hint of an error.
    #[track_caller]
    fn follow_hint(&self, failed: &Ran) {
        let command = failed.stderr.split("`thalweg ").nth(1).and_then(|rest| rest.split('`').next());
        let script = format!("exec \"$0\" {}", command.expect(&failed.stderr));
        self.log.run_within(&script, "").succeeds();
    }
}

/// The commit as release 0.1.3 stores it.
fn released((offset, mut position): (i64, Value)) -> (i64, Value) {
    position.as_object_mut().unwrap().remove("batch").unwrap();
    (offset, position)
}

#[test]
fn lost_records_are_named_and_the_printed_command_sends_them_again() {
    for (is_released, is_refilled) in [(false, false), (false, true), (true, false), (true, true)] {
        let rig = Rig::new("");
        let commit = rig.lose_two_runs("");
        rig.set_commit(if is_released { released(commit) } else { commit });
        let others = numbers(100..if is_refilled { 120 } else { 100 });
        feed(&rig.broker, "topic produce events", &others).quiet();
        rig.forward("events --status").fails(1, &["has lost records", "--once --resend`"]);
        let failed = rig.forward("--once -- events");
        failed.fails(1, &["has lost the offsets 3..9 of the log"]);
        rig.follow_hint(&failed);
        // Without a loss, the flag does nothing.
        rig.follow_hint(&failed);
        assert_eq!(rig.topic(), numbers(0..3) + &others + &numbers(3..9));
    }
}

/// A restored broker has the same topic in a later leader epoch. The original stands for a former leader,
/// which has the old end, but passes on the present position.
#[test]
fn a_former_leader_is_no_proof_of_a_loss() {
    let mut rig = Rig::with_broker(Served::new("backup_dir = \"backups\""), "");
    rig.forward("events --once").succeeds();
    rig.broker.run("backup b").succeeds();
    let home = Home::new();
    home.write("config.toml", rig.broker.home.read("config.toml"));
    home.run(&format!("restore {}", rig.broker.home.path("backups/b").display())).succeeds();
    let original = std::mem::replace(&mut rig.broker, Served::in_home(home));
    let former = Rig { log: Home::new(), broker: original };
    rig.append(3..6);
    rig.forward("events --once").succeeds();
    let (commit, epoch) = rig.commit_and_epoch_of("events");
    assert_eq!(epoch, 1);
    former.set_commit_in_epoch(commit, epoch);

    rig.append(6..9);
    for flags in ["--status", "--once --resend"] {
        let brokers = format!("{},{}", former.broker.address, rig.broker.address);
        let ran = rig.log.run(&format!("log forward events --broker {brokers} {flags}"));
        assert!(ran.succeeds().contains("LAG") && !ran.stderr.contains("lost"), "{ran:?}");
    }
    assert_eq!((rig.topic(), former.topic()), (numbers(0..9), numbers(0..3)));
}

/// A service manager keeps restarting the forwarder that has stopped, and each start fences the other.
#[test]
fn a_resend_that_is_fenced_does_not_take_a_lag_of_0_for_success() {
    let (rig, is_fenced) = (Rig::new(""), AtomicBool::new(false));
    rig.set_commit(rig.lose_two_runs(""));
    let address = proxy(&rig, move |key, request| {
        if key == ApiKey::AddPartitionsToTxn && !is_fenced.swap(true, Ordering::Relaxed) {
            // The producer id and the epoch follow the transactional id.
            let id_end = request.windows(8).position(|bytes| bytes == b"events-0").unwrap() + 8;
            request[id_end + 9] ^= 1;
        }
        true
    });
    let ran = ended(rig.follow_at(&address, "events --once --resend"));
    assert!(ran.succeeds().contains("LAG") && ran.stderr.contains("standing by"), "{ran:?}");
    assert_eq!(rig.topic(), numbers(0..9));
}

#[test]
fn another_transaction_in_the_place_of_the_lost_one_does_not_hide_the_loss() {
    let rig = Rig::new("");
    let commit = rig.lose_two_runs("");
    rig.log.feed("log append other --create", numbers(100..120).as_bytes()).quiet();
    rig.forward("other=events --once --id other --from earliest").succeeds();
    rig.set_commit(commit);
    rig.log.run("log trim events --before 2").quiet();
    rig.forward("events").fails(1, &["has lost the offsets 3..9"]);
}

#[test]
fn records_that_have_lost_their_marker_and_were_aborted_are_missing() {
    let rig = Rig::new("");
    rig.broker.run("topic create twin").quiet();
    rig.forward("events events=twin --once").succeeds();
    rig.append(3..6);
    rig.forward("events=twin --once").succeeds();
    let has_produced = AtomicBool::new(false);
    let address =
        proxy(&rig, move |key, _| !has_produced.fetch_or(key == ApiKey::Produce, Ordering::Relaxed));
    ended(rig.follow_at(&address, "events --retry-for 0")).fails(1, &["AddOffsetsToTxn"]);
    rig.set_commit(released(rig.commit_of("twin")));
    let failed = rig.forward("events");
    failed.fails(1, &["has lost the offsets 3..6"]);
    rig.follow_hint(&failed);
    assert_eq!(rig.topic(), numbers(0..6));
}

#[test]
fn without_the_last_kept_record_only_the_header_gives_the_exact_offsets() {
    for (flags, want) in [("", "at most the offsets 2..9"), (" --offset-header", "lost the offsets 3..9")] {
        let rig = Rig::new("");
        rig.set_commit(rig.lose_two_runs(flags));
        rig.log.run("log trim events --before 4").quiet();
        let failed = rig.forward(&format!("events{flags}"));
        failed.fails(1, &[want, "now starts at 4"]);
        rig.follow_hint(&failed);
        assert_eq!(rig.topic(), numbers(0..3) + &numbers(4..9));
    }
}

#[test]
fn a_running_forwarder_notices_a_topic_that_was_created_again() {
    for end in [3, 6] {
        let rig = Rig::new("");
        let running = rig.follow_at(&rig.broker.address, "events --from 0");
        rig.expect(&numbers(0..3));
        signal(&running, "STOP");
        rig.broker.run("topic delete events --yes").quiet();
        rig.broker.run("topic create events").quiet();
        feed(&rig.broker, "topic produce events", numbers(100..110)).quiet();
        rig.append(3..end);
        signal(&running, "CONT");
        let failed = ended(running);
        failed.fails(1, &["has lost the offsets 0..3", "created again"]);
        rig.follow_hint(&failed);
        assert_eq!(rig.topic(), numbers(100..110) + &numbers(0..end));
    }
}

#[test]
fn other_producers_deleted_records_and_released_positions_raise_no_alarm() {
    let rig = Rig::new("");
    rig.forward("events --once").succeeds();
    rig.set_commit(released(rig.commit_of("events")));
    let running = rig.follow();
    for next in 3..6 {
        rig.broker.run("topic produce events other").quiet();
        let before = rig.topic();
        rig.append(next..next + 1);
        rig.expect(&format!("{before}{next}\n"));
    }
    assert!(!super::stopped(running).stderr.contains("lost"));
    let (offset, _) = rig.commit_of("events");
    for before in offset - 2..=offset {
        wire::trim(&rig.broker, "events", 0, before);
        rig.forward("events --status").succeeds();
        rig.forward("events --once").succeeds();
    }
}
