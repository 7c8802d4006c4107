"""The broker processes of a cluster, or a single broker, on loopback."""

import json
import signal
import socket
import struct
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

#: The deadline of every wait. Only a test that fails reaches it.
TIMEOUT_SECONDS = 300
#: The nodes share the machine's cores with each other and with the clients. A fixed strategy saves
#: measuring the disk for each new directory.
SMALL = ["admin.enabled=false", "engine.shards=1", "engine.threads.pin=false", "engine.threads.poll_us=0",
         "engine.wal.file_bytes=8MiB", "engine.commit.strategy=dsync"]
#: A node that waits for a core is not taken for dead.
PATIENT = "cluster.failure_timeout_ms=6000"
#: For tests in which leaders must not move unasked.
STEADY = ["cluster.prefer_leaders=false"]
MODES = ["local", "hybrid", "diskless"]
RESERVED = []
#: The signal for a parent's death comes when the parent thread ends, and this one lasts.
PARENT = ThreadPoolExecutor(1)


def spawn(command, **options):
    """Starts a server in its own session, as a service manager would. It dies with this process.

    Where Linux shares the cores among sessions, a broker's background threads then yield only to that broker,
    and are not starved by the other tests.
    """
    command = ["setpriv", "--pdeathsig", "KILL", *command]
    return PARENT.submit(subprocess.Popen, command, start_new_session=True, **options).result()


def until(what, look, pause_max=1):
    """It looks less often the longer it waits, because many looks start a process."""
    began = time.monotonic()
    while not (found := look()):
        assert (waited := time.monotonic() - began) < TIMEOUT_SECONDS, f"timed out: {what}"
        time.sleep(min(0.02 + waited / 5, pause_max))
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


def accepts_clients(address):
    """Whether a node responds to ApiVersions. It closes clients' connections until it has joined."""
    host, port = address.rsplit(":", 1)
    try:
        with socket.create_connection((host, int(port)), timeout=TIMEOUT_SECONDS) as connection:
            connection.sendall(struct.pack(">ihhih", 10, 18, 0, 0, -1))
            return bool(connection.recv(4096))
    except ConnectionError:
        return False


class Cluster:
    """Nodes 1 to 4. `settings` go to every node, and `own[node]` to one. Leaving the `with` kills them."""

    def __init__(self, thalweg, folder, settings=()):
        self.thalweg, self.folder, self.running = thalweg, Path(folder), {}
        self.disks = self.folder
        #: Whether its tests run with --full.
        self.is_full = False
        #: For the nodes of a cluster that run another version.
        self.binaries = {}
        #: For clients, for replication and for Raft: where each node listens, and where the others connect.
        self.addresses = {node: [free_address() for _ in range(3)] for node in (1, 2, 3, 4)}
        self.advertised = dict(self.addresses)
        self.common, self.own = [*SMALL, PATIENT, *settings], {node: [] for node in self.addresses}
        #: What starts each node again as it was last started.
        self.starters, self.is_cluster = {}, False

    def use_tls(self):
        self.run("cluster", "certs", "1,2,3,4", "--out", str(self.folder))
        for node, own in self.own.items():
            own += [f"cluster.tls.ca={self.folder}/ca.pem", f"cluster.tls.key={self.folder}/node-{node}.key",
                    f"cluster.tls.certificate={self.folder}/node-{node}.pem"]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for node in list(self.running):
            self.stop(node)

    def check_alive(self):
        assert all(it.poll() is None for it in self.running.values()), "a node has exited"
        for log in self.folder.rglob("node-*.log"):
            assert "panicked" not in log.read_text(), f"a panic in {log}"

    def attempt(self, *words):
        """Runs a command that may fail."""
        return subprocess.run([self.thalweg, *words], capture_output=True, text=True, cwd=self.folder,
                              timeout=TIMEOUT_SECONDS)

    def run(self, *words):
        done = self.attempt("--json", *words)
        assert done.returncode == 0, f"{words}: {done.stderr}"
        return [json.loads(line) for line in done.stdout.splitlines()]

    def data(self, node):
        return self.disks / f"data-{node}"

    def log(self, node):
        return self.folder / f"node-{node}.log"

    def address(self, node=None):
        return self.addresses[node or max(self.running)][0]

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
            command = [self.binaries.get(node, self.thalweg), "serve", *self.settings(node)]
            self.running[node] = spawn(command, stdout=log, stderr=log, cwd=self.folder)
        self.starters[node], self.is_cluster = partial(self.start, node), True

    def single(self, *flags, node=1, **options):
        """Starts a single broker, and waits until it is ready.

        Its log goes through a pipe, so that it does not count among the process's writes.
        """
        command = [self.thalweg, "serve", *self.settings(node), "--set=cluster.enabled=false", *flags]
        self.starters[node], self.is_cluster = partial(self.single, *flags, node=node), False
        options.setdefault("cwd", self.folder)
        process = spawn(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, **options)
        self.running[node], is_ready = process, threading.Event()

        def copy():
            with process.stdout, open(self.log(node), "ab", buffering=0) as log:
                for line in process.stdout:
                    log.write(line)
                    if b"is ready for Kafka clients" in line:
                        is_ready.set()
        threading.Thread(target=copy, daemon=True).start()
        until(f"broker {node}", lambda: is_ready.is_set() or process.poll() is not None)
        assert is_ready.is_set(), f"broker {node} did not start: {self.log(node).read_text()[-1000:]}"

    def stop(self, node, how=signal.SIGKILL):
        process = self.running.pop(node)
        process.send_signal(how)
        code = process.wait(TIMEOUT_SECONDS)
        assert how == signal.SIGKILL or code == 0, f"node {node} exited with {code}"

    def restart_all(self, how=signal.SIGKILL):
        """Stops all nodes at once, and waits until they serve again."""
        for process in self.running.values():
            process.send_signal(how)
        for node in (nodes := list(self.running)):
            self.running[node].wait(TIMEOUT_SECONDS)
            self.stop(node, how)
        for node in nodes:
            self.starters[node]()
        self.settle()

    def settle(self):
        if self.is_cluster:
            self.healthy()

    def ask(self, *words, node=None):
        return self.run(*words, "--broker", self.address(node))[0]

    def status(self, node=None):
        try:
            return self.ask("cluster", "status", "--timeout", "5s", node=node)
        except AssertionError:
            return None

    def healthy(self):
        """The status, once every node is up, votes, accepts clients, and has the others' metadata."""
        def look():
            status = self.status()
            if not status or status["under_replicated"] or status["offline"] or status["moving"]:
                return None
            states = {(it["state"], it["is_voter"], it["metadata_digest"]) for it in status["nodes"]}
            if len(states) != 1 or states.pop()[:2] != ("up", True):
                return None
            # Its peers can report a node as up before it has joined.
            members = [it["id"] for it in status["nodes"] if it["id"] in self.running]
            return all(accepts_clients(self.addresses[node][0]) for node in members) and status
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
