"""A broker that has no disk, and its successors. Each of them has another address and node id."""

import signal
import time

from confluent_kafka.admin import AdminClient, NewTopic
from harness.operated import value
from harness.runner import Suite, needs, report
from harness.store_proxy import ERROR, LATE, hold_uploads_of
from modes.load import Load, advance
from modes.single import assert_invalid, check_deletions
from protocol.batches import Connection, batch, fetch, produce
from rig import TIMEOUT_SECONDS, until
from wire import producer_ids, topic_configs

UNMERGED_OBJECTS_MAX, UNMERGED_BYTES_MAX = 256, 128 << 20


def move(rig, how=signal.SIGKILL):
    """Replaces the broker. Returns the moment at which the new one was started."""
    [node] = rig.running
    rig.stop(node, how)
    began = time.monotonic()
    rig.stateless(node % len(rig.addresses) + 1)
    return began


def a_stateless_broker_is_killed_and_has_everything_elsewhere(rig):
    rig.stateless(1)
    admin = AdminClient(rig.client())
    for mode in "local", "hybrid":
        assert_invalid(admin.create_topics([NewTopic(mode, 1, config={"storage.mode": mode})]), "diskless")
    load = Load(rig, "loaded", "diskless")
    rig.create("quiet", "retention.ms=123456789")
    ids = producer_ids(rig.address(), 1)
    [producer] = ids
    for number in range(3):
        advance([load], 1000 if rig.is_full else 300)
        records = batch([value(number)], producer, number)
        assert produce(rig.address(), "quiet", records) == (0, number)
        rig.create(f"new-{number}")
        rig.ask("topic", "alter", "quiet", f"--set=max.message.bytes={50_000 + number}")
        rig.commit("readers", "quiet", number + 1)
        if rig.proxy:  # a directory store counts among the writes
            assert (written := rig.counter("io", "write_bytes")) == 0, f"it wrote {written} bytes"
        acknowledged = load.last_offsets()
        # A shutdown merges, so the last start finds the producer's state in segments only.
        began = move(rig, signal.SIGTERM if number == 2 else signal.SIGKILL)
        report(f"a stateless broker serves everything after {load.await_served(acknowledged) - began:.2f} s")

        topics = {it["topic"] for it in rig.run("topic", "list", "--broker", rig.address())}
        assert topics == {"loaded", "quiet", *(f"new-{it}" for it in range(number + 1))}, topics
        wanted = {"retention.ms": "123456789", "max.message.bytes": str(50_000 + number),
                  "storage.mode": "diskless"}
        assert wanted.items() <= (found := topic_configs(rig.address(), "quiet")).items(), found
        assert rig.committed("readers", "quiet") == number + 1
        assert produce(rig.address(), "quiet", records) == (0, number), "a retry is not recognized"
        rig.check("quiet", range(number + 1))
        assert not ids & (new := producer_ids(rig.address(), 5)), "a producer id was given out twice"
        ids |= new
    advance([load])
    load.check()
    rig.check_goes_on("quiet")


def recover_at_the_bound(rig, size):
    """Merging fails, and each object has one record of this size."""
    def is_full():
        return count >= UNMERGED_OBJECTS_MAX - 8 or count * size >= UNMERGED_BYTES_MAX - 8 * size
    rig.proxy.set_rule(lambda it: it.is_put("segment") and ERROR)
    rig.stateless(1)
    rig.create("full", "remote.storage.batch.timeout.ms=0")
    records, count = batch([b"x" * size]), 0
    with Connection(rig.address()) as connection:
        # The broker's metadata takes a few of the objects. Before that, a timeout is a slow machine.
        while (response := connection.produce("full", records, timeout_ms=2000 if is_full() else 60_000)) == (
                0, count):
            count += 1
            assert count <= UNMERGED_OBJECTS_MAX and (count - 5) * size <= UNMERGED_BYTES_MAX, "no bound"
    assert response[0] and is_full(), f"{response} after {count} records"
    objects = rig.metric("storage_unmerged_objects", mode="diskless")
    rig.stop(1)
    rig.proxy.set_rule(None)
    began = time.monotonic()
    rig.stateless(2)
    until("the last record", lambda: count - 1 in fetch(rig.address(), "full", count - 1)[2])
    report(f"with {objects:.0f} unmerged objects of {count * size / 2**20:.1f} MiB in all, "
           f"a stateless broker serves everything after {time.monotonic() - began:.2f} s")
    # The record that timed out may have been committed.
    error, last = produce(rig.address(), "full", batch([b"last"]))
    assert error == 0 and last in (count, count + 1), (error, last, count)
    offset = 0
    while offset <= last:
        error, _, values = fetch(rig.address(), "full", offset)
        assert error == 0 and offset in values, f"offset {offset}: error {error}"
        assert all(it == (b"last" if at == last else b"x" * size) for at, it in values.items())
        offset = max(values) + 1
    rig.check_goes_on("full")


@needs("MinIO")
def a_stateless_broker_recovers_the_most_unmerged_objects(rig):
    recover_at_the_bound(rig, 1000)


@needs("MinIO")
def a_stateless_broker_recovers_the_most_unmerged_bytes(rig):
    recover_at_the_bound(rig, 600_000)


@needs("MinIO")
def a_paused_stateless_broker_commits_nothing_after_its_successor(rig):
    """It has uploads in flight when it stops, and finds new requests when it wakes."""
    rig.stateless(1)
    load = Load(rig, "loaded", "diskless")
    rig.create("quiet")
    rig.produce("quiet", range(10))
    rig.commit("readers", "quiet", 3)
    advance([load])
    with Connection(rig.address(1)) as in_flight, Connection(rig.address(1)) as unread:
        rig.proxy.set_rule(hold_uploads_of(b"in flight"))
        in_flight.send("quiet", batch([b"in flight"]))
        until("its upload to be held", lambda: rig.proxy.injected[LATE.name])
        old = rig.running[1]
        old.send_signal(signal.SIGSTOP)
        rig.stateless(2)
        assert produce(rig.address(2), "quiet", batch([value(10)])) == (0, 10)
        unread.send("quiet", batch([b"unread"]), acks=1)
        rig.proxy.set_rule(None)
        old.send_signal(signal.SIGCONT)
        for connection in in_flight, unread:
            response = connection.receive()
            assert response is None or response[0], f"the fenced broker has acknowledged: {response}"
    assert old.wait(TIMEOUT_SECONDS) > 0, f"the fenced broker exited with {old.returncode}"
    del rig.running[1]
    advance([load])
    move(rig)
    rig.check("quiet", range(11))
    assert rig.committed("readers", "quiet") == 3
    load.check()


def an_idle_stateless_broker_exits_when_it_has_a_successor(rig):
    rig.stateless(1)
    rig.create("quiet")
    rig.produce("quiet", range(10))
    rig.stateless(2)
    assert rig.running[1].wait(TIMEOUT_SECONDS) > 0
    del rig.running[1]
    rig.produce("quiet", range(10, 20))
    rig.check("quiet", range(20))


def deleted_records_and_topics_stay_deleted(rig):
    rig.stateless(1)
    check_deletions(rig, ["diskless"], lambda how: move(rig, how))


SUITES = [
    Suite([a_stateless_broker_is_killed_and_has_everything_elsewhere]),
    Suite([a_stateless_broker_recovers_the_most_unmerged_objects]),
    Suite([a_stateless_broker_recovers_the_most_unmerged_bytes], full=True),
    Suite([a_paused_stateless_broker_commits_nothing_after_its_successor], full=True),
    Suite([an_idle_stateless_broker_exits_when_it_has_a_successor]),
    Suite([deleted_records_and_topics_stay_deleted], variant="stateless", full=True),
]
