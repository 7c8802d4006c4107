"""What no client shows of its requests and their answers: asked for as bytes."""

import socket
import struct
import time
from io import BytesIO

from rig import TIMEOUT_SECONDS

LIST_OFFSETS, METADATA, INIT_PRODUCER_ID = 2, 3, 22
FIND_COORDINATOR, DESCRIBE_CONFIGS = 10, 32
UNKNOWN_TOPIC_OR_PARTITION = 3
#: The errors after which a client looks for the leader again: the one above, LEADER_NOT_AVAILABLE and
#: NOT_LEADER_OR_FOLLOWER.
STALE_METADATA = {UNKNOWN_TOPIC_OR_PARTITION, 5, 6}


def ask(address, *requests):
    """The answers, without their lengths, to requests that are sent one after the other."""
    host, port = address.rsplit(":", 1)
    with socket.create_connection((host, int(port)), timeout=TIMEOUT_SECONDS) as connection:
        with connection.makefile("rb") as answers:
            for request in requests:
                connection.sendall(struct.pack(">i", len(request)) + request)
                yield answers.read(struct.unpack(">i", answers.read(4))[0])


class Response(BytesIO):
    """The fields of a response in a version without tagged fields, read in order."""

    def __init__(self, address, key, version, body):
        [answer] = ask(address, struct.pack(">hhih", key, version, 0, -1) + body)
        super().__init__(answer[4:])

    def number(self, code="i"):
        return struct.unpack(f">{code}", self.read(struct.calcsize(f">{code}")))[0]

    def string(self):
        length = self.number("h")
        return None if length < 0 else self.read(length).decode()

    def array(self, element):
        return [element() for _ in range(self.number())]


def string(text):
    return struct.pack(">h", len(text.encode())) + text.encode()


def metadata(address, topic):
    """This broker's view: the brokers' addresses by id, and the topic's partitions. It creates no topic."""
    response = Response(address, METADATA, 4, struct.pack(">i", 1) + string(topic) + b"\0")
    number, text, array = response.number, response.string, response.array
    number()  # throttle time
    brokers = array(lambda: (number(), f"{text()}:{number()}", text()))
    _cluster, _controller, _topics, error = text(), number(), number(), number("h")
    assert error in {0, *STALE_METADATA}, f"no metadata of {topic}: error {error}"
    _name, _internal = text(), number("?")
    partitions = array(lambda: {"error": number("h"), "index": number(), "leader": number(),
                                "replicas": array(number), "isr": array(number)})
    return {node: where for node, where, _rack in brokers}, {it["index"]: it for it in partitions}


def topic_configs(address, topic):
    """This broker's view of the topic's settings."""
    body = struct.pack(">ib", 1, 2) + string(topic) + struct.pack(">i?", -1, False)
    response = Response(address, DESCRIBE_CONFIGS, 1, body)
    number, text = response.number, response.string
    _throttle, _resources, error, _message = number(), number(), number("h"), text()
    assert error in {0, UNKNOWN_TOPIC_OR_PARTITION}, f"no settings of {topic}: error {error}"
    _type, _name = number("b"), text()
    # After the name and the value: read-only, source, sensitive, and an empty array of synonyms.
    return {name: value for name, value, _ in response.array(lambda: (text(), text(), response.read(7)))}


def coordinator(address, group):
    """The id of the group's coordinator, or -1 if it has none at present."""
    response = Response(address, FIND_COORDINATOR, 0, string(group))
    return -1 if response.number("h") else response.number()


def ask_leader(address, topic, request, error_at, partition=0):
    """The answer of the partition's leader, which is found through the broker at `address`.

    `error_at` is the position of the partition's error code in the answer.
    """
    end, error = time.monotonic() + TIMEOUT_SECONDS, None
    while time.monotonic() < end:
        brokers, partitions = metadata(address, topic)
        if leader := brokers.get(partitions.get(partition, {}).get("leader")):
            [answer] = ask(leader, request)
            if (error := struct.unpack_from(">h", answer, error_at)[0]) not in STALE_METADATA:
                return answer
        time.sleep(0.05)
    raise AssertionError(f"no leader of {topic}-{partition} answers: {partitions}, error {error}")


def producer_ids(address, count):
    """As many as so many idempotent producers are given when they start."""
    request = struct.pack(">hhihhi", INIT_PRODUCER_ID, 0, 0, -1, -1, 0)
    found = set()
    for answer in ask(address, *[request] * count):
        error, given = struct.unpack_from(">hq", answer, 8)  # behind correlation and throttle time
        assert error == 0, f"no producer id: error {error}"
        assert given not in found, f"producer id {given} was given out twice"
        found.add(given)
    return found


def start_offset(address: str, topic: str, partition: int = 0) -> int:
    """The log start offset of the topic's partition, on its leader."""
    name = topic.encode()
    request = struct.pack(">hhihiih", LIST_OFFSETS, 1, 0, -1, -1, 1, len(name)) + name
    answer = ask_leader(address, topic, request + struct.pack(">iiq", 1, partition, -2), -18, partition)
    error, _, offset = struct.unpack(">hqq", answer[-18:])
    assert error == 0, f"no start offset of {topic}: error {error}"
    return offset


def serves_without_login(address: str) -> bool:
    """Whether this listener answers a Metadata request, or closes the connection instead."""
    try:
        return bool(list(ask(address, struct.pack(">hhihi", METADATA, 1, 0, -1, 0))))
    except (struct.error, ConnectionResetError):
        return False
