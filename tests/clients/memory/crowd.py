"""What the other clients do to a broker. Each action takes the campaign and its own random generator."""

import socket
import struct
import time
from contextlib import ExitStack, contextmanager, suppress
from functools import partial

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic
from memory.schemas import Request
from protocol.batches import FETCH, PRODUCE, batch
from rig import split
from wire import INIT_PRODUCER_ID, LIST_OFFSETS, Response, string

MIB = 1 << 20
CODECS = "none", "gzip", "snappy", "lz4", "zstd"
RECORD_BYTES = 100, 4000, 64 << 10, 900_000, 3 * MIB, 7 * MIB, 7 * MIB, 20 * MIB
#: What a client may be told under a memory limit. It gives up after a timeout while it is asked to retry.
REFUSALS = {KafkaError.MSG_SIZE_TOO_LARGE, KafkaError._MSG_TIMED_OUT, KafkaError.NOT_ENOUGH_REPLICAS,
            KafkaError._TIMED_OUT, KafkaError._TIMED_OUT_QUEUE, KafkaError._PURGE_QUEUE,
            KafkaError._PURGE_INFLIGHT, KafkaError.POLICY_VIOLATION}
PATIENCE_MS = 15_000


def frame(key, version, body):
    return struct.pack(">ihhih", len(body) + 10, key, version, 0, -1) + body


def of_partitions(topic, indexes, fields):
    """An array of one topic, with the same fields for each partition."""
    partitions = b"".join(struct.pack(">i", it) + fields for it in indexes)
    return struct.pack(">i", 1) + string(topic) + struct.pack(">i", len(indexes)) + partitions


def fetch(topic, indexes, partition_bytes):
    body = struct.pack(">iiiib", -1, 5000, 1, 50 * MIB, 0)
    return frame(FETCH, 4, body + of_partitions(topic, indexes, struct.pack(">qi", 0, partition_bytes)))


@contextmanager
def connections(campaign, dice, requests):
    """Up to 40 connections that have sent these bytes, as far as the broker reads them in two seconds."""
    with ExitStack() as stack:
        opened = []
        for _ in range(dice.choice([2, 12, 40])):
            opened.append(it := stack.enter_context(socket.socket()))
            it.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 << 10)
            it.connect(split(campaign.address(dice)))
            it.setblocking(False)
        unsent, end = dict.fromkeys(opened, memoryview(requests)), time.monotonic() + 2
        while unsent and time.monotonic() < end:
            for it, rest in list(unsent.items()):
                try:
                    unsent[it] = rest[it.send(rest):]
                except BlockingIOError:
                    continue
                except ConnectionError:
                    unsent[it] = b""
            unsent = {it: rest for it, rest in unsent.items() if rest}
            time.sleep(0.01)
        yield opened


def stall(campaign, dice, requests):
    with connections(campaign, dice, requests):
        campaign.is_over.wait(dice.choice([1, 3, 8]))


def read_along(campaign, dice, requests, seconds):
    with connections(campaign, dice, requests) as opened:
        for _ in range(int(seconds * 20)):
            for it in opened:
                with suppress(BlockingIOError, ConnectionError):
                    it.recv(MIB)
            campaign.is_over.wait(0.05)


def consumers_stop_reading(campaign, dice):
    topic, partitions = campaign.topic(dice)
    request = fetch(topic, range(partitions), dice.choice([MIB, 50 * MIB]))
    stall(campaign, dice, request * dice.choice([1, 8]))


def consumers_wait_for_records(campaign, dice):
    empty = range(campaign.written_max, campaign.topics["wide"])
    read_along(campaign, dice, fetch("wide", empty, MIB) * 2, 4)


def producers_stop_in_a_request(campaign, dice):
    length = dice.choice(RECORD_BYTES[3:])
    records = of_partitions("scratch-0", [0], struct.pack(">i", length) + bytes(length))
    request = frame(PRODUCE, 3, struct.pack(">hhi", -1, -1, 30_000) + records)
    stall(campaign, dice, request[:dice.choice([100, len(request) // 2, -1])])


def consumers_seek_by_time(campaign, dice):
    topic, partitions = campaign.topic(dice)
    when_ms = int(1000 * dice.uniform(campaign.began, time.time()))
    body = struct.pack(">i", -1) + of_partitions(topic, range(partitions), struct.pack(">q", when_ms))
    read_along(campaign, dice, frame(LIST_OFFSETS, 1, body), 1)


def tools_send_other_requests(campaign, dice):
    """The kinds come in turn, so that a run sends each."""
    for _ in range(8):
        schema, versions = campaign.next_kind()
        elements = dice.choice([1, 30, 3000])
        request = Request(dice, schema, dice.choice(versions), elements, list(campaign.topics))
        campaign.note(f"{schema['name']} {request.version} with {elements} elements")
        with connections(campaign, dice, request.frame * dice.choice([1, 3])):
            campaign.is_over.wait(0.2)


def a_producer_retries(campaign, dice):
    """It loses its connections, and sends its batch for many partitions again on each new one."""
    try:
        response = Response(campaign.address(dice), INIT_PRODUCER_ID, 0, struct.pack(">hi", -1, 60_000))
    except (ConnectionError, struct.error):  # the crowd has reached limits.connections_max
        return
    _throttle, error, producer = response.number(), response.number("h"), response.number("q")
    if not error:
        topic, partitions = campaign.topic_to_write(dice)
        records = batch([b"retried by %d" % producer], producer, 0)
        body = of_partitions(topic, range(min(partitions, 500)), struct.pack(">i", len(records)) + records)
        for _ in range(2):
            read_along(campaign, dice, frame(PRODUCE, 3, struct.pack(">hhi", -1, -1, 30_000) + body), 0.5)


def producer_of(campaign, dice, **settings):
    return Producer(campaign.client | {
        "enable.idempotence": True, "compression.type": dice.choice(CODECS), "message.max.bytes": 32 * MIB,
        "batch.size": dice.choice([16_384, MIB, 4 * MIB]), "message.timeout.ms": PATIENCE_MS, **settings})


def send_records(campaign, dice, producers):
    """Sends up to 40 MiB at once. Returns what was acknowledged, and whether that is everything."""
    (topic, partitions), length = campaign.topic_to_write(dice), dice.choice(campaign.record_bytes)
    value = dice.choice([dice.randbytes, bytes])(length)
    count, outcomes = campaign.allowance(length, min(1500, 40 * MIB // length)), []
    campaign.note(f"{len(producers)} producers send {count} records of {length} B to {topic}")

    def delivered(key, error, record):
        outcomes.append((error, (topic, record.partition(), key)))
    for number in range(count):
        key = campaign.new_key()
        with suppress(KafkaException):  # its transaction has failed
            producers[number % len(producers)].produce(topic, value, key, dice.randrange(partitions),
                                                       on_delivery=partial(delivered, key))
    while sum(it.flush(0.05) for it in producers):
        campaign.rig.check_alive()
    for error, _ in outcomes:
        campaign.count(error.name() if error else "acknowledged")
        assert not error or error.code() in REFUSALS, error
    acknowledged = [record for error, record in outcomes if not error]
    return acknowledged, len(acknowledged) == count


def producers_burst(campaign, dice):
    producers = [producer_of(campaign, dice) for _ in range(dice.choice([1, 3, 8]))]
    campaign.stored += send_records(campaign, dice, producers)[0]


def a_transaction_ends(campaign, dice):
    settings = {"transactional.id": campaign.new_key().decode(), "transaction.timeout.ms": 2 * PATIENCE_MS}
    producer = producer_of(campaign, dice, **settings)
    try:
        producer.init_transactions(PATIENCE_MS / 1000)
        producer.begin_transaction()
        acknowledged, is_whole = send_records(campaign, dice, [producer])
        commits = is_whole and dice.random() < 0.7
        (producer.commit_transaction if commits else producer.abort_transaction)(PATIENCE_MS / 1000)
        (campaign.stored if commits else campaign.aborted).extend(acknowledged)
    except KafkaException as failure:
        campaign.count(f"transaction: {failure.args[0].name()}")


def a_group_catches_up(campaign, dice):
    group, topic = campaign.new_key().decode(), campaign.topic(dice)[0]
    settings = {"group.id": group, "auto.offset.reset": "earliest", "queued.max.messages.kbytes": 8192,
                "group.protocol": dice.choice(["classic", "consumer"]), "auto.commit.interval.ms": 500,
                "max.partition.fetch.bytes": dice.choice([MIB, 16 * MIB])}
    consumers = [Consumer(campaign.client | settings) for _ in range(dice.choice([1, 4]))]
    for it in consumers:
        it.subscribe([topic])
    for _ in range(50):
        for it in consumers:
            it.consume(200, 0)
        campaign.is_over.wait(0.1)
    admin = AdminClient(campaign.client)
    admin.describe_consumer_groups([group], request_timeout=5)[group].exception()
    for it in consumers:
        # A close that finds an assignment in its queue can hang with the GIL (librdkafka's issue 4884).
        it.unsubscribe()
        it.poll(0.1)
        it.close()


def a_topic_comes_and_goes(campaign, dice):
    admin, name = AdminClient(campaign.client), campaign.new_key().decode()
    failure = admin.create_topics([NewTopic(name, dice.choice([10, 1000, 4000, 10_000]))])[name].exception()
    assert not failure or failure.args[0].code() in REFUSALS, failure
    campaign.count(f"new topic: {failure.args[0].name()}" if failure else "new topic")
    admin.delete_topics([name])[name].exception()


ALWAYS = [producers_burst, producers_burst, tools_send_other_requests, tools_send_other_requests]
ACTIONS = [producers_burst, consumers_stop_reading, consumers_wait_for_records, producers_stop_in_a_request,
           consumers_seek_by_time, a_producer_retries, a_transaction_ends, a_group_catches_up,
           a_topic_comes_and_goes]
