"""Produce and Fetch as bytes, without retries, for tests that choose the broker and see each response."""

import socket
import struct
import time

from kafka.record.default_records import DefaultRecordBatchBuilder
from kafka.record.memory_records import MemoryRecords
from rig import TIMEOUT_SECONDS, split
from wire import Response, string

PRODUCE, FETCH = 0, 1
ALL = -1
OFFSET_OUT_OF_RANGE, NOT_LEADER_OR_FOLLOWER, REQUEST_TIMED_OUT, KAFKA_STORAGE_ERROR = 1, 6, 7, 56


def batch(values, producer=-1, sequence=-1):
    """With a producer id, it is an idempotent producer's batch."""
    builder = DefaultRecordBatchBuilder(2, 0, False, producer, min(producer, 0), sequence, 1 << 30)
    for offset, value in enumerate(values):
        builder.append(offset, int(time.time() * 1000), None, value, [])
    return bytes(builder.build())


class Connection:
    """Produces to partition 0 of a topic."""

    def __init__(self, address):
        self.socket = socket.create_connection(split(address), timeout=TIMEOUT_SECONDS)
        self.responses = self.socket.makefile("rb")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.responses.close()
        self.socket.close()

    def send(self, topic, records, acks=ALL, timeout_ms=60_000):
        # Before version 4, a storage error is reported as NOT_LEADER_OR_FOLLOWER.
        request = struct.pack(">hhihhhii", PRODUCE, 4, 0, -1, -1, acks, timeout_ms, 1) + string(topic)
        request += struct.pack(">iii", 1, 0, len(records)) + records
        self.socket.sendall(struct.pack(">i", len(request)) + request)

    def receive(self):
        """The error code and the offset, or None if the broker has closed the connection."""
        try:
            length = self.responses.read(4)
        except ConnectionResetError:
            return None
        if not length:
            return None
        return struct.unpack(">hq", self.responses.read(struct.unpack(">i", length)[0])[-22:-12])

    def produce(self, *arguments, **options):
        self.send(*arguments, **options)
        return self.receive()


def produce(address, *arguments, **options):
    with Connection(address) as connection:
        return connection.produce(*arguments, **options)


def fetch(address, topic, offset, partition=0):
    """The error code, the high watermark, and the values by offset of up to 1 MiB of batches."""
    body = struct.pack(">iiiibi", -1, 0, 0, 1 << 20, 0, 1) + string(topic)
    response = Response(address, FETCH, 4, body + struct.pack(">iiqi", 1, partition, offset, 1 << 20))
    number = response.number
    _throttle, _topics, _name, _partitions, _index = number(), number(), response.string(), number(), number()
    error, high_watermark, _stable, _aborted = number("h"), number("q"), number("q"), number()
    records, values = MemoryRecords(response.read(max(number(), 0))), {}
    while records.has_next():
        values.update({record.offset: record.value for record in records.next_batch()})
    return error, high_watermark, values
