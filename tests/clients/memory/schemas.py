"""Well-formed requests of any kind and size, which are filled in from Kafka's schemas."""

import struct

import kafka.protocol.admin
import kafka.protocol.consumer
import kafka.protocol.metadata
import kafka.protocol.producer
import kafka.protocol.sasl  # noqa: F401, these define the requests
from kafka.protocol.api_message import ApiMessage
from protocol.batches import batch
from wire import Response

API_VERSIONS = 18
#: ConsumerGroupHeartbeat and ConsumerGroupDescribe have no schema here. librdkafka sends them instead.
WITHOUT_SCHEMA = {68, 69}
CODES = {"bool": "?", "int8": "b", "int16": "h", "int32": "i", "int64": "q", "float64": "d"}
WORDS = {"true": 1, "false": 0, "null": 0}
#: The values with which a request gets past the first checks, by the end of a field's name.
NUMBERS = {"Ms": 10_000, "MaxBytes": 50 << 20, "MinBytes": 1, "ResourceType": 2, "ReplicationFactor": -1,
           "Acks": -1, "NumPartitions": 2, "Count": 3, "ReplicaId": -1, "Iterations": 4096, "Mechanism": 1,
           "SessionEpoch": 0, "CommittedOffset": 1, "ValidateOnly": 0}
#: The kinds that change no topic, and so may name those whose records are checked.
READING = "Fetch", "List", "Metadata", "Describe", "Offset"
SMALL_BATCH = batch([b"value"])


def kinds(address):
    """The schema of each kind that the broker serves, with the versions that both know."""
    response = Response(address, API_VERSIONS, 0, b"")
    assert response.number("h") == 0
    served = response.array(lambda: [response.number("h") for _ in range(3)])
    schemas = {it.API_KEY: it.json for it in ApiMessage.__subclasses__() if it.is_request()}
    missing = {key for key, _, _ in served} - schemas.keys()
    assert missing == WITHOUT_SCHEMA, missing
    return [(schemas[key], [it for it in range(low, high + 1) if covers(schemas[key]["validVersions"], it)])
            for key, low, high in served if key in schemas]


def covers(versions, version):
    low, _, high = versions.replace("+", "-32767").partition("-")
    return versions != "none" and int(low) <= version <= int(high or low)


def varint(number):
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + varint(number >> 7)


class Request:
    """A request with about `elements` array elements. `topics` are the names that it may read."""

    def __init__(self, dice, schema, version, elements, topics):
        self.dice, self.version = dice, version
        self.is_flexible = covers(schema["flexibleVersions"], version)
        self.topics = topics if schema["name"].startswith(READING) and dice.random() < 0.7 else []
        self.blob_bytes = min(dice.choice([10, 4000, 900_000]), (2 << 20) // elements)
        header = struct.pack(">hhih", schema["apiKey"], version, 0, -1) + b"\0" * self.is_flexible
        body = header + self.struct(schema["fields"], elements, 0)
        self.frame = struct.pack(">i", len(body)) + body

    def length(self, code, count):
        return varint(count + 1) if self.is_flexible else struct.pack(f">{code}", count)

    def struct(self, fields, elements, index):
        present = (it for it in fields if covers(it["versions"], self.version) and "tag" not in it)
        values = (self.value(it, it["type"], elements, index) for it in present)
        return b"".join(values) + b"\0" * self.is_flexible

    def value(self, field, kind, elements, index):
        name = field["name"]
        if kind.startswith("[]"):
            is_outer = any(it["type"].startswith("[]") for it in field.get("fields", []))
            count = self.dice.choice([1, min(elements, 200)]) if is_outer else elements
            items = (self.value(field, kind[2:], elements // count, at) for at in range(count))
            return self.length("i", count) + b"".join(items)
        if "fields" in field:
            return self.struct(field["fields"], elements, index)
        if kind == "uuid":
            return bytes(16)
        if kind == "string":
            text = self.text(field, index).encode()
            return self.length("h", len(text)) + text
        if kind in ("bytes", "records"):
            blob = SMALL_BATCH if kind == "records" else bytes(self.blob_bytes)
            return self.length("i", len(blob)) + blob
        if name.endswith(("Index", "Indexes", "Partition", "Partitions")) and name not in NUMBERS:
            return struct.pack(f">{CODES[kind]}", index)
        default = str(field.get("default", 0)).lower()
        default = WORDS[default] if default in WORDS else int(default, 0)
        number = next((it for end, it in NUMBERS.items() if name.endswith(end)), default)
        return struct.pack(f">{CODES[kind]}", number)

    def text(self, field, index):
        name = field["name"]
        if field.get("entityType") == "topicName" or name == "ResourceName":
            return self.dice.choice(self.topics) if self.topics else f"scratch-{index % 200}"
        if name.endswith("Metadata"):
            return "m" * min(self.blob_bytes, 4000)
        fixed = {"MemberId": "", "EntityType": "client-id", "Key": "producer_byte_rate"}
        return fixed.get(name, f"name-{index or self.dice.randrange(50)}")
