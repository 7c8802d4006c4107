"""What no client shows of its requests and their answers: asked for as bytes."""

import socket
import struct

LIST_OFFSETS, METADATA, INIT_PRODUCER_ID = 2, 3, 22


def ask(address, *requests):
    """The answers, without their lengths, to requests that are sent one after the other."""
    host, port = address.rsplit(":", 1)
    with socket.create_connection((host, int(port)), timeout=30) as connection:
        with connection.makefile("rb") as answers:
            for request in requests:
                connection.sendall(struct.pack(">i", len(request)) + request)
                yield answers.read(struct.unpack(">i", answers.read(4))[0])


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


def start_offset(address: str, topic: str) -> int:
    """The log start offset of the topic's partition 0."""
    name = topic.encode()
    request = struct.pack(">hhihiih", LIST_OFFSETS, 1, 0, -1, -1, 1, len(name)) + name
    [answer] = ask(address, request + struct.pack(">iiq", 1, 0, -2))
    error, _, offset = struct.unpack(">hqq", answer[-18:])
    assert error == 0, f"no start offset of {topic}: error {error}"
    return offset


def serves_without_login(address: str) -> bool:
    """Whether this listener answers a Metadata request, or closes the connection instead."""
    try:
        return bool(list(ask(address, struct.pack(">hhihi", METADATA, 1, 0, -1, 0))))
    except (struct.error, ConnectionResetError):
        return False
