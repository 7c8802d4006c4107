"""A proxy in front of each listener for nodes, which can cut the network between two of them."""

import contextlib
import os
import socket
import threading
import time
from functools import cache, partial
from pathlib import Path


def split(address):
    host, port = address.rsplit(":", 1)
    return host, int(port)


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
        ends = [f"0100007F:{end[1]:04X}" for end in (connection.getpeername(), connection.getsockname())]
        rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines() if ends[0] in line]
        sockets = {f"socket:[{row[9]}]" for row in rows if row[1:3] == ends}
        for descriptor in Path(f"/proc/{self.cluster.running[node].pid}/fd").iterdir():
            with contextlib.suppress(OSError):
                if os.readlink(descriptor) in sockets:
                    return True
        if sockets <= {"socket:[0]"}:
            raise ConnectionError("the caller has gone")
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
                    time.sleep(0.2)
                with self.lock:
                    self.bytes += len(data)
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)
