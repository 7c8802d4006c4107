"""Producers and a consumer group that go on whatever happens to the broker, and remember what they were told.

Their threads are daemons, so that a test that fails can end.
"""

import collections
import random
import sys
import threading
import time
import traceback

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, Producer, TopicPartition
from harness.operated import CLIENT
from wire import STALE_METADATA

PARTITIONS, PRODUCERS, MEMBERS = 6, 3, 2
#: A value has its producer, its number, and up to so many bytes besides.
FILL_BYTES = 4000
#: Longest that everything may take to come to rest, seconds.
PATIENCE_SECONDS = 300
#: Records that a producer has unacknowledged at most, so that no backlog builds up while a broker is away.
WINDOW = 60


class Producers:
    """Idempotent ones, each with numbers of its own in each partition."""

    def __init__(self, address, topic):
        self.address, self.topic = address, topic
        #: Beyond this count they only trickle, which leaves the cores to the brokers while a test waits.
        self.busy_until = 0
        #: By producer and partition: the offset of each number.
        self.acknowledged = [[{} for _ in range(PARTITIONS)] for _ in range(PRODUCERS)]
        #: All together, and what went wrong.
        self.count, self.errors, self.ending = 0, collections.Counter(), threading.Event()
        self.threads = [threading.Thread(target=self.produce, args=(index,), daemon=True) for index in range(PRODUCERS)]
        for thread in self.threads:
            thread.start()

    def produce(self, index):
        producer = Producer({**CLIENT, "bootstrap.servers": self.address, "enable.idempotence": True})
        numbers, choose = [0] * PARTITIONS, random.Random(index)
        while not self.ending.is_set():
            is_busy = self.count < self.busy_until
            for _ in range(min(choose.randrange(40) if is_busy else 1, WINDOW - len(producer))):
                partition = choose.randrange(PARTITIONS)
                self.send(producer, index, partition, numbers[partition], b"." * choose.randrange(FILL_BYTES))
                numbers[partition] += 1
            time.sleep(0.02 if is_busy else 0.25)
            producer.poll(0)
        self.errors["no answer"] += producer.flush(PATIENCE_SECONDS)

    def send(self, producer, index, partition, number, fill):
        def done(error, message):
            if error:
                self.errors[error.str()] += 1
            else:
                self.count += 1
                # A batch whose response was lost, and which a later one has acknowledged, has no offset.
                self.acknowledged[index][partition][number] = -1 if message.offset() is None else message.offset()

        producer.produce(self.topic, b"%d %d %s" % (index, number, fill), partition=partition, on_delivery=done)

    def demand(self, more):
        """Returns the count after so many more records. The fault that follows them finds others in flight."""
        wanted = self.count + more
        self.busy_until = wanted + PRODUCERS * WINDOW
        return wanted

    def wait_for(self, more):
        """Waits until so many more records are acknowledged, however slow the machine is."""
        wanted, end = self.demand(more), time.monotonic() + PATIENCE_SECONDS
        while self.count < wanted:
            assert time.monotonic() < end, f"nothing was acknowledged for {PATIENCE_SECONDS} s: {self.errors}"
            time.sleep(0.01)

    def end(self):
        """Waits until everything is acknowledged; returns how many records never were."""
        self.ending.set()
        for thread in self.threads:
            thread.join()
        print(*(f"{count} records: {error}" for error, count in self.errors.items() if count), sep="\n")
        return self.errors.total()


class Group:
    """Members that commit what they have read, and come and go."""

    def __init__(self, address, topic):
        self.address, self.topic = address, topic
        self.lock, self.ends = threading.Lock(), None
        self.commits = self.again = self.skipped = self.behind = 0
        #: By partition: the end of what was read, and of what is surely committed.
        self.read, self.committed = [0] * PARTITIONS, [0] * PARTITIONS
        self.threads = [threading.Thread(target=self.member, args=(index,), daemon=True) for index in range(MEMBERS)]
        for thread in self.threads:
            thread.start()

    def member(self, index):
        choose, end = random.Random(index), None
        while not self.done():
            consumer = Consumer({**CLIENT, "bootstrap.servers": self.address, "group.id": self.topic,
                                 "auto.offset.reset": "earliest", "enable.auto.commit": False})
            positions = {}
            # What was read before is not a partition's place any more once it is assigned again.
            consumer.subscribe([self.topic], on_assign=lambda *_: positions.clear(), on_revoke=lambda *_: positions.clear())
            leave = time.monotonic() + choose.uniform(10, 30)
            while time.monotonic() < leave and not self.done():
                for message in consumer.consume(500, 0.2):
                    if not message.error():
                        self.take(positions, message.partition(), message.offset())
                if choose.randrange(3) == 0:
                    self.commit(consumer, positions)
            consumer.close()
            if self.ends is not None:
                end = end or time.monotonic() + PATIENCE_SECONDS
                if time.monotonic() > end:
                    return

    def take(self, positions, partition, offset):
        with self.lock:
            if partition not in positions:
                self.behind += offset < self.committed[partition]
            self.skipped += max(0, offset - positions.get(partition, self.read[partition]))
            self.again += offset < self.read[partition]
            self.read[partition] = max(self.read[partition], offset + 1)
            positions[partition] = offset + 1

    def commit(self, consumer, positions):
        wanted = [TopicPartition(self.topic, partition, offset) for partition, offset in positions.items()]
        if not wanted:
            return
        try:
            done = consumer.commit(offsets=wanted, asynchronous=False)
        except KafkaException:
            return  # the broker is away, or the partitions are somebody else's by now
        with self.lock:
            for place in done:
                if not place.error:
                    self.committed[place.partition] = max(self.committed[place.partition], place.offset)
                    self.commits += 1

    def done(self):
        return self.ends is not None and self.read == self.ends

    def end(self, ends):
        """Waits until the group has read everything: up to these offsets."""
        self.ends = ends
        for thread in self.threads:
            thread.join(2 * PATIENCE_SECONDS)
            if thread.is_alive():
                stack = "".join(traceback.format_stack(sys._current_frames()[thread.ident]))
                raise AssertionError(f"a member of the group hangs in\n{stack}")
        self.skipped += sum(end - read for end, read in zip(ends, self.read))


def end_offset(reader, place):
    """librdkafka does not retry this query while the partition's leader is still opening it."""
    end = time.monotonic() + PATIENCE_SECONDS
    while True:
        try:
            return reader.get_watermark_offsets(place, PATIENCE_SECONDS)[1]
        except KafkaException as failure:
            if failure.args[0].code() not in STALE_METADATA or time.monotonic() > end:
                raise
        time.sleep(0.05)


def read_all(address, topic):
    """By partition: producer and number of each record, in the order of offsets."""
    reader = Consumer({"bootstrap.servers": address, "group.id": "judge", "enable.auto.commit": False})
    places = [TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in range(PARTITIONS)]
    ends = [end_offset(reader, place) for place in places]
    found, last = [[] for _ in places], time.monotonic()
    reader.assign(places)
    while [len(values) for values in found] != ends:
        assert time.monotonic() - last < PATIENCE_SECONDS, f"{ends} records to read, and no more come"
        for message in reader.consume(1000, 1):
            assert not message.error(), message.error()
            values = found[message.partition()]
            assert message.offset() == len(values), f"offset {message.offset()} behind {len(values)} records"
            producer, number, _ = message.value().split(b" ", 2)
            values.append((int(producer), int(number)))
            last = time.monotonic()
    reader.close()
    return found
