"""confluent-kafka, on librdkafka."""

import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent.parent))
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource
from confluent_kafka.admin import NewPartitions, NewTopic
from driver import SECONDS, filled, headers, librdkafka_login, librdkafka_producer, serve, text
from harness.offsets import committed


class Confluent:
    def __init__(self, broker):
        self.common = {"bootstrap.servers": broker, **librdkafka_login()}
        self.admin = AdminClient(self.common)
        self.member = None

    def create(self, topic, partitions=1, config=None, replicas=None):
        placement = {"replica_assignment": [replicas] * partitions} if replicas else {}
        made = self.admin.create_topics([NewTopic(topic, partitions, -1, config=config or {}, **placement)])
        made[topic].result(SECONDS)

    def topics(self):
        return list(self.admin.list_topics(timeout=SECONDS).topics)

    def delete(self, topic):
        self.admin.delete_topics([topic])[topic].result(SECONDS)

    def grow(self, topic, partitions):
        self.admin.create_partitions([NewPartitions(topic, partitions)])[topic].result(SECONDS)

    def config(self, topic):
        resource = ConfigResource(ConfigResource.Type.TOPIC, topic)
        found = self.admin.describe_configs([resource])[resource].result(SECONDS)
        return {name: entry.value for name, entry in found.items()}

    def alter(self, topic, config):
        entries = [
            ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET)
            for name, value in config.items()
        ]
        resource = ConfigResource(ConfigResource.Type.TOPIC, topic, incremental_configs=entries)
        self.admin.incremental_alter_configs([resource])[resource].result(SECONDS)

    def trim(self, topic, offset):
        wanted = TopicPartition(topic, 0, offset)
        return self.admin.delete_records([wanted])[wanted].result(SECONDS).low_watermark

    def produce(self, topic, records, **how):
        producer = Producer({**self.common, **librdkafka_producer(records, **how)})
        offsets, errors = [], []

        def done(error, message):
            (errors.append(str(error)) if error else offsets.append(message.offset()))

        for record in records:
            times = {"timestamp": record["time"]} if "time" in record else {}
            key, value = filled(record.get("key")), filled(record.get("value"))
            producer.produce(topic, value, key, partition=record.get("partition", -1),
                             headers=headers(record), on_delivery=done, **times)
            producer.poll(0)
        left = producer.flush(SECONDS)
        if errors or left:
            raise RuntimeError(f"{left} not delivered, errors {errors[:3]}")
        return offsets

    def init(self, name, timeout_ms):
        settings = {"transactional.id": name, "transaction.timeout.ms": timeout_ms}
        self.transactional = Producer({**self.common, **settings})
        self.transactional.init_transactions(SECONDS)

    def begin(self):
        self.transactional.begin_transaction()

    def send(self, topic, records):
        errors = []
        self.transactional.list_topics(topic, SECONDS)  # or it looks for the topic only a second later
        for record in records:
            self.transactional.produce(topic, filled(record["value"]), partition=record["partition"],
                                       on_delivery=lambda error, _: error and errors.append(str(error)))
        left = self.transactional.flush(SECONDS)
        if errors or left:
            raise RuntimeError(f"{left} not delivered, errors {errors[:3]}")

    def send_offsets(self, group, topic, offset):
        offsets = [TopicPartition(topic, 0, offset)]
        self.transactional.send_offsets_to_transaction(offsets, self.member.consumer_group_metadata(), SECONDS)

    def end(self, commit):
        (self.transactional.commit_transaction if commit else self.transactional.abort_transaction)(SECONDS)

    def committed(self, group, topic):
        """Waits for the outcome of offsets that are in a transaction."""
        with Consumer({**self.common, "group.id": group, "isolation.level": "read_committed"}) as consumer:
            return committed(consumer, [TopicPartition(topic, 0)], SECONDS)[0]

    def consume(self, topic, start, count, partition=0, isolation="read_committed", linger=0):
        consumer = Consumer({**self.common, "group.id": "alone", "isolation.level": isolation})
        where = TopicPartition(topic, partition)
        if isinstance(start, dict):
            where.offset = start["time"]
            where = consumer.offsets_for_times([where], SECONDS)[0]
        else:
            where.offset = OFFSET_BEGINNING if start == "earliest" else start
        consumer.assign([where])
        records = take(consumer, count, SECONDS) + take(consumer, 1, linger)
        consumer.close()
        return records

    def join(self, group, topic, instance=None, start="earliest", pattern=False, protocol="classic"):
        settings = {"group.id": group, "auto.offset.reset": start, "enable.auto.commit": False,
                    "group.protocol": protocol}
        if instance:
            settings["group.instance.id"] = instance
        self.member = Consumer({**self.common, **settings})
        self.member.subscribe([topic])  # a name that begins with ^ is a pattern

    def join_consumer_protocol(self, **arguments):
        self.join(**arguments, protocol="consumer")

    def poll(self, count, seconds=SECONDS):
        return take(self.member, count, seconds)

    def assigned(self):
        self.member.poll(0.1)
        return sorted(place.partition for place in self.member.assignment())

    def commit(self):
        self.member.commit(asynchronous=False)

    def leave(self):
        self.member.close()


def take(consumer, count, seconds):
    records, end = [], time.monotonic() + seconds
    while len(records) < count and time.monotonic() < end:
        message = consumer.poll(0.2)
        if message is None:
            continue
        if message.error():
            raise RuntimeError(str(message.error()))
        records.append({
            "offset": message.offset(), "partition": message.partition(), "time": message.timestamp()[1],
            "key": text(message.key()), "value": text(message.value()),
            "headers": [[name, text(value)] for name, value in message.headers() or []]})
    return records


serve(Confluent(sys.argv[1]))
