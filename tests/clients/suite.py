"""What a Kafka client has to be able to do with the broker, once, for every client.

Each client library has a driver in `drivers/` that does what it is told. A feature is a function that drives
it, and raises what is wrong.
"""

import json
import os
import select
import subprocess
import time
from functools import partial

from stored import CODECS, codec_at
from matrix.consumer_protocol import CONSUMER_PROTOCOL_FEATURES, await_shares
from matrix.transactions import TRANSACTION_FEATURES
from wire import serves_without_login, start_offset

#: Longest that a driver may take for one command, seconds.
PATIENCE_SECONDS = 300
#: For records that the next request must see. Some clients default to acks=1, which returns before that.
VISIBLE = {"acks": "all"}


class Unsupported(Exception):
    """The client has no call for that."""


class Driver:
    """One running client."""

    def __init__(self, command, log, variables=None):
        pipe = subprocess.PIPE
        environment = {**os.environ, **(variables or {})}
        self.process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=log, text=True,
                                        env=environment)

    def __call__(self, do, **arguments):
        try:
            self.process.stdin.write(json.dumps({"do": do, **arguments}) + "\n")
            self.process.stdin.flush()
        except BrokenPipeError:
            raise AssertionError(f"{do}: the client ended") from None
        ready, _, _ = select.select([self.process.stdout], [], [], PATIENCE_SECONDS)
        line = self.process.stdout.readline() if ready else ""
        if not line:
            why = "the client ended" if ready else f"no answer within {PATIENCE_SECONDS} s"
            raise AssertionError(f"{do}: {why}")
        answer = json.loads(line)
        if "unsupported" in answer:
            raise Unsupported(answer["unsupported"])
        assert "error" not in answer, f"{do}: {answer['error']}"
        return answer["ok"]

    def kill(self):
        self.process.kill()
        self.process.wait()


def same(found, wanted, what="found"):
    assert found == wanted, f"{what} {str(found)[:300]}, not {str(wanted)[:300]}"


def values(records):
    return [record["value"] for record in records]


def numbered(count, partition=0):
    return [{"value": f"v{number}", "partition": partition} for number in range(count)]


def create_topic(client, broker, topic):
    client("create", topic=topic, partitions=3)
    client("produce", topic=topic, records=numbered(2, partition=2))
    same(values(client("consume", topic=topic, start="earliest", count=2, partition=2)), ["v0", "v1"])


def list_topics(client, broker, topic):
    """Every topic is listed, and a deleted one is not."""
    for name in "abc":
        broker.create(f"{topic}-{name}")
    broker.control("delete", topic=f"{topic}-b")
    listed = client("topics")
    same(sorted(name for name in listed if name.startswith(f"{topic}-")), [f"{topic}-a", f"{topic}-c"])


def subscribe_by_pattern(client, broker, topic):
    for name in ["in-a", "in-b", "out"]:
        broker.create(f"{topic}-{name}")
        broker.control("produce", topic=f"{topic}-{name}", records=[{"value": name, "partition": 0}])
    client("join", group=topic, topic=f"^{topic}-in-.*", pattern=True)
    same(sorted(values(client("poll", count=2))), ["in-a", "in-b"])
    same(client("poll", count=1, seconds=1), [])
    client("leave")


def log_in(mechanism, _, broker, topic):
    """The client produces and consumes on a listener that serves nobody without a login."""
    assert not serves_without_login(broker.sasl_address), "the listener does not ask for a login"
    broker.create(topic)
    client = broker.logged_in(mechanism)
    client("produce", topic=topic, records=numbered(3))
    same(values(client("consume", topic=topic, start="earliest", count=3)), ["v0", "v1", "v2"])


def survive_retention(client, broker, topic):
    """Retention keeps new records, whatever the batch header says: Sarama sends a maxTimestamp of -1."""
    witness, hour_ms = f"{topic}-expired", 3_600_000
    for name, retention_ms in (topic, hour_ms), (witness, 1):
        broker.control("create", topic=name, config={"retention.ms": str(retention_ms), "segment.ms": "1000"})
    client("produce", topic=topic, records=numbered(3))
    # Retention has run since then once it has deleted an expired record that was produced later.
    expired = {"value": "old", "partition": 0}
    broker.control("produce", topic=witness, records=[expired])
    until(lambda: start_offset(broker.address, witness), 1, other=lambda: time.sleep(0.1))
    same(start_offset(broker.address, topic), 0, "the log starts at")
    same(values(client("consume", topic=topic, start="earliest", count=3)), ["v0", "v1", "v2"])


def produce_in_every_way(codec, client, broker, topic):
    """One codec with every combination of acks and idempotence that there is."""
    broker.create(topic)
    for way, (acks, idempotent) in enumerate([("0", False), ("1", False), ("all", False), ("all", True)]):
        how, sent = f"acks={acks} idempotent={idempotent}", 3 * way
        # Long, for librdkafka sends a batch without its codec where that makes it no shorter.
        records = [{"value": f"{how} {n}".ljust(500, "."), "partition": 0} for n in range(3)]
        client("produce", topic=topic, records=records, acks=acks, compression=codec, idempotent=idempotent)
        found = client("consume", topic=topic, start=sent, count=3)
        same(values(found), values(records), f"{how}: found")
        same({codec_at(broker.address, topic, sent + n) for n in range(3)}, {codec}, f"{how}: stored as")


def keys_headers_and_nulls(client, broker, topic):
    broker.create(topic)
    headers = [["a", "1"], ["b", "2"]]
    client("produce", topic=topic, records=[
        {"key": "k", "value": "v", "headers": headers, "partition": 0},
        {"key": "k", "value": None, "partition": 0}])
    first, second = client("consume", topic=topic, start="earliest", count=2)
    same((first["key"], first["value"]), ("k", "v"))
    same((second["key"], second["value"]), ("k", None))
    same(first["headers"], headers, "headers")


def repeated_headers(client, broker, topic):
    """Headers are a list: a name may come again, and their order is kept."""
    broker.create(topic)
    headers = [["a", "1"], ["b", "2"], ["a", "3"]]
    client("produce", topic=topic, records=[{"value": "v", "headers": headers, "partition": 0}])
    same(client("consume", topic=topic, start="earliest", count=1)[0]["headers"], headers, "headers")


def large_record(client, broker, topic):
    broker.create(topic)
    client("produce", topic=topic, records=[{"value": {"fill": 1_000_000}, "partition": 0}])
    same(values(client("consume", topic=topic, start="earliest", count=1)), [{"fill": 1_000_000}])


def ten_thousand_records(client, broker, topic):
    broker.create(topic)
    client("produce", topic=topic, records=numbered(10_000), compression="lz4")
    found = client("consume", topic=topic, start="earliest", count=10_000)
    same(values(found), [f"v{n}" for n in range(10_000)])
    same([record["offset"] for record in found], list(range(10_000)), "offsets")


def start_at_a_time(client, broker, topic):
    broker.create(topic)
    now = int(time.time() * 1000)
    records = [{"value": f"v{n}", "time": now - 10_000 + n * 1000, "partition": 0} for n in range(5)]
    try:
        client("produce", topic=topic, records=records, **VISIBLE)
    except Unsupported:  # who can't give records a time can still look for one
        broker.control("produce", topic=topic, records=records)
    found = client("consume", topic=topic, start={"time": now - 7_500}, count=2)
    same(values(found), ["v3", "v4"])


def start_at_latest(client, broker, topic):
    """A group that asks for latest gets what comes once it is there, and nothing from before."""
    broker.create(topic)
    client("produce", topic=topic, records=numbered(5), **VISIBLE)
    client("join", group=topic, topic=topic, start="latest")
    until(lambda: client("assigned"), [0], other=None)
    found, new = [], 0
    while not found and new < PATIENCE_SECONDS:  # a client looks for the end only some time after it was assigned
        client("produce", topic=topic, records=[{"value": f"new{new}", "partition": 0}])
        found, new = client("poll", count=1, seconds=1), new + 1
    assert found, f"none of {new} new records came"
    first = found[0]["offset"]
    assert first >= 5, f"offset {first} came, from before the group was there"
    same(values(found), [f"new{first - 5}"])
    client("leave")


def delete_records(client, broker, topic):
    broker.create(topic)
    client("produce", topic=topic, records=numbered(5), **VISIBLE)
    same(client("trim", topic=topic, offset=3), 3, "low watermark")
    same(values(client("consume", topic=topic, start="earliest", count=2)), ["v3", "v4"])


def settings(client, broker, topic):
    client("create", topic=topic, config={"retention.ms": "3600000"})
    same(client("config", topic=topic)["retention.ms"], "3600000")
    client("alter", topic=topic, config={"max.message.bytes": "2000"})
    found = client("config", topic=topic)
    same(found["max.message.bytes"], "2000")
    assert "segment.bytes" in found, "settings are missing"


def add_partitions(client, broker, topic):
    client("create", topic=topic)
    client("grow", topic=topic, partitions=4)
    client("produce", topic=topic, records=numbered(1, partition=3))
    same(values(client("consume", topic=topic, start="earliest", count=1, partition=3)), ["v0"])


def delete_and_make_again(client, broker, topic):
    client("create", topic=topic)
    client("produce", topic=topic, records=numbered(5))
    client("delete", topic=topic)
    client("create", topic=topic)
    same(client("produce", topic=topic, records=[{"value": "new", "partition": 0}]), [0], "offsets")
    same(values(client("consume", topic=topic, start="earliest", count=1)), ["new"])


def group_shares_and_survives(client, broker, topic):
    """Two members share the partitions; when one is lost the other has all of them."""
    broker.create(topic, partitions=4)
    other = broker.driver()
    client("join", group=topic, topic=topic)
    until(lambda: client("assigned"), [0, 1, 2, 3], other=None)
    other("join", group=topic, topic=topic)
    await_shares([client, other], 4)
    other.kill()
    until(lambda: client("assigned"), [0, 1, 2, 3], other=lambda: client("poll", count=1, seconds=0.2))
    client("leave")


def static_member_comes_back(client, broker, topic):
    """A member with a name of its own that comes back takes the place that it had, and goes on."""
    broker.create(topic, partitions=2)
    client("produce", topic=topic, records=numbered(4))
    first = broker.driver()
    first("join", group=topic, topic=topic, instance="one")
    same(len(first("poll", count=4)), 4)
    first("commit")
    first.kill()
    client("join", group=topic, topic=topic, instance="one")
    client("produce", topic=topic, records=[{"value": "next", "partition": 0}])
    same(values(client("poll", count=1)), ["next"])
    client("leave")


def resume_after_kill(client, broker, topic):
    """What was committed is where a group goes on, also when the broker was killed."""
    broker.create(topic)
    client("produce", topic=topic, records=numbered(10))
    client("join", group=topic, topic=topic)
    same(len(client("poll", count=10)), 10)
    client("commit")
    broker.kill_and_restart()
    client("produce", topic=topic, records=[{"value": "after", "partition": 0}])
    same(values(client("poll", count=1)), ["after"])
    client("leave")


def resume_after_failover(client, broker, topic):
    """A group resumes while the node that was its coordinator and its partition's leader stays down."""
    topic, group = broker.topic_and_group_on_victim(topic)
    client("produce", topic=topic, records=numbered(10))
    client("join", group=group, topic=topic)
    same(len(client("poll", count=10)), 10)
    client("commit")
    broker.fail_over(topic, group)
    client("produce", topic=topic, records=[{"value": "after", "partition": 0}])
    same(values(client("poll", count=1)), ["after"])
    client("commit")
    client("leave")
    # A new member has no position in memory: it gets the offset from the new coordinator.
    client("produce", topic=topic, records=[{"value": "last", "partition": 0}])
    client("join", group=group, topic=topic)
    same(values(client("poll", count=1)), ["last"])
    client("leave")


def until(look, wanted, other):
    """Looks until it finds what is wanted, doing something else in between."""
    found, end = None, time.monotonic() + PATIENCE_SECONDS
    while time.monotonic() < end:
        found = look()
        if found == wanted:
            return
        if other:
            other()
        time.sleep(0.1)
    same(found, wanted)


FEATURES = {
    "create a topic": create_topic,
    "list topics": list_topics,
    **{f"SASL {name}": partial(log_in, name) for name in ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]},
    **{f"acks x idempotence, codec {codec}": partial(produce_in_every_way, codec) for codec in CODECS},
    "keys, headers, null values": keys_headers_and_nulls,
    "repeated headers, in order": repeated_headers,
    "a record of 1 MB": large_record,
    "10,000 records": ten_thousand_records,
    "start at a time": start_at_a_time,
    "start at latest": start_at_latest,
    "new records survive retention": survive_retention,
    "delete records": delete_records,
    "describe and alter configs": settings,
    "add partitions": add_partitions,
    "delete and re-create": delete_and_make_again,
    **TRANSACTION_FEATURES,
    "group: rebalance, lost member": group_shares_and_survives,
    "group: subscribe by pattern": subscribe_by_pattern,
    "group: static member": static_member_comes_back,
    **CONSUMER_PROTOCOL_FEATURES,
    "resume after kill -9": resume_after_kill,
}
CLUSTER_FEATURES = {**FEATURES, "resume after a failover": resume_after_failover}
