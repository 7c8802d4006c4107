"""Late requests, timeouts and the failover of a coordinator."""

import copy
import time

from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition
from harness.offsets import committed
from harness.operated import READER
from protocol.transactions import (
    GROUP,
    INVALID_PRODUCER_EPOCH,
    INVALID_TRANSACTION_TIMEOUT,
    INVALID_TXN_STATE,
    PRODUCER_FENCED,
    RawProducer,
    coordinator,
    list_offset,
)
from rig import TIMEOUT_SECONDS
from transactions.deployment import Writer


def started(rig, name, **options):
    producer = RawProducer(rig, name, **options)
    assert producer.init() == 0
    return producer


def write(producer, topics, value):
    for topic in topics:
        assert producer.version == 2 or producer.add(topic) == 0
        assert (error := producer.produce(topic, value)) == 0, f"{topic}: error {error}"


def write_offset(producer, group, topic, offset):
    assert producer.version == 2 or producer.add_group(group) == 0
    assert (error := producer.commit_offset(group, topic, offset)) == 0, f"{group}: error {error}"


def assert_refused(rig, producer, topics, wanted):
    """The write gets this error, appends nothing, and leaves no transaction open."""
    for topic in topics:
        rig.await_stable(topic)
        end = list_offset(rig, topic)
        assert (error := producer.produce(topic, "late")) == wanted, f"{topic}: error {error}, not {wanted}"
        assert list_offset(rig, topic, stable=True) == list_offset(rig, topic) == end, topic


def librdkafka_repeats_a_transaction_that_reuses_sequence_numbers(rig):
    """A raw producer stands in for a stored batch that librdkafka has dropped at its abort."""
    rig.create("reused")
    writer, dropped = Writer(rig, "reused", ["reused"]).send("aborted"), RawProducer(rig, "reused")
    known = rig.ask("txn", "describe", "reused")
    dropped.id, dropped.epoch = known["producer_id"], known["producer_epoch"]
    dropped.sequences["reused"] = 1
    assert dropped.produce("reused", "dropped") == 0
    writer.abort()
    writer.send().producer.produce("reused", "refused", partition=0)
    try:
        writer.commit()
        raise AssertionError("the transaction has committed without its record")
    except KafkaException as failure:
        assert failure.args[0].txn_requires_abort(), failure
    writer.abort()
    writer.send("repeated").commit()
    rig.await_stable("reused")
    rig.expect("reused", ["repeated"])


def a_write_outside_a_transaction_is_refused(rig):
    """It would start a transaction that the coordinator does not know, and so never ends."""
    topics, group = rig.topics("late"), "late"
    producer = started(rig, "late")
    assert_refused(rig, producer, topics, INVALID_TXN_STATE)
    for commit in False, True:
        write(producer, topics, f"commit={commit}")
        write_offset(producer, group, topics[0], 1)
        assert producer.end(commit) == 0
        assert_refused(rig, producer, topics, INVALID_TXN_STATE)
        assert (error := producer.commit_offset(group, topics[0], 9)) == INVALID_TXN_STATE, error
        assert producer.end(commit) == 0, "a repeated EndTxn succeeds"
        assert producer.end(not commit) == INVALID_TXN_STATE
    write(producer, topics[:1], "only here")
    rig.create("late-other")
    assert_refused(rig, producer, ["late-other", *topics[1:]], INVALID_TXN_STATE)
    assert producer.end(False) == 0
    assert rig.committed(group, topics[0]) == 1
    for topic in topics:
        rig.await_stable(topic)
        rig.expect(topic, ["commit=True"])


def a_late_write_does_not_join_the_next_transaction(rig):
    """Transaction version 2 has a new epoch for each transaction."""
    topics, group = rig.topics("bumped"), "bumped"
    producer = started(rig, "bumped", version=2)
    write(producer, topics, "aborted")
    write_offset(producer, group, topics[0], 5)
    late = copy.copy(producer)
    assert producer.end(False) == 0 and (producer.id, producer.epoch) == (late.id, late.epoch + 1)
    assert_refused(rig, late, topics, INVALID_PRODUCER_EPOCH)
    write(producer, topics, "a")
    write_offset(producer, group, topics[0], 1)
    for topic in topics:
        assert (error := late.produce(topic, "late")) == INVALID_PRODUCER_EPOCH, f"{topic}: error {error}"
    assert late.commit_offset(group, topics[0], 9) in (INVALID_PRODUCER_EPOCH, PRODUCER_FENCED)
    assert late.end(False) == PRODUCER_FENCED, "a late EndTxn has ended the next transaction"
    retrying = copy.copy(producer)
    assert producer.end(True) == 0
    assert retrying.end(True) == 0 and retrying.epoch == producer.epoch, "a repeated EndTxn bumps once"
    assert rig.committed(group, topics[0]) == 1
    for topic in topics:
        rig.await_stable(topic)
        rig.expect(topic, ["a"])


def a_fenced_producer_stays_fenced_after_a_failover(rig):
    topics = rig.topics("fenced")
    old = started(rig, "fenced")
    write(old, topics, "old")
    new = started(rig, "fenced")
    assert new.id == old.id and new.epoch > old.epoch
    with rig.after_killing(coordinator(rig, "fenced")):
        assert_refused(rig, old, topics, INVALID_PRODUCER_EPOCH)
        assert old.add(topics[0]) == old.add_group("fenced") == old.end(True) == PRODUCER_FENCED
        write(new, topics, "new")
        assert new.end(True) == 0
        for topic in topics:
            rig.await_stable(topic)
            rig.expect(topic, ["new"])


def a_transaction_times_out_under_a_new_coordinator(rig):
    """Another one, with a long timeout, stays open and commits."""
    topics, seconds = rig.topics("expired"), 30
    assert RawProducer(rig, "too-long", timeout_ms=2**31 - 1).init() == INVALID_TRANSACTION_TIMEOUT
    patient, abandoned = started(rig, "patient"), started(rig, "expired", timeout_ms=seconds * 1000)
    began = time.monotonic()
    write(abandoned, topics, "abandoned")
    write_offset(abandoned, "expired", topics[0], 9)
    write(patient, topics, "patient")
    with rig.after_killing(coordinator(rig, "expired")):
        assert patient.end(True) == 0
        for topic in topics:
            rig.await_stable(topic)
            assert time.monotonic() - began >= seconds, "it was aborted before its timeout"
            rig.expect(topic, ["patient"])
        assert rig.committed("expired", topics[0]) < 0
        assert_refused(rig, abandoned, topics, INVALID_PRODUCER_EPOCH)
        assert abandoned.end(True) in (INVALID_PRODUCER_EPOCH, PRODUCER_FENCED)


def pending_offsets_survive_a_failover_of_the_group_coordinator(rig):
    def fetch(isolation, seconds):
        with Consumer({**READER, "bootstrap.servers": rig.bootstrap(), "group.id": group,
                       "isolation.level": isolation}) as consumer:
            return committed(consumer, [TopicPartition(it, 0) for it in topics], seconds)
    topics, group = ["pending-committed", "pending-aborted"], "pending"
    producers = [started(rig, topic) for topic in topics]
    for topic, producer in zip(topics, producers, strict=True):
        rig.create(topic)
        rig.commit(group, topic, 1)
        write_offset(producer, group, topic, 2)
    with rig.after_killing(coordinator(rig, group, GROUP)):
        assert fetch("read_uncommitted", TIMEOUT_SECONDS) == [1, 1]
        try:
            raise AssertionError(f"stable offsets during a transaction: {fetch('read_committed', 1)}")
        except KafkaException as failure:
            [error] = failure.args
            assert error.code() in (KafkaError._TIMED_OUT, KafkaError.UNSTABLE_OFFSET_COMMIT), error
        assert producers[0].end(True) == producers[1].end(False) == 0
        assert fetch("read_committed", TIMEOUT_SECONDS) == [2, 1]
    with rig.after_killing(coordinator(rig, group, GROUP)):
        assert fetch("read_committed", TIMEOUT_SECONDS) == [2, 1]
