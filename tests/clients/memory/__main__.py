"""A seeded campaign against brokers with default settings, in cgroups of 128 and 256 MiB.

A crowd of clients mixes all kinds of requests, partition counts, batch sizes, compression and stalls. No
broker may be killed or store a record twice, and librdkafka at its defaults must be served all the time.
The seed decides what each thread of the crowd does, but not the timing. It needs root, for the cgroups.
"""

import itertools
import random
import sys
import threading
import time
from collections import Counter
from concurrent import futures

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from deployment.container import Containers, client, cluster, create, single, wait
from harness.runner import Suite, options, report, run_suites, workspace
from memory.crowd import ACTIONS, ALWAYS, MIB, RECORD_BYTES
from memory.schemas import kinds
from rig import memory_group

THREADS = 5
#: It bounds the disk space, before compression.
BYTES_MAX = 700 * MIB
#: A stalled client must lose its memory long before `limits.client_timeout_ms` closes its connection.
ROUND_TRIP_SECONDS_MAX = 15
LARGE_BATCHES = f"max.message.bytes={8 * MIB}"


def create_wide(rig, partitions):
    """Returns the number of partitions, which it lowers until the broker has room for them."""
    try:
        create(rig, "wide", LARGE_BATCHES, partitions=partitions)
    except AssertionError as refusal:
        if "memory limit" not in str(refusal):
            raise
        return create_wide(rig, partitions * 3 // 4)
    return partitions


class Campaign:
    """What the threads share. A record is its topic, partition and key."""

    def __init__(self, rig, dice):
        self.rig, self.client, self.began = rig, client(rig), time.time()
        self.is_over, self.lock, self.keys = threading.Event(), threading.Lock(), itertools.count()
        self.stored, self.aborted, self.counts, self.sent_bytes = [], [], Counter(), 0
        # Each run has its own mix, because an even one would never fill any single bound.
        self.actions = ALWAYS + dice.choices(ACTIONS, k=6)
        self.record_bytes = [dice.choice(RECORD_BYTES[:5]), *dice.choices(RECORD_BYTES, k=2)]
        self.topics = {"one": 1, "dozen": 12, "compacted": 3, "hundreds": 300}
        for topic, partitions in self.topics.items():
            policy = "compact" if topic == "compacted" else "delete"
            create(rig, topic, f"cleanup.policy={policy}", LARGE_BATCHES, partitions=partitions)
        self.topics["wide"] = create_wide(rig, dice.choice([1000, 4000, 8000]) // len(rig.running))
        #: No topic has records in later partitions, so consumers of those are idle.
        self.written_max = dice.choice([self.topics["wide"] // 10, self.topics["wide"] - 1])
        self.unsent = kinds(rig.address())
        dice.shuffle(self.unsent)
        self.kinds = itertools.cycle(list(self.unsent))

    def address(self, dice):
        return self.rig.address(dice.choice(list(self.rig.running)))

    def topic(self, dice):
        return dice.choice(list(self.topics.items()))

    def topic_to_write(self, dice):
        topic, partitions = self.topic(dice)
        return topic, min(partitions, self.written_max)

    def new_key(self):
        return b"key-%d" % next(self.keys)

    def next_kind(self):
        with self.lock:
            del self.unsent[:1]
            return next(self.kinds)

    def allowance(self, length, count):
        with self.lock:
            count = min(count, (BYTES_MAX - self.sent_bytes) // length)
            self.sent_bytes += count * length
            return count

    def count(self, outcome):
        with self.lock:
            self.counts[outcome] += 1

    def note(self, text):
        with open(self.rig.folder / "actions.log", "a") as log:
            log.write(f"{time.strftime('%T', time.gmtime())} {text}\n")

    def act(self, dice):
        while not self.is_over.is_set():
            action = dice.choice(self.actions)
            self.note(action.__name__)
            action(self, random.Random(dice.random()))


class Bystander:
    """A producer and a member of a group, both with librdkafka's defaults."""

    def __init__(self, rig):
        create(rig, "bystander", partitions=3)
        self.rig, self.sent, self.seconds_max = rig, 0, 0
        self.producer = Producer(client(rig))
        self.consumer = Consumer(client(rig) | {"group.id": "bystander", "auto.offset.reset": "earliest"})
        self.consumer.subscribe(["bystander"])
        self.round_trip()
        self.seconds_max = 0

    def round_trip(self):
        began, key, outcomes = time.monotonic(), b"%d" % self.sent, []
        value = bytes(500_000 if self.sent % 10 == 9 else 100)
        self.producer.produce("bystander", value, key, on_delivery=lambda error, _: outcomes.append(error))
        self.sent += 1
        while not (record := self.consumer.poll(0.1)):
            self.rig.check_alive()
            assert self.sent == 1 or time.monotonic() - began < ROUND_TRIP_SECONDS_MAX, \
                f"the bystander's record {self.sent} is late, acknowledged: {not self.producer.flush(0)}"
        self.seconds_max = max(self.seconds_max, time.monotonic() - began)
        assert not record.error() and record.key() == key, (record.error(), record.key(), key)
        wait(self.rig, lambda: not self.producer.flush(0.1))
        assert outcomes == [None], outcomes


def read_all(campaign):
    """Counts the committed records. Those of a retry have a value in place of a key."""
    settings = {"group.id": "check", "enable.auto.commit": False, "enable.partition.eof": True,
                "fetch.queue.backoff.ms": 10}
    consumer, found = Consumer(campaign.client | settings), Counter()
    unread = {(topic, index) for topic, count in campaign.topics.items() for index in range(count)}
    consumer.assign([TopicPartition(*it, 0) for it in unread])

    def has_all():
        for record in consumer.consume(1000, 0.1):
            if not record.error():
                found[record.topic(), record.partition(), record.key() or record.value()] += 1
            elif record.error().code() == KafkaError._PARTITION_EOF:
                unread.discard((record.topic(), record.partition()))
        # A transaction that its producer has left holds back later records until its timeout.
        return not unread and all(it in found for it in campaign.stored)
    wait(campaign.rig, has_all)
    consumer.close()
    return found


def a_crowd_neither_kills_the_broker_nor_starves_a_client(rig):
    mib, seconds = rig.confined[1].mib, asked.seconds or (60 if rig.is_full else 30)
    report(f"seed {asked.seed}, {mib} MiB, {seconds} s")
    bystander, campaign = Bystander(rig), Campaign(rig, random.Random(asked.seed))
    # After a failure, the threads may be stuck until the broker is stopped, so nothing waits for them.
    threads = futures.ThreadPoolExecutor(THREADS)
    crowd = [threads.submit(campaign.act, random.Random(f"{asked.seed} {it}")) for it in range(THREADS)]
    end, resident_kib = time.monotonic() + seconds, 0
    try:
        while (time.monotonic() < end or campaign.unsent) and not any(it.done() for it in crowd):
            bystander.round_trip()
            if (kib := max(rig.counter("status", "RssAnon", it) for it in rig.running)) > resident_kib:
                resident_kib = kib
                campaign.note(f"a broker has {kib >> 10} MiB")
            time.sleep(0.1)
    finally:
        campaign.is_over.set()
    wait(rig, lambda: not futures.wait(crowd, 0.1).not_done)
    for it in crowd:
        it.result()
    bystander.consumer.close()
    report(f"at most {resident_kib >> 10} MiB of anonymous memory; {bystander.sent} round trips of at most "
           f"{bystander.seconds_max:.1f} s; the crowd: {dict(campaign.counts)}")
    # The recovery must fit the limit too.
    rig.restart_all()
    found = read_all(campaign)
    assert campaign.stored and max(found.values()) == 1, found.most_common(5)
    assert not found.keys() & campaign.aborted, "a reader has got aborted records"


TESTS = [a_crowd_neither_kills_the_broker_nor_starves_a_client]
SUITES = [
    *(Suite(TESTS, single(mib), f"single, {mib} MiB") for mib in (128, 256)),
    *(Suite(TESTS, single(mib, mode=mode), f"{mode}, {mib} MiB", full=True)
      for mib in (128, 256) for mode in ("tiered", "hybrid", "diskless")),
    *(Suite(TESTS, cluster(mib), f"cluster, {mib} MiB", full=True) for mib in (128, 256)),
]

parser = options(__doc__)
parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
parser.add_argument("--seconds", type=int, help="of each run: 30, or 60 with --full")
asked = parser.parse_args()
if not memory_group():
    print("!! NOT RUN: a crowd under a memory limit (it needs root, and a cgroup with the memory controller)")
    sys.exit()
with workspace() as folder:
    run_suites(asked, folder, SUITES, Containers, together=1)
