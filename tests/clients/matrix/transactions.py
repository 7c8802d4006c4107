"""The rows of the client matrix for transactions.

A driver has one transactional producer at a time, with the commands `init`, `begin`, `send`, `send_offsets`
and `end`. `consume` takes an `isolation` level, and `linger`: seconds to wait for one record beyond `count`.
"""

import re
import time

#: The default of Kafka's clients, and the one for the test of the timeout.
TIMEOUT_MS, SHORT_TIMEOUT_MS = 60_000, 30_000
#: How the clients word PRODUCER_FENCED and INVALID_PRODUCER_EPOCH.
FENCED = re.compile("fenced|epoch", re.IGNORECASE)


def write(client, topic, *values, partition=0):
    client("send", topic=topic, records=[{"value": value, "partition": partition} for value in values])


def start(client, topic, *values, timeout_ms=TIMEOUT_MS):
    """A new producer, whose transactional id is the topic's name, begins a transaction with these values."""
    client("init", name=topic, timeout_ms=timeout_ms)
    client("begin")
    write(client, topic, *values)


def expect(client, topic, wanted, isolation="read_committed", **how):
    records = client("consume", topic=topic, start="earliest", count=len(wanted), isolation=isolation, **how)
    found = [record["value"] for record in records]
    assert found == wanted, f"{isolation} found {found}, not {wanted}"


def expect_fencing(client):
    try:
        client("end", commit=True)
    except AssertionError as error:
        assert FENCED.search(str(error)), f"the commit failed for another reason: {error}"
    else:
        raise AssertionError("the commit succeeded")


def commit(client, broker, topic):
    """A transaction over two partitions, and a second one of the same producer."""
    broker.create(topic, partitions=2)
    start(client, topic, "a", "b")
    write(client, topic, "c", partition=1)
    client("end", commit=True)
    client("begin")
    write(client, topic, "d")
    client("end", commit=True)
    expect(broker.control, topic, ["a", "b", "d"])
    expect(broker.control, topic, ["c"], partition=1)


def abort(client, broker, topic):
    broker.create(topic)
    start(client, topic, "aborted")
    # kcat does not tell when a record has arrived.
    expect(broker.control, topic, ["aborted"], "read_uncommitted")
    client("end", commit=False)
    client("begin")
    write(client, topic, "a")
    client("end", commit=True)
    expect(broker.control, topic, ["a"])


def read_committed(client, broker, topic):
    """It skips an aborted transaction, and stops before an open one."""
    writer = broker.control
    broker.create(topic)
    start(writer, topic, "aborted")
    writer("end", commit=False)
    writer("begin")
    write(writer, topic, "a")
    writer("end", commit=True)
    writer("begin")
    write(writer, topic, "open")
    writer("produce", topic=topic, records=[{"value": "plain", "partition": 0}])
    expect(client, topic, ["aborted", "a", "open", "plain"], "read_uncommitted")
    expect(client, topic, ["a"], linger=0.3)
    writer("end", commit=True)
    expect(client, topic, ["a", "open", "plain"])


def offsets(client, broker, topic):
    """A member's offset counts if its transaction commits, and not if it aborts."""
    output = f"{topic}-out"
    client("init", name=topic, timeout_ms=TIMEOUT_MS)
    broker.create(topic)
    broker.create(output)
    broker.control("produce", topic=topic, records=[{"value": "in", "partition": 0}] * 3)
    client("join", group=topic, topic=topic)
    try:
        assert len(client("poll", count=3)) == 3
        for offset, commits, wanted in (1, True, 1), (2, False, 1), (3, True, 3):
            client("begin")
            client("send_offsets", group=topic, topic=topic, offset=offset)
            write(client, output, f"up to {offset}")
            client("end", commit=commits)
            found = broker.control("committed", group=topic, topic=topic)
            assert found == wanted, f"the group's offset is {found}, not {wanted}"
    finally:
        client("leave")
    expect(broker.control, output, ["up to 1", "up to 3"])


def fencing(client, broker, topic):
    """A second producer with the same transactional id aborts the first one's transaction."""
    broker.create(topic)
    start(client, topic, "old")
    expect(broker.control, topic, ["old"], "read_uncommitted")
    successor = broker.driver()
    start(successor, topic, "new")
    expect(broker.control, topic, ["old", "new"], "read_uncommitted")
    expect_fencing(client)
    successor("end", commit=True)
    expect(broker.control, topic, ["new"])


def timeout(client, broker, topic):
    """The broker aborts the transaction, which lets consumers past it."""
    broker.create(topic)
    began = time.monotonic()
    start(client, topic, "expired", timeout_ms=SHORT_TIMEOUT_MS)
    expect(broker.control, topic, ["expired"], "read_uncommitted")
    broker.control("produce", topic=topic, records=[{"value": "plain", "partition": 0}])
    expect(broker.control, topic, ["plain"])
    assert time.monotonic() - began >= SHORT_TIMEOUT_MS / 1000, "it was aborted before its timeout"
    expect_fencing(client)


TRANSACTION_FEATURES = {
    "transaction: commit": commit,
    "transaction: abort": abort,
    "transaction: read_committed": read_committed,
    "transaction: offsets": offsets,
    "transaction: fencing": fencing,
    "transaction: timeout": timeout,
}
