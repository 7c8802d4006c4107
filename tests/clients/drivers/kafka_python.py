"""kafka-python, in Python throughout."""

import sys
import threading
import time
from contextlib import contextmanager
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent.parent))
from driver import SECONDS, filled, found, headers, python_login, python_producer, serve
from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, OffsetAndMetadata, TopicPartition
from kafka.admin import ConfigResource, ConfigResourceType


class KafkaPython:
    def __init__(self, broker):
        self.common = {"bootstrap_servers": broker, **python_login()}
        self.member = self.connected = self.transactional = None
        self.poller, self.in_command = None, threading.Event()

    @property
    def admin(self):
        self.connected = self.connected or KafkaAdminClient(**self.common)
        return self.connected

    def create(self, topic, partitions=1, config=None):
        wanted = {"num_partitions": partitions, "replication_factor": -1, "configs": config or {}}
        self.admin.create_topics({topic: wanted})

    def topics(self):
        return self.admin.list_topics()

    def delete(self, topic):
        self.admin.delete_topics([topic])

    def grow(self, topic, partitions):
        self.admin.create_partitions({topic: partitions})

    def config(self, topic):
        resource = ConfigResource(ConfigResourceType.TOPIC, topic)
        entries = self.admin.describe_configs([resource], config_filter="all")["topic"][topic]
        return {name: entry["value"] for name, entry in entries.items()}

    def alter(self, topic, config):
        self.admin.alter_configs([ConfigResource(ConfigResourceType.TOPIC, topic, config)])

    def trim(self, topic, offset):
        where = TopicPartition(topic, 0)
        return self.admin.delete_records({where: offset})[where]["low_watermark"]

    def produce(self, topic, records, **how):
        producer = KafkaProducer(**self.common, **python_producer(**how))
        sent = [
            producer.send(topic, filled(record.get("value")), filled(record.get("key")), headers(record),
                          record.get("partition"), record.get("time"))
            for record in records
        ]
        producer.flush(SECONDS)
        offsets = [future.get(1).offset for future in sent]
        producer.close()
        return offsets

    def init(self, name, timeout_ms):
        if self.transactional:
            self.transactional.close(1)
        self.transactional = KafkaProducer(**self.common, transactional_id=name,
                                           transaction_timeout_ms=timeout_ms)
        self.transactional.init_transactions()

    def begin(self):
        self.transactional.begin_transaction()

    def send(self, topic, records):
        for record in records:
            self.transactional.send(topic, filled(record["value"]), partition=record["partition"]).get(SECONDS)

    def send_offsets(self, group, topic, offset):
        self.stop_polling()
        offsets = {TopicPartition(topic, 0): OffsetAndMetadata(offset, "", -1)}
        self.transactional.send_offsets_to_transaction(offsets, self.member.group_metadata())

    def end(self, commit):
        (self.transactional.commit_transaction if commit else self.transactional.abort_transaction)()

    def consume(self, topic, start, count, partition=0, isolation="read_uncommitted", linger=0):
        consumer = KafkaConsumer(**self.common, isolation_level=isolation)
        where = TopicPartition(topic, partition)
        consumer.assign([where])
        if isinstance(start, dict):
            consumer.seek(where, consumer.offsets_for_times({where: start["time"]})[where].offset)
        elif start == "earliest":
            consumer.seek_to_beginning(where)
        else:
            consumer.seek(where, start)
        records = take(consumer, count, SECONDS) + take(consumer, 1, linger)
        consumer.close()
        return records

    def join(self, group, topic, instance=None, start="earliest", pattern=False):
        self.stop_polling()
        self.member = KafkaConsumer(
            **self.common, group_id=group, group_instance_id=instance, auto_offset_reset=start,
            enable_auto_commit=False)
        self.member.subscribe(**({"pattern": topic} if pattern else {"topics": [topic]}))
        # A member that joins before it has the metadata can stay without partitions: docs/kafka/clients.md.
        self.member.topics()

    def stop_polling(self):
        self.in_command.set()
        if self.poller:
            self.poller.join()

    @contextmanager
    def polled_afterwards(self):
        """Keeps polling until the next command, or until there are records, which are left for that command.

        kafka-python discards an assignment that arrives between two polls, and joins again. Two members that
        poll only in turn can rebalance for ever.
        """
        def keep_polling():
            batches = {}
            while not batches and not self.in_command.is_set():
                batches = self.member.poll(100)
            for where, batch in batches.items():
                self.member.seek(where, batch[0].offset)

        self.stop_polling()
        yield
        self.in_command.clear()
        self.poller = threading.Thread(target=keep_polling, daemon=True)
        self.poller.start()

    def poll(self, count, seconds=SECONDS):
        with self.polled_afterwards():
            return take(self.member, count, seconds)

    def assigned(self):
        with self.polled_afterwards():
            self.member.poll(100)
            return sorted(place.partition for place in self.member.assignment())

    def commit(self):
        self.stop_polling()
        self.member.commit()

    def leave(self):
        self.stop_polling()
        self.member.close()


def take(consumer, count, seconds):
    records, end = [], time.monotonic() + seconds
    while len(records) < count and time.monotonic() < end:
        for batch in consumer.poll(200, max_records=count - len(records)).values():
            records += [found(record) for record in batch]
    return records


serve(KafkaPython(sys.argv[1]))
