"""Free ports on loopback, and the requests that need no client library."""

import random
import socket
import struct
from contextlib import closing, suppress
from http.client import HTTPConnection
from typing import NamedTuple

from .processes import TIMEOUT_SECONDS

RESERVED: list[socket.socket] = []


class Response(NamedTuple):
    status: int
    media_type: str
    body: str


def split(address: str) -> tuple[str, int]:
    host, port = address.rsplit(":", 1)
    return host, int(port)


def free_address() -> str:
    """A port that stays ours while its node is down: the kernel does not hand it to anybody else.

    The socket is bound with SO_REUSEADDR and never listens, so a server can still bind the same port.
    """
    RESERVED.append(held := socket.socket())
    held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    held.bind(("127.0.0.1", 0))
    return f"127.0.0.1:{held.getsockname()[1]}"


def free_ports(nodes: int) -> int:
    """The first port for `cluster dev`. All its ports are below those that the kernel hands out."""
    for first in random.sample(range(10_000, 19_000), 1000):
        with suppress(OSError):
            for port in range(first, first + nodes):
                # For clients, for replication, for Raft and for the admin page.
                for distance in 0, 100, 200, 552:
                    # Only one test can bind it. The option, set afterwards, then lets the node bind it too.
                    RESERVED.append(held := socket.socket())
                    held.bind(("127.0.0.1", port + distance))
                    held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            return first
    raise AssertionError("there are no free ports")


def get(address: str, route: str, timeout: float = TIMEOUT_SECONDS) -> Response:
    """Unlike urllib, this ignores the environment's proxy."""
    with closing(HTTPConnection(address, timeout=timeout)) as connection:
        connection.request("GET", route)
        response = connection.getresponse()
        return Response(response.status, response.headers.get_content_type(), response.read().decode())


def accepts_clients(address: str) -> bool:
    """Whether a node responds to ApiVersions. It closes clients' connections until it has joined."""
    try:
        with socket.create_connection(split(address), timeout=TIMEOUT_SECONDS) as connection:
            connection.sendall(struct.pack(">ihhih", 10, 18, 0, 0, -1))
            return bool(connection.recv(4096))
    except ConnectionError:
        return False
