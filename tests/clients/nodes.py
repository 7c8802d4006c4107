"""The broker processes of a cluster on loopback, for the tests that start, stop and ask them."""

import json
import signal
import socket
import subprocess
import time
from pathlib import Path

TIMEOUT_SECONDS = 120
#: The nodes share the machine's cores with each other and with the clients.
SMALL = ["admin.enabled=false", "engine.shards=1", "engine.threads.pin=false", "engine.threads.poll_us=0",
         "engine.wal.file_bytes=8MiB"]
RESERVED = []


def until(what, look):
    end = time.monotonic() + TIMEOUT_SECONDS
    while not (found := look()):
        assert time.monotonic() < end, f"timed out: {what}"
        time.sleep(0.05)
    return found


def free_address():
    """A port that stays ours while its node is down: the kernel does not hand it to anybody else.

    The socket is bound with SO_REUSEADDR and never listens, so a server can still bind the same port.
    """
    held = socket.socket()
    held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    held.bind(("127.0.0.1", 0))
    RESERVED.append(held)
    return f"127.0.0.1:{held.getsockname()[1]}"


class Cluster:
    """Nodes 1 to 4. `settings` go to every node, and `own[node]` to one. Leaving the `with` kills them."""

    def __init__(self, thalweg, folder, settings=(), tls=True):
        self.thalweg, self.folder, self.running = thalweg, Path(folder), {}
        self.disks = self.folder
        #: For clients, for replication and for Raft: where each node listens, and where the others connect.
        self.addresses = {node: [free_address() for _ in range(3)] for node in (1, 2, 3, 4)}
        self.advertised = dict(self.addresses)
        self.common, self.own = [*SMALL, *settings], {node: [] for node in self.addresses}
        if tls:
            self.run("cluster", "certs", "1,2,3,4", "--out", str(folder))
            for node, own in self.own.items():
                own += [f"cluster.tls.ca={folder}/ca.pem", f"cluster.tls.key={folder}/node-{node}.key",
                        f"cluster.tls.certificate={folder}/node-{node}.pem"]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for node in list(self.running):
            self.stop(node)

    def run(self, *words):
        done = subprocess.run([self.thalweg, "--json", *words], capture_output=True, text=True, timeout=300)
        assert done.returncode == 0, f"{words}: {done.stderr}"
        return [json.loads(line) for line in done.stdout.splitlines()]

    def data(self, node):
        return self.disks / f"data-{node}"

    def log(self, node):
        return self.folder / f"node-{node}.log"

    def bootstrap(self):
        return ",".join(self.addresses[node][0] for node in self.running)

    def settings(self, node):
        kafka, wal, raft = self.addresses[node]
        given = [f"node_id={node}", f"listeners.0.address={kafka}", f"cluster.wal_address={wal}",
                 f"cluster.raft_address={raft}", "cluster.enabled=true", *self.common, *self.own[node]]
        return ["--data-dir", str(self.data(node)), *(f"--set={one}" for one in given)]

    def start(self, node):
        """Does not wait until the node is ready."""
        with open(self.log(node), "ab") as log:
            command = [self.thalweg, "serve", *self.settings(node)]
            self.running[node] = subprocess.Popen(command, stdout=log, stderr=log)

    def stop(self, node, how=signal.SIGKILL):
        process = self.running.pop(node)
        process.send_signal(how)
        code = process.wait(TIMEOUT_SECONDS)
        assert how == signal.SIGKILL or code == 0, f"node {node} exited with {code}"

    def ask(self, *words, node=None):
        return self.run(*words, "--broker", self.addresses[node or max(self.running)][0])[0]

    def status(self, node=None):
        try:
            return self.ask("cluster", "status", "--timeout", "5s", node=node)
        except AssertionError:
            return None

    def healthy(self):
        """The status, once every node is up, votes, and has the same metadata as the others."""
        def look():
            status = self.status()
            if not status or status["under_replicated"] or status["offline"] or status["moving"]:
                return None
            states = {(it["state"], it["is_voter"], it["metadata_digest"]) for it in status["nodes"]}
            return len(states) == 1 and states.pop()[:2] == ("up", True) and status
        return until("a healthy cluster", look)

    def leader(self, topic, partition=0):
        return self.ask("topic", "describe", topic)["partitions"][partition]["leader"]

    def init(self):
        """Makes node 1 a cluster, with the data that its directory has, and starts it."""
        _, wal, raft = self.advertised[1]
        self.run("cluster", "init", "--wal", wal, "--raft", raft, *self.settings(1))
        self.start(1)
        until("the first node", self.status)

    def add(self, node, *flags):
        self.start(node)
        kafka, wal, raft = self.advertised[node]
        self.ask("cluster", "add-node", str(node), "--kafka", kafka, "--wal", wal, "--raft", raft, *flags,
                 node=min(self.running))

    def form(self):
        """A healthy cluster of nodes 1 to 3."""
        self.init()
        self.add(2)
        self.add(3)
        self.healthy()
