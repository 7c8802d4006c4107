"""The clients of the soak test. The test repeats each of their steps on its own thread.

A cluster of three nodes and a single broker share one host and one MinIO. Each gets this load from
confluent-kafka, which has its defaults except for `enable.idempotence=true` and `auto.offset.reset=earliest`.
A record has 2,000 bytes.

- Seven topics of three partitions: 10 records a second for each partition. A local, a tiered, a hybrid and a
  diskless topic keep 10 minutes. Of three more local topics, one keeps 4 minutes, one keeps 8 MiB per
  partition, and one is compacted.
- Transactions: One every 3 s, with a group's offset and a record in each of the four modes. A fifth are
  aborted.
- Churn: A new topic, producer, client id and group every 12 s in the cluster, and every 3 s on the single
  broker, unless a round takes longer. Rounds use all modes and both group protocols, and half have a new
  transactional id. Topics are deleted after 90 s. Half of the groups are deleted, and the others are left to
  expire.
- Replays: Every 30 s, a new consumer reads the last 3 minutes of a partition, or all of a compacted one,
  without committing. Tiered and hybrid topics have a local retention of one minute.

The cluster is backed up every 8 minutes. Every 4 minutes, node 1 or node 2 gets `SIGKILL`, and stays down for
1 s or 20 s. **Node 3 and the single broker are never killed**, because a restart hides leaks.

The test retries a failed request. It logs each of these failures, goes on, and exits with 1 at the end:

- An acknowledged record is lost, corrupt, repeated, out of order, or not read within 5 minutes.
- A record of an open or aborted transaction is read, or only a part of a transaction.
- A long-lived idempotent producer reports a failed delivery.
- A broker panics or exits.
- A part of the load, a backup or the recovery from a kill does not succeed for 6 minutes.
- A series of samples grows.
- The kills leave more than 24 fences or 6 quarantined files each, on average.
- A quarantine exceeds its bound. The series of a node's files and bytes leave it out.
"""

import itertools
import random
import time
from collections import deque
from functools import partial

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from rig import TIMEOUT_SECONDS
from soak.audit import ABORTED, ACKNOWLEDGED, IN_DOUBT, OPEN, Audit

MINUTE_MS = 60_000
MODES = {"local": {}, "tiered": {"remote.storage.enable": "true", "local.retention.ms": MINUTE_MS},
         "hybrid": {"storage.mode": "hybrid", "local.retention.ms": MINUTE_MS},
         "diskless": {"storage.mode": "diskless"}}
LONG_LIVED = {mode: {**settings, "retention.ms": 10 * MINUTE_MS} for mode, settings in MODES.items()}
STREAMS = {**LONG_LIVED, "short": {"retention.ms": 4 * MINUTE_MS}, "sized": {"retention.bytes": 8 << 20},
           "compacted": {"cleanup.policy": "compact", "min.compaction.lag.ms": 4 * MINUTE_MS}}
LEDGERS = {f"ledger-{mode}": settings for mode, settings in LONG_LIVED.items()}
PARTITIONS, RECORD_BYTES, ABORTED_SHARE = 3, 2000, 0.2
#: A partition's first records have keys of their own, which compaction must keep. The rest share as many.
KEYS = 100
#: A partition gets no records while so many are unread.
UNREAD_MAX = 4000
#: Longer than the local retention, and shorter than every total one.
REPLAY_MS = 3 * MINUTE_MS
#: A short-lived topic lasts until it has an upload and a producer snapshot.
TOPIC_SECONDS, TOPIC_RECORDS = 90, 20
CALL_SECONDS = 90
FILL = random.Random(0).randbytes(2 * RECORD_BYTES)


def value(number):
    start = number % RECORD_BYTES
    return b"%12d" % number + FILL[start:start + RECORD_BYTES - 12]


def await_all(futures, tolerated):
    """A repeated admin request may find that the first attempt has succeeded."""
    for future in futures.values():
        try:
            future.result(CALL_SECONDS)
        except KafkaException as failure:
            if failure.args[0].code() != tolerated:
                raise


class Clients:
    """What the clients of one deployment share."""

    def __init__(self, name, bootstrap, results):
        self.name, self.results = name, results
        self.config = {"bootstrap.servers": bootstrap, "log_level": 2}
        self.admin = AdminClient(self.config)

    def fail(self, what, detail):
        self.results.fail(f"{self.name}: {what}", detail)

    def create(self, topics, partitions):
        new = [NewTopic(name, partitions, config={key: str(it) for key, it in settings.items()})
               for name, settings in topics.items()]
        await_all(self.admin.create_topics(new), KafkaError.TOPIC_ALREADY_EXISTS)

    def producer(self, config=()):
        return Producer({**self.config, "enable.idempotence": True, **dict(config)})

    def consumer(self, group, config=()):
        return Consumer({**self.config, "group.id": group, "auto.offset.reset": "earliest", **dict(config)})

    def poll(self, consumer):
        """Yields the partition, offset and number of the next records."""
        for message in consumer.consume(1000, 0.25):
            if message.error():
                self.results.retry(f"{self.name} consumer", message.error())
                continue
            partition, found = (message.topic(), message.partition()), message.value() or b""
            if found[:12].strip().isdigit() and found == value(number := int(found[:12])):
                yield partition, message.offset(), number
            else:
                self.fail("a record is corrupt", (partition, message.offset()))

    def numbers(self, consumer, last):
        """Reads one partition up to the record with the number `last`, or until the timeout."""
        found, end = [], time.monotonic() + TIMEOUT_SECONDS
        while (not found or found[-1] < last) and time.monotonic() < end:
            found += [number for _, _, number in self.poll(consumer)]
        return found


class Steady:
    """The topics that last: idempotent producers, a transactional one, a consumer group, and replays."""

    def __init__(self, clients, rate):
        clients.create(STREAMS, PARTITIONS)
        clients.create(LEDGERS, 1)
        self.clients, self.results, self.rate = clients, clients.results, rate
        self.streams = {(topic, index): itertools.count() for index in range(PARTITIONS) for topic in STREAMS}
        self.ledgers, self.transactions = [(topic, 0) for topic in LEDGERS], itertools.count()
        self.audit = Audit([*self.streams, *self.ledgers], clients.fail)
        self.latencies = {mode: deque(maxlen=100_000) for mode in MODES}
        self.positions, self.replays = {}, itertools.cycle(self.streams)
        # Responses come in order, so a shared producer would give every mode the latency of the slowest.
        self.producers, self.transactional = {mode: clients.producer() for mode in MODES}, None
        with clients.consumer("ledgers") as consumer:
            self.ledger_group = consumer.consumer_group_metadata()
        self.consumer = clients.consumer("audit")
        self.consumer.subscribe([*STREAMS, *LEDGERS], on_assign=self.resume)

    def resume(self, consumer, partitions):
        """Automatic commits lag, so a rebalance would otherwise repeat records."""
        for it in partitions:
            it.offset = self.positions.get((it.topic, it.partition), OFFSET_BEGINNING)
        consumer.assign(partitions)

    def consume(self):
        for partition, offset, number in self.clients.poll(self.consumer):
            self.audit.read(partition, number)
            self.positions[partition] = offset + 1

    def produce(self, mode):
        """Sends a second's records. The client measures a latency up to its callback, so this polls."""
        producer, end = self.producers[mode], time.monotonic() + 1
        for (topic, index), numbers in self.streams.items():
            if mode != (topic if topic in MODES else "local"):
                continue
            room = UNREAD_MAX - len(self.audit.unread[topic, index])
            for number in itertools.islice(numbers, min(self.rate, room)):
                write = self.audit.begin(number, [(topic, index)], IN_DOUBT)
                key = str(min(number, KEYS + number % KEYS))
                producer.produce(topic, value(number), key, index, partial(self.delivered, write))
        while (left := end - time.monotonic()) > 0.001:
            producer.poll(left)

    def delivered(self, write, error, message):
        if error:
            self.clients.fail("a record was not delivered", (write, error))
            return
        self.audit.update(write, ACKNOWLEDGED)
        self.results.count("records_acknowledged")
        if message.topic() in MODES:
            self.latencies[message.topic()].append(message.latency())

    def take_p99_ms(self):
        for mode, queue in self.latencies.items():
            if seconds := sorted(queue.popleft() for _ in range(len(queue))):
                yield mode, 1000 * seconds[len(seconds) * 99 // 100]

    def transact(self):
        """After an error, a new producer with the same id ends the transaction."""
        producer, self.transactional = self.transactional, None
        if producer is None:
            producer = self.clients.producer({"transactional.id": "ledgers"})
            producer.init_transactions(CALL_SECONDS)
        write = self.audit.begin(next(self.transactions), self.ledgers, OPEN)
        producer.begin_transaction()
        for topic, index in self.ledgers:
            producer.produce(topic, value(write.number), partition=index)
        offsets = [TopicPartition("local", 0, write.number)]
        producer.send_offsets_to_transaction(offsets, self.ledger_group, CALL_SECONDS)
        if random.random() < ABORTED_SHARE:
            producer.flush(CALL_SECONDS)
            producer.abort_transaction(CALL_SECONDS)
            self.audit.update(write, ABORTED)
            self.results.count("transactions_aborted")
        else:
            self.audit.update(write, IN_DOUBT)
            producer.commit_transaction(CALL_SECONDS)
            self.audit.update(write, ACKNOWLEDGED)
            self.results.count("transactions_committed")
            self.results.count("records_acknowledged", len(self.ledgers))
        self.transactional = producer

    def replay(self):
        """Reads a partition's older records, from segments or the bucket. Their numbers are their offsets."""
        partition = next(self.replays)
        end, is_compacted = self.positions.get(partition, 0), partition[0] == "compacted"
        with self.clients.consumer("replay", {"enable.auto.commit": False}) as consumer:
            since = TopicPartition(*partition, int(time.time() * 1000) - REPLAY_MS)
            start = consumer.offsets_for_times([since], CALL_SECONDS)[0].offset
            if not 0 <= start < end:
                raise LookupError(f"{partition} has no recent records: from {start} to {end}")
            consumer.assign([TopicPartition(*partition, OFFSET_BEGINNING if is_compacted else start)])
            found = self.clients.numbers(consumer, end - 1)
        missing = {*range(start, end), *range(min(KEYS, end) if is_compacted else 0)}.difference(found)
        if missing or found != sorted(set(found)):
            self.clients.fail("a replay lacks, repeats or reorders records", (partition, sorted(missing)[:5]))
        self.results.count("replays")


class Churn:
    """Each round has a new topic, group, client id and producer, and every other one a transactional id."""

    def __init__(self, clients):
        self.clients, self.topics = clients, deque()
        kinds = itertools.product([False, True], ["classic", "consumer"], MODES, [False, True])
        self.rounds = enumerate(itertools.cycle(kinds))

    def round(self):
        clients, admin = self.clients, self.clients.admin
        admin.poll(0)
        while self.topics and time.monotonic() > self.topics[0][1]:
            await_all(admin.delete_topics([self.topics[0][0]]), KafkaError.UNKNOWN_TOPIC_OR_PART)
            self.topics.popleft()
        number, (deletes_group, protocol, mode, is_transactional) = next(self.rounds)
        name = f"churn-{number}-{mode}"
        self.topics.append((name, time.monotonic() + TOPIC_SECONDS))
        clients.create({name: MODES[mode]}, 2)
        self.write(name, is_transactional)
        with clients.consumer(name, {"client.id": name, "group.protocol": protocol}) as consumer:
            consumer.subscribe([name])
            if (found := clients.numbers(consumer, TOPIC_RECORDS - 1)) != list(range(TOPIC_RECORDS)):
                clients.fail("a new group did not read the records of a new topic", (name, protocol, found))
        if deletes_group:
            await_all(admin.delete_consumer_groups([name]), KafkaError.GROUP_ID_NOT_FOUND)
        clients.results.count(f"topics_of_{clients.name}")

    def write(self, name, is_transactional):
        ids, errors = ["client.id", "transactional.id"] if is_transactional else ["client.id"], []
        producer = self.clients.producer(dict.fromkeys(ids, name))
        if is_transactional:
            producer.init_transactions(CALL_SECONDS)
            producer.begin_transaction()
        for number in range(TOPIC_RECORDS):
            producer.produce(name, value(number), name, on_delivery=lambda error, _: errors.append(error))
        if producer.flush(CALL_SECONDS) or any(errors):
            raise RuntimeError(f"{name} did not take its records: {next(filter(None, errors), 'timed out')}")
        if is_transactional:
            producer.commit_transaction(CALL_SECONDS)
        self.clients.results.count("records_acknowledged", TOPIC_RECORDS)
