#!/usr/bin/env python3
"""Writes far more than the broker keeps on disk, and reads all of it from the start with Kafka's clients.

    target/clients/venv/bin/python3 tests/clients/tiered.py --thalweg target/release/thalweg \\
        --megabytes 1024 --local-megabytes 64 --outage-seconds 300

The broker is killed half-way, a part of what it has is merged, and in the end its data directory is deleted:
`thalweg recover` makes another one from the object store, in which a consumer group goes on where it had
committed, and no producer gets an id that another one had.

Then another broker's store is away while producers go on: they are slowed when as much waits for it as may, and
nothing fails or is lost.

Needs confluent-kafka, which `tests/clients/install` puts below --home, kcat, and MinIO, which
`tests/install/stores` puts below --stores. Without MinIO the store is a folder, which is never away.
"""

import json
import signal
import subprocess
import time
from functools import partial

from bucket import minio
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from harness.operated import Operated
from harness.runner import Suite, needs, options, run_suites, workspace
from wire import producer_ids

TOPIC, GROUP, PARTITIONS, VALUE_BYTES = "long", "readers", 2, 1000
#: Small files and objects, so that much happens to few bytes.
SETTINGS = ["engine.cache.bytes=50331648", "tier.object_bytes_max=1048576",
            "tier.upload_bytes_min=524288", "tier.upload_age_max_ms=200", "tier.check_interval_ms=1000",
            "tier.gc_grace_ms=2000"]
#: Stand for the first offset on disk, and the last in the store, where a time is asked for (KIP-405, KIP-1005).
EARLIEST_LOCAL, LATEST_TIERED = -4, -5
PATIENCE_SECONDS = 300
#: More producer ids than the broker notes at once: their last note may be on the disk only when that is lost.
IDS = 1001
#: Little may wait for the store; and it is given up soon, so that a short outage has several attempts.
OUTAGE = ["tier.backlog_bytes_max=8388608", "store.requests.timeout_ms=3000", "store.requests.deadline_ms=3000"]
#: Records of each partition that are sent at a time while the store is away: a quarter of what may wait.
STEP = 1000


def value(partition, number):
    return b"%d %d " % (partition, number) + bytes([97 + number % 26]) * VALUE_BYTES


def create(address, local_megabytes):
    """Makes the topic, of which the disk keeps so much."""
    local_bytes = (local_megabytes << 20) // PARTITIONS
    topic = NewTopic(TOPIC, PARTITIONS, 1, config={"remote.storage.enable": "true", "retention.ms": "-1",
                                                   "local.retention.bytes": str(local_bytes)})
    admin = AdminClient({"bootstrap.servers": address})  # its answers go with it
    admin.create_topics([topic])[TOPIC].result()


def produce(address, start, end):
    """Appends records `start` to `end` to each partition; each has to get its own number as its offset.

    Returns how many answers the broker held back to slow us down.
    """
    wrong, waits = [], []

    def done(error, message):
        if error or message.value() != value(message.partition(), message.offset()):
            wrong.append(error or message.offset())

    producer = Producer({"bootstrap.servers": address, "enable.idempotence": True, "log_level": 2,
                         "throttle_cb": lambda event: waits.append(event.throttle_time)})
    for number in range(start, end):
        for partition in range(PARTITIONS):
            while True:
                try:
                    producer.produce(TOPIC, value(partition, number), partition=partition, on_delivery=done)
                    break
                except BufferError:
                    producer.poll(0.1)
        producer.poll(0)
    assert producer.flush(PATIENCE_SECONDS) == 0 and not wrong, f"not where they should be: {wrong[:5]}"
    return sum(wait > 0 for wait in waits)


def check_kcat(address, end):
    """The number of records that kcat does not find where they should be, from the start on."""
    wrong = 0
    for partition in range(PARTITIONS):
        command = ["kcat", "-C", "-q", "-m", str(PATIENCE_SECONDS), "-b", address, "-t", TOPIC, "-p", str(partition),
                   "-o", "beginning", "-e", "-f", "%o %s\\n"]
        count = 0
        with subprocess.Popen(command, stdout=subprocess.PIPE) as kcat:
            for count, line in enumerate(kcat.stdout, 1):
                wrong += count > end or line != b"%d %s\n" % (count - 1, value(partition, count - 1))
        assert kcat.returncode == 0, f"kcat ended with {kcat.returncode}"
        wrong += max(end - count, 0)
    return wrong


def check_consumer(address, start, end, group):
    """Likewise with a consumer; it begins where its group has committed if `start` is not given."""
    consumer = Consumer({"bootstrap.servers": address, "group.id": group, "enable.auto.commit": False,
                         "auto.offset.reset": "error", "log_level": 2})
    committed = [one.offset for one in consumer.committed([TopicPartition(TOPIC, p) for p in range(PARTITIONS)])]
    begin = OFFSET_BEGINNING if start is not None else None
    starts = [start if start is not None else offset for offset in committed]
    consumer.assign([TopicPartition(TOPIC, p, begin if begin is not None else starts[p]) for p in range(PARTITIONS)])
    following, wrong, deadline = list(starts), 0, time.monotonic() + PATIENCE_SECONDS
    while min(following) < end and time.monotonic() < deadline:
        for message in consumer.consume(1000, timeout=1):
            assert not message.error(), message.error()
            partition = message.partition()
            wrong += message.offset() != following[partition]
            wrong += message.value() != value(partition, following[partition])
            following[partition] = message.offset() + 1
            deadline = time.monotonic() + PATIENCE_SECONDS
    consumer.close()
    return wrong + sum(end - one for one in following)


def commit(address, offset):
    consumer = Consumer({"bootstrap.servers": address, "group.id": GROUP, "log_level": 2})
    places = [TopicPartition(TOPIC, partition, offset) for partition in range(PARTITIONS)]
    consumer.commit(offsets=places, asynchronous=False)
    consumer.close()


def wait_for(address, place, least):
    """Waits until this place is so far on in each partition."""
    consumer = Consumer({"bootstrap.servers": address, "group.id": "asks", "log_level": 2})
    places = [TopicPartition(TOPIC, partition, place) for partition in range(PARTITIONS)]
    deadline = time.monotonic() + PATIENCE_SECONDS
    while min(found := [one.offset for one in consumer.offsets_for_times(places, timeout=PATIENCE_SECONDS)]) < least:
        assert time.monotonic() < deadline, f"place {place} is at {found}, and should be at {least}"
        time.sleep(0.2)
    consumer.close()


def doubts(thalweg, store):
    """How many of doctor's checks of a store it fails. To be slow is a warning only."""
    command = [thalweg, "doctor", "--json", "--only", "clock-source", "--store", store]
    report = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=False).stdout)
    checks = [check for check in report["checks"] if check["topic"] == "object-store"]
    for check in checks:
        print(f"doctor on the store: {check['title']}: {check['found']} ({check['reason']})")
    return 2 - sum(check["verdict"] in ("pass", "warn") for check in checks)


def lose_the_disk(broker, asked):
    """What is wrong, by what was done."""
    records = asked.megabytes * 1024 * 1024 // (VALUE_BYTES + 100) // PARTITIONS
    create(broker.address(), asked.local_megabytes)
    ids = producer_ids(broker.address(), 1)
    half, found = records // 2, {}
    produce(broker.address(), 0, half)
    broker.restart_all()
    produce(broker.address(), half, records)
    commit(broker.address(), records // 3)
    wait_for(broker.address(), EARLIEST_LOCAL, records // 2)
    found["records that kcat misses, from the start"] = check_kcat(broker.address(), records)
    found["records that a consumer misses, from the start"] = check_consumer(broker.address(), 0, records, "other")
    wait_for(broker.address(), LATEST_TIERED, records - 1)
    broker.await_metadata_upload(broker.partition("__consumer_offsets")["log_end"])
    ids |= producer_ids(broker.address(), IDS)
    broker.stop(1)
    broker.recover()
    broker.single()
    found["producer ids given out again after the disk was lost"] = len(ids & producer_ids(broker.address(), IDS))
    found["records that a group misses after the disk was lost"] = check_consumer(broker.address(), None, records, GROUP)
    produce(broker.address(), records, records + 100)
    found["records missing in all"] = check_kcat(broker.address(), records + 100)
    return found


def outlive_the_store(broker, bucket, asked):
    """Likewise, with a store that is away for a while."""
    create(broker.address(), asked.local_megabytes)
    found = {"answers held back while the store keeps up": produce(broker.address(), 0, STEP)}
    wait_for(broker.address(), LATEST_TIERED, STEP - 1)
    bucket.go_away()
    end, began, slowed = STEP, time.monotonic(), 0
    while (away := time.monotonic() - began) < asked.outage_seconds or not slowed:
        assert away < asked.outage_seconds + PATIENCE_SECONDS, f"nobody was slowed in {away:.0f} s"
        slowed += produce(broker.address(), end, end + STEP)
        end += STEP
        time.sleep(0.2)
    bucket.come_back()
    print(f"the store was away for {away:.0f} s: {end - STEP} records for each partition, {slowed} answers held back")
    wait_for(broker.address(), LATEST_TIERED, end - 1)
    deadline = time.monotonic() + PATIENCE_SECONDS
    while produce(broker.address(), end, end + STEP):
        assert time.monotonic() < deadline, "producers are slowed though the store is back"
        end += STEP
    end += STEP
    found["records that kcat misses after the store was away"] = check_kcat(broker.address(), end)
    found["records that a consumer misses after the store was away"] = check_consumer(broker.address(), 0, end, "other")
    return found


def set_up(asked, bucket, broker):
    broker.asked, broker.bucket = asked, bucket
    broker.store = bucket.url(broker.folder.name) if bucket else f"file://{broker.folder}/store"
    broker.common += [*SETTINGS, f"store.url={broker.store}"]


@needs("MinIO")
def doctor_accepts_the_store(broker):
    assert not doubts(broker.thalweg, broker.store)


@needs("kcat")
def records_offsets_and_producer_ids_survive_a_lost_disk(broker):
    broker.single()
    assert not any((wrong := lose_the_disk(broker, broker.asked)).values()), wrong
    broker.check_goes_on(TOPIC)
    broker.stop(1, signal.SIGTERM)


@needs("MinIO", "kcat")
def an_outage_of_the_store_slows_producers_and_loses_nothing(broker):
    broker.common += OUTAGE
    broker.single()
    assert not any((wrong := outlive_the_store(broker, broker.bucket, broker.asked)).values()), wrong
    broker.stop(1, signal.SIGTERM)


def main():
    arguments = options(__doc__)
    arguments.add_argument("--megabytes", type=int, default=64, help="how much is written")
    arguments.add_argument("--local-megabytes", type=int, default=4, help="how much of it the disk keeps")
    arguments.add_argument("--outage-seconds", type=int, default=10, help="how long a store is away; 0: never")
    asked = arguments.parse_args()
    if asked.local_megabytes * 2 >= asked.megabytes:
        arguments.error("--local-megabytes has to be less than half of --megabytes, or nothing leaves the disk")
    with workspace() as folder, minio(asked.stores, folder, "tiered topics on S3") as bucket:
        tests = [records_offsets_and_producer_ids_survive_a_lost_disk, doctor_accepts_the_store]
        if asked.outage_seconds:
            tests.append(an_outage_of_the_store_slows_producers_and_loses_nothing)
        # One at a time: the outage stops the store for all.
        suites = [Suite([test], partial(set_up, asked, bucket)) for test in tests]
        run_suites(asked, folder, suites, Operated, together=1)


if __name__ == "__main__":
    main()
