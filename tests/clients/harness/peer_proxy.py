"""A proxy in front of each listener for nodes, which can cut the network between two of them."""

import contextlib
import os
import socket
import struct
import threading
import time
from functools import cache, partial
from pathlib import Path

from rig import split

NETLINK_SOCK_DIAG, SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST = 4, 20, 1


def peer_inode(connection):
    """The inode of the other end of a loopback connection, from tcp_diag: /proc/net/tcp is far too slow."""
    ports, host = (connection.getpeername()[1], connection.getsockname()[1]), socket.inet_aton("127.0.0.1")
    # The layouts are those of sock_diag(7) and netlink(7).
    request = struct.pack(">BBxxiHH16s16s4xq", socket.AF_INET, socket.IPPROTO_TCP, -1, *ports, host, host, -1)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, NETLINK_SOCK_DIAG) as kernel:
        kernel.send(struct.pack("=IHH8x", 16 + len(request), SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST) + request)
        kind, inode = struct.unpack_from("=4xH78xI", kernel.recv(4096))
    if kind != SOCK_DIAG_BY_FAMILY or not inode:
        raise ConnectionError("the caller has gone")
    return inode


class Network:
    """`cut` is None, or a node and whether it still sends and still receives. Neither side is told."""

    def __init__(self, cluster):
        self.cluster, self.cut = cluster, None
        #: The bytes that have passed between all nodes.
        self.bytes, self.lock = 0, threading.Lock()
        for node, (kafka, *for_nodes) in cluster.addresses.items():
            cluster.advertised[node] = [kafka, *(self.listen(node, address) for address in for_nodes)]

    def listen(self, node, address):
        server = socket.create_server(("127.0.0.1", 0))

        def accept():
            while True:
                incoming, _ = server.accept()
                threading.Thread(target=self.serve, args=(incoming, node, address), daemon=True).start()
        threading.Thread(target=accept, daemon=True).start()
        return f"127.0.0.1:{server.getsockname()[1]}"

    def is_from(self, connection, node):
        """Whether this node's process has the other end. TLS hides who it says it is."""
        caller = f"socket:[{peer_inode(connection)}]"
        if not (process := self.cluster.running.get(node)):
            return False
        for descriptor in Path(f"/proc/{process.pid}/fd").iterdir():
            with contextlib.suppress(OSError):
                if os.readlink(descriptor) == caller:
                    return True
        return False

    def serve(self, incoming, node, address):
        # Looking the caller up is slow, so it is done only during a partition, and once.
        is_from = cache(partial(self.is_from, incoming))

        def is_blocked(is_response):
            if not (cut := self.cut):
                return False
            isolated, sends, receives = cut
            passes = sends if (node == isolated) == is_response else receives
            return not passes and (node == isolated or is_from(isolated))
        with contextlib.suppress(OSError), incoming, socket.create_connection(split(address)) as outgoing:
            responses = outgoing, incoming, partial(is_blocked, True)
            back = threading.Thread(target=self.copy, args=responses, daemon=True)
            back.start()
            self.copy(incoming, outgoing, partial(is_blocked, False))
            back.join()

    def copy(self, source, sink, is_blocked):
        """What is sent during a partition arrives after it, as TCP would have it."""
        data = True
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data:
                data = source.recv(1 << 16)
                while is_blocked():
                    time.sleep(0.5)
                with self.lock:
                    self.bytes += len(data)
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)
