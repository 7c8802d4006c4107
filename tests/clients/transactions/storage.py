"""Transactions in records that have moved to the store, been compacted, or been deleted."""

import signal

import kafka
from protocol.transactions import EARLIEST, EARLIEST_LOCAL, leader, list_offset
from rig import until
from transactions.deployment import Writer

#: Each fetch returns one batch, so that it must name an aborted transaction that began in an earlier one.
ONE_BATCH = {"max.partition.fetch.bytes": 1}
LEAVES_THE_BROKER = {
    "local": ["remote.storage.enable=true", "local.retention.ms=1", "segment.ms=500"],
    "hybrid": ["local.retention.ms=1", "segment.ms=500"],
    "diskless": ["remote.storage.read.cache.size=0"],
}
COMPACTED = ["cleanup.policy=compact", "segment.ms=300", "min.cleanable.dirty.ratio=0",
             "max.compaction.lag.ms=600", "delete.retention.ms=100"]


def check_every_start(rig, topic, committed):
    """A consumer that starts at any record, also inside an aborted transaction, gets the committed rest."""
    rig.await_stable(topic)
    stored = [(it.offset(), it.value().decode().rstrip("."))
              for it in rig.records(topic, isolation="read_uncommitted")]
    assert set(committed) < {value for _, value in stored}, f"{topic} has only {stored}"
    rig.expect(topic, committed, settings=ONE_BATCH)
    for start in {stored[0][0], *(offset for offset, value in stored if value.endswith("middle"))}:
        rig.expect(topic, [it for offset, it in stored if offset >= start and it in committed], start=start)


def await_only_in_store(rig, topics):
    for topic in topics:
        end = list_offset(rig, topic)
        until(f"offset {end} of {topic} to be in the store only",
              lambda topic=topic, end=end: list_offset(rig, topic, at=EARLIEST_LOCAL) >= end)


def aborted_records_stay_hidden_when_they_come_from_the_store(rig):
    """Two transactions span several objects, and two are open while the brokers restart."""
    topics = [f"stored-{mode}" for mode in rig.modes]
    for topic, mode in zip(topics, rig.modes, strict=True):
        rig.create(topic, f"storage.mode={mode}", *LEAVES_THE_BROKER[mode])
    first, second = (Writer(rig, f"stored-{number}", topics) for number in range(2))
    first.send("aborted start", size=2000)
    second.send("a", size=2000)
    await_only_in_store(rig, topics)
    first.send("aborted middle", "aborted end", size=2000)
    second.send("b middle").commit()
    first.abort()
    first.send("c").commit()
    second.send("aborted too").abort()
    first.send("d")
    second.send("aborted later", "aborted later middle")
    await_only_in_store(rig, topics)
    committed = ["a", "b middle", "c"]
    for topic in topics:
        rig.expect(topic, committed)
    rig.restart_all()
    for topic in topics:
        rig.expect(topic, committed)
    second.abort()
    first.send("e").commit()
    committed += ["d", "e"]
    for topic in topics:
        rig.await_stable(topic)
    await_only_in_store(rig, topics)
    with rig.after_killing(leader(rig, topics[0])):
        for topic in topics:
            check_every_start(rig, topic, committed)


def deleting_the_start_of_a_transaction_keeps_its_outcome(rig):
    """The log start moves into an aborted transaction, and then into two open ones."""
    def delete_before(offset):
        with rig.admin() as admin:
            admin.delete_records({kafka.TopicPartition(topic, 0): offset for topic in topics})
        for topic in topics:
            assert list_offset(rig, topic, at=EARLIEST) == offset
            assert list_offset(rig, topic, stable=True) >= offset, f"{topic} is stable below its start"
    topics = rig.topics("deleted")
    first, second = (Writer(rig, f"deleted-{number}", topics) for number in range(2))
    first.send("aborted", "aborted middle").abort()
    first.send("a").commit()
    delete_before(1)
    for topic in topics:
        check_every_start(rig, topic, ["a"])
    first.send("aborted and deleted")
    second.send("deleted")
    start = list_offset(rig, topics[0])
    first.send("aborted later")
    second.send("b")
    delete_before(start)
    for topic in topics:
        rig.expect(topic, [])
    with rig.after_killing(leader(rig, topics[0])):
        for topic in topics:
            rig.expect(topic, [])
        first.abort()
        second.commit()
        for topic in topics:
            check_every_start(rig, topic, ["b"])
    rig.restart_all(signal.SIGTERM if rig.kind != "cluster" else signal.SIGKILL)
    for topic in topics:
        check_every_start(rig, topic, ["b"])


def table(rig, topic):
    """The latest committed value of each key."""
    values = {it.key().decode(): it.value() for it in rig.records(topic)}
    return {key: value.decode() for key, value in values.items() if value is not None}


def await_compaction(rig, topic, gone):
    """Waits until compaction has removed these values, which not even `read_uncommitted` returns then."""
    until(f"compaction to remove {gone}", lambda: not {it.encode() for it in gone} & {
        it.value() for it in rig.records(topic, isolation="read_uncommitted")})


def compaction_keeps_committed_values_behind_aborted_and_open_ones(rig):
    topic = "compacted"
    rig.create(topic, *COMPACTED)
    writer, undecided, doomed = (Writer(rig, f"compacted-{number}", [topic]) for number in range(3))
    wanted = {key: f"{key} committed" for key in ["overwritten", "deleted", "open", "doomed"]}
    for key, value in wanted.items():
        writer.send(f"{key} outdated", value, key=key)
    writer.commit()
    writer.send("aborted", key="overwritten").send(None, key="deleted").send("aborted", key="new").abort()
    undecided.send("open replaced", key="open")
    doomed.send("aborted later", key="doomed")
    writer.send("behind the open ones", key="last").commit()
    await_compaction(rig, topic, [f"{key} outdated" for key in wanted] + ["aborted"])
    assert table(rig, topic) == wanted
    # Each replica compacts its own log.
    with rig.after_killing(leader(rig, topic)):
        await_compaction(rig, topic, [f"{key} outdated" for key in wanted] + ["aborted"])
        assert table(rig, topic) == wanted
        undecided.commit()
        doomed.abort()
        wanted |= {"open": "open replaced", "last": "behind the open ones"}
        rig.await_stable(topic)
        assert table(rig, topic) == wanted
        await_compaction(rig, topic, ["open committed", "aborted later"])
        assert table(rig, topic) == wanted
    # Further passes may remove the markers. The same producers' later records must not look aborted then.
    for number in range(2):
        doomed.send(f"outdated {number}", f"again {number}", key="again").commit()
        writer.send("aborted", key="again").abort()
        await_compaction(rig, topic, [f"outdated {number}", "aborted"])
        assert table(rig, topic) == {**wanted, "again": f"again {number}"}
    for node in list(rig.running):
        if rig.kind == "cluster":
            rig.place(topic, sorted(rig.running, key=lambda it, node=node: it != node))
        else:
            rig.restart_all()
        rig.await_stable(topic)
        assert table(rig, topic) == {**wanted, "again": "again 1"}
