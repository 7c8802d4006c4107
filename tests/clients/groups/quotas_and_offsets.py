"""Quotas and `__consumer_offsets` with real clients: on a stateless broker, a single one, and its cluster."""

import contextlib
import io
import signal
import struct
import time

import kafka
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from harness.operated import Operated
from harness.runner import Suite, options, run_suites, workspace
from rig import STEADY, TIMEOUT_SECONDS, until

OFFSETS = "__consumer_offsets"
SECRET_USER, PASSWORD = "hidden-user", "not-a-secret"
RATE = 50_000
#: The burst is 10 s of the rate, so the first record alone earns a pause of 6 s, however slow the machine is.
#: The second does not fit into the same request or response, and has to wait.
RECORD_BYTES = [800_000, 300_000]


class Rig(Operated):
    def __init__(self, thalweg, folder):
        super().__init__(thalweg, folder, ["groups.initial_rebalance_delay_ms=0"])
        self.use_admin_ports(1)

    def consumer(self, group, **settings):
        return Consumer(self.client(group_id=group, enable_auto_commit=False,
                                    auto_offset_reset="earliest", check_crcs=True, **settings))


class Fields(io.BytesIO):
    """Reads a key or a value in Kafka's format."""

    def number(self, kind):
        return struct.unpack(">" + kind, self.read(struct.calcsize(kind)))[0]

    def text(self):
        return None if (length := self.number("h")) < 0 else self.read(length).decode()


def decode(key, value):
    """An offset by (group, topic, partition), or the client ids of the members by group."""
    assert SECRET_USER.encode() not in key + (value or b""), key
    key, fields = Fields(key), Fields(value or b"")
    kind = key.number("h")
    name = {1: lambda: (key.text(), key.text(), key.number("i")), 2: key.text}[kind]()
    if value is None:
        return name, None
    assert fields.number("h") == 3
    if kind == 1:
        found, _, _, time_ms = fields.number("q"), fields.number("i"), fields.text(), fields.number("q")
    else:
        _type, _generation, _protocol, _ = fields.text(), fields.number("i"), fields.text(), fields.text()
        time_ms, found = fields.number("q"), []
        for _ in range(fields.number("i")):
            found.append([fields.text() for _ in range(4)][2])
            fields.read(8)
            for _ in "subscription", "assignment":
                assert b"orders" in fields.read(fields.number("i"))
    assert abs(time.time() - time_ms / 1000) < 3600 and not key.read() and not fields.read()
    return name, found


def read_with_librdkafka(rig, partitions):
    """The last value of each key. It reads with read_committed, up to the end of every partition."""
    found, ended = {}, set()
    with rig.consumer("monitor", enable_partition_eof=True) as consumer:
        consumer.assign([TopicPartition(OFFSETS, index, OFFSET_BEGINNING) for index in range(partitions)])

        def is_at_end():
            for message in consumer.consume(1000, 0.05):
                if error := message.error():
                    assert error.code() == KafkaError._PARTITION_EOF, error
                    ended.add(message.partition())
                else:
                    found.update([decode(message.key(), message.value())])
            return len(ended) == partitions
        until(f"the end of {OFFSETS}", is_at_end)
    return found


def read_with_kafka_python(rig, partitions):
    found, places = {}, [kafka.TopicPartition(OFFSETS, index) for index in range(partitions)]
    consumer = kafka.KafkaConsumer(bootstrap_servers=rig.bootstrap(), auto_offset_reset="earliest")
    with contextlib.closing(consumer):
        consumer.assign(places)
        ends = consumer.end_offsets(places)

        def is_at_end():
            found.update(decode(it.key, it.value) for some in consumer.poll(50).values() for it in some)
            return all(consumer.position(place) >= end for place, end in ends.items())
        until(f"the end of {OFFSETS}", is_at_end)
    return found


def the_offsets_topic_shows_groups_and_only_committed_offsets(rig):
    rig.single()
    rig.create_with_flags("orders")
    rig.commit("plain", "orders", 3)
    rig.commit("deleted", "orders", 4)
    rig.ask("group", "delete", "deleted", "--yes")
    producer = Producer(rig.client(transactional_id=SECRET_USER))
    producer.init_transactions(TIMEOUT_SECONDS)
    for group, end in ("kept", producer.commit_transaction), ("aborted", producer.abort_transaction):
        with rig.consumer(group) as consumer:
            producer.begin_transaction()
            offsets = [TopicPartition("orders", 0, 5), TopicPartition(OFFSETS, 0, 1)]
            producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), TIMEOUT_SECONDS)
            end(TIMEOUT_SECONDS)
    with rig.consumer("members", client_id="reader") as member:
        member.subscribe(["orders"])
        until("an assignment", lambda: member.poll(0.05) or member.assignment())
        (password := rig.folder / "password").write_text(PASSWORD)
        rig.ask("user", "create", SECRET_USER, "--new-password-file", str(password))
        wanted = {("plain", "orders", 0): 3, ("deleted", "orders", 0): None, ("kept", "orders", 0): 5,
                  ("kept", OFFSETS, 0): 1, "members": ["reader"]}
        for read in read_with_librdkafka, read_with_kafka_python:
            assert (found := read(rig, 1)) == wanted, f"{read.__name__}: {found}"
    assert [it["topic"] for it in rig.listing("topic", "list")] == ["orders"]
    listed = [(it["topic"], it["internal"]) for it in rig.listing("topic", "list", "--internal")]
    assert listed == [(OFFSETS, True), ("orders", False)], listed
    assert rig.ask("topic", "describe", OFFSETS)["partitions"][0]["log_end"] > 0


def assert_producer_is_throttled(rig, topic):
    pauses, errors = [], []
    producer = Producer(rig.client(client_id="slow", throttle_cb=pauses.append))
    producer.list_topics(topic, TIMEOUT_SECONDS)
    start = time.monotonic()
    for size in RECORD_BYTES:
        producer.produce(topic, bytes(size), callback=lambda error, _: errors.append(error))
        assert producer.flush(TIMEOUT_SECONDS) == 0
    assert errors == [None] * len(RECORD_BYTES), errors
    assert (seconds := time.monotonic() - start) > 4, seconds
    assert any(pause.throttle_time > 0 for pause in pauses), pauses


def quotas_slow_down_producers_and_consumers(rig):
    rig.ask("quota", "set", "--client-id=slow", f"--producer-byte-rate={RATE}",
            f"--consumer-byte-rate={RATE}")
    assert_producer_is_throttled(rig, "orders")
    for client_id, is_throttled in ("fast", False), ("slow", True):
        pauses, offsets, start = [], [], time.monotonic()
        with rig.consumer("none", client_id=client_id, throttle_cb=pauses.append) as consumer:
            consumer.assign([TopicPartition("orders", 0, 0)])
            until("all records", lambda consumer=consumer, offsets=offsets:
                  offsets.extend(it.offset() for it in consumer.consume(100, 0.05))
                  or len(offsets) >= len(RECORD_BYTES))
        assert offsets == list(range(len(RECORD_BYTES))), offsets
        assert any(pause.throttle_time > 0 for pause in pauses) == is_throttled, pauses
    assert (seconds := time.monotonic() - start) > 4, seconds
    for quota in "producer_byte_rate", "consumer_byte_rate":
        for name in "requests", "seconds":
            assert rig.metric(f"quota_throttled_{name}_total", 1, quota=quota) > 0
    assert rig.metric("quota_entities", 1) == 1


def a_cluster_keeps_and_replicates_the_quotas_of_its_founder(rig):
    before = rig.listing("quota", "list")
    rig.stop(1)
    # An election at an unknown time could fail a commit, which librdkafka retries only twice.
    rig.common += STEADY
    rig.form()
    assert before and all(rig.listing("quota", "list", node=node) == before for node in rig.running)
    rig.ask("quota", "delete", "--client-id=slow", "--yes", node=2)
    wanted = rig.ask("quota", "set", "--default-user", "--client-id=slow", f"--producer-byte-rate={RATE}",
                     node=3)
    for node in rig.running:
        until(f"the quota on node {node}",
              lambda node=node: rig.listing("quota", "list", node=node) == [wanted])
    rig.create_with_flags("spread")
    assert_producer_is_throttled(rig, "spread")
    rig.check_goes_on("orders")
    assert rig.listing("quota", "list") == [wanted]


def the_offsets_topic_of_a_cluster_follows_its_leaders(rig):
    def is_spread():
        rig.ask("cluster", "elect")
        partitions = rig.eventually("topic", "describe", OFFSETS)["partitions"]
        return {it["leader"] for it in partitions} == {1, 2, 3}
    until("a leader on every node", is_spread)
    wanted = {(f"group-{number}", "orders", 0): number for number in range(4)}
    for (group, _, _), offset in wanted.items():
        rig.commit(group, "orders", offset)
    wanted["plain", "orders", 0] = 3
    assert wanted.items() <= (found := read_with_kafka_python(rig, 16)).items(), found
    rig.stop(rig.leader(OFFSETS), signal.SIGTERM)
    assert wanted.items() <= (found := read_with_librdkafka(rig, 16)).items(), found


def a_stateless_broker_keeps_quotas_and_offsets_in_its_store(rig):
    rig.use_directory()
    rig.single("--stateless")
    rig.create_with_flags("orders")
    quota = rig.ask("quota", "set", "--for-user", SECRET_USER, "--consumer-byte-rate=1MiB")
    rig.commit("before", "orders", 1)
    rig.stop(1)
    rig.single("--stateless")
    rig.commit("after", "orders", 2)
    assert rig.listing("quota", "list") == [quota]
    wanted = {("before", "orders", 0): 1, ("after", "orders", 0): 2}
    assert (found := read_with_librdkafka(rig, 1)) == wanted, found
    rig.check_goes_on("orders")


SUITES = [
    # Each of these tests continues with the data of those before it.
    Suite([the_offsets_topic_shows_groups_and_only_committed_offsets,
           quotas_slow_down_producers_and_consumers,
           a_cluster_keeps_and_replicates_the_quotas_of_its_founder,
           the_offsets_topic_of_a_cluster_follows_its_leaders]),
    Suite([a_stateless_broker_keeps_quotas_and_offsets_in_its_store]),
]

if __name__ == "__main__":
    asked = options(__doc__).parse_args()
    with workspace() as folder:
        run_suites(asked, folder, SUITES, Rig)
