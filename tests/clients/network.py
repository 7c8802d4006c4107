"""A proxy in front of each listener for nodes, which can cut the network between two of them."""

import contextlib
import os
import socket
import threading
import time
from pathlib import Path


def split(address):
    host, port = address.rsplit(":", 1)
    return host, int(port)


class Network:
    """`blocked` has the senders and receivers between which no byte passes. Neither side is told."""

    def __init__(self, cluster):
        self.cluster, self.blocked = cluster, set()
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

    def caller(self, connection):
        """The node whose process has the other end. TLS hides who it says it is."""
        ends = [f"0100007F:{end[1]:04X}" for end in (connection.getpeername(), connection.getsockname())]
        rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines() if ends[0] in line]
        sockets = {f"socket:[{row[9]}]" for row in rows if row[1:3] == ends}
        for node, process in list(self.cluster.running.items()):
            for descriptor in Path(f"/proc/{process.pid}/fd").glob("*"):
                with contextlib.suppress(OSError):
                    if os.readlink(descriptor) in sockets:
                        return node
        raise ConnectionError("the caller has gone")

    def serve(self, incoming, node, address):
        with contextlib.suppress(OSError), incoming, socket.create_connection(split(address)) as outgoing:
            caller = self.caller(incoming)
            back = threading.Thread(target=self.copy, args=(outgoing, incoming, (node, caller)), daemon=True)
            back.start()
            self.copy(incoming, outgoing, (caller, node))
            back.join()

    def copy(self, source, sink, direction):
        """What is sent during a partition arrives after it, as TCP would have it."""
        data = True
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data:
                data = source.recv(1 << 16)
                while direction in self.blocked:
                    time.sleep(0.05)
                with self.lock:
                    self.bytes += len(data)
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)
