"""aiokafka, on asyncio: its loop has a thread of its own, so that members live on between commands."""

import asyncio
import sys
import threading
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent.parent))
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from aiokafka.admin import AIOKafkaAdminClient, NewPartitions, NewTopic, RecordsToDelete
from aiokafka.admin.config_resource import ConfigResource, ConfigResourceType
from aiokafka.errors import for_code
from driver import SECONDS, filled, found, headers, python_login, python_producer, serve


class Aiokafka:
    def __init__(self, broker):
        self.common = {"bootstrap_servers": broker, **python_login()}
        self.member = self.connected = self.transactional = None

    async def admin(self):
        if self.connected is None:
            self.connected = AIOKafkaAdminClient(**self.common)
            await self.connected.start()
        return self.connected

    async def create(self, topic, partitions=1, config=None):
        # -1, the broker's choice, is refused without an assignment, which may be empty.
        wanted = NewTopic(topic, partitions, -1, replica_assignments={}, topic_configs=config)
        check((await (await self.admin()).create_topics([wanted])).topic_errors)

    async def topics(self):
        return await (await self.admin()).list_topics()

    async def delete(self, topic):
        check((await (await self.admin()).delete_topics([topic])).topic_error_codes)

    async def grow(self, topic, partitions):
        await (await self.admin()).create_partitions({topic: NewPartitions(partitions)})

    async def config(self, topic):
        resource = ConfigResource(ConfigResourceType.TOPIC, topic)
        [answer] = await (await self.admin()).describe_configs([resource])
        [(_, _, _, _, entries)] = answer.resources
        return {entry[0]: entry[1] for entry in entries}

    async def alter(self, topic, config):
        resource = ConfigResource(ConfigResourceType.TOPIC, topic, config)
        [answer] = await (await self.admin()).alter_configs([resource])
        check([(name, code, why) for code, why, _, name in answer.resources])

    async def trim(self, topic, offset):
        where = TopicPartition(topic, 0)
        return (await (await self.admin()).delete_records({where: RecordsToDelete(offset)}))[where]

    async def produce(self, topic, records, **how):
        producer = AIOKafkaProducer(**self.common, **python_producer(**how))
        await producer.start()
        sent = [
            await producer.send(topic, filled(record.get("value")), filled(record.get("key")),
                                record.get("partition"), record.get("time"), headers(record))
            for record in records
        ]
        done = await asyncio.gather(*sent)
        await producer.stop()
        return [place.offset if place else -1 for place in done]

    async def init(self, name, timeout_ms):
        if self.transactional:
            await self.transactional.stop()
        self.transactional = AIOKafkaProducer(**self.common, transactional_id=name,
                                              transaction_timeout_ms=timeout_ms)
        await self.transactional.start()

    async def begin(self):
        await self.transactional.begin_transaction()

    async def send(self, topic, records):
        for record in records:
            await self.transactional.send_and_wait(topic, filled(record["value"]), None, record["partition"])

    async def send_offsets(self, group, topic, offset):
        await self.transactional.send_offsets_to_transaction({TopicPartition(topic, 0): offset}, group)

    async def end(self, commit):
        await (self.transactional.commit_transaction if commit else self.transactional.abort_transaction)()

    async def consume(self, topic, start, count, partition=0, isolation="read_uncommitted", linger=0):
        consumer = AIOKafkaConsumer(**self.common, isolation_level=isolation)
        await consumer.start()
        where = TopicPartition(topic, partition)
        consumer.assign([where])
        if isinstance(start, dict):
            consumer.seek(where, (await consumer.offsets_for_times({where: start["time"]}))[where].offset)
        elif start == "earliest":
            await consumer.seek_to_beginning(where)
        else:
            consumer.seek(where, start)
        records = await take(consumer, count, SECONDS) + await take(consumer, 1, linger)
        await consumer.stop()
        return records

    async def join(self, group, topic, instance=None, start="earliest", pattern=False):
        self.member = AIOKafkaConsumer(
            **self.common, group_id=group, group_instance_id=instance, auto_offset_reset=start,
            enable_auto_commit=False)
        self.member.subscribe(**({"pattern": topic} if pattern else {"topics": [topic]}))
        await self.member.start()

    async def poll(self, count, seconds=SECONDS):
        return await take(self.member, count, seconds)

    async def assigned(self):
        await asyncio.sleep(0.1)
        return sorted(place.partition for place in self.member.assignment())

    async def commit(self):
        await self.member.commit()

    async def leave(self):
        await self.member.stop()


def check(answers):
    for name, code, *why in answers:
        if code:
            raise for_code(code)(f"{name}: {why}")


async def take(consumer, count, seconds):
    records, end = [], time.monotonic() + seconds
    while len(records) < count and time.monotonic() < end:
        for batch in (await consumer.getmany(timeout_ms=200, max_records=count - len(records))).values():
            records += [found(record) for record in batch]
    return records


loop = asyncio.new_event_loop()
threading.Thread(target=loop.run_forever, daemon=True).start()
serve(Aiokafka(sys.argv[1]), wait=lambda task: asyncio.run_coroutine_threadsafe(task, loop).result())
