"""Runs a cluster of three nodes, or a stateless broker, in the current directory."""

import fcntl
import json
import os
import re
import signal
import socket
import struct
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

TIMEOUT_S = 300
CENTURY_MS = 100 * 365 * 24 * 3600 * 1000
KAFKA, WAL, RAFT, ADMIN = 19411, 19412, 19413, 19414
SIOCSIFFLAGS, IFF_UP = 0x8914, 1


def address(node, port):
    """Nodes store their addresses, so these never change. No other test uses this part of loopback."""
    return f"127.84.87.{node}:{port}"


def use_own_network():
    """Runs the script again in a network namespace, where every port is free, if the host allows that."""
    if os.environ.get("THALWEG_OWN_NETWORK"):
        with socket.socket() as control:
            fcntl.ioctl(control, SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", IFF_UP))
        return
    unshare = ["unshare", "--net", *(["--map-root-user"] if os.geteuid() else [])]
    if subprocess.run([*unshare, "true"], stderr=subprocess.DEVNULL, check=False).returncode == 0:
        os.execvpe(
            "unshare", [*unshare, sys.executable, *sys.argv], {**os.environ, "THALWEG_OWN_NETWORK": "1"}
        )


def settings(pairs):
    return [word for pair in pairs for word in ("--set", pair)]


def wait_until(what, condition):
    end = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < end, f"timed out waiting until {what}"
        time.sleep(0.2)


def get(node, route):
    """The body of a successful response from a node's admin port."""
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with direct.open(f"http://{address(node, ADMIN)}{route}", timeout=TIMEOUT_S) as response:
            return response.read().decode()
    except OSError:
        return None


class Deployment:
    def __init__(self, binary, kind):
        self.binary, self.kind, self.running = binary, kind, {}
        #: The settings of each topic that the test writes to.
        self.topics = {}
        self.nodes = (1, 2, 3) if kind == "cluster" else (1,)
        self.client = {"bootstrap.servers": address(1, KAFKA), "log_level": 0}
        self.env = {name: value for name, value in os.environ.items() if not name.startswith("THALWEG_")}
        self.env |= {"THALWEG_BROKER": address(1, KAFKA), "THALWEG_NEW_PASSWORD": "not-a-secret"}

    def __enter__(self):
        return self

    def __exit__(self, failure, *_):
        self.stop(signal.SIGKILL)
        for log in sorted(Path().glob("*.stderr")) if failure else []:
            print(f"--- {log}\n{log.read_text()[-3000:]}", file=sys.stderr)

    def flags(self, node):
        # A directory remembers its bucket's URL, and this one is the same wherever the archive is unpacked.
        common = f"""store.url=file:///proc/self/cwd/bucket engine.threads.pin=false engine.threads.poll_us=0
            listeners.0.address={address(node, KAFKA)} admin.address={address(node, ADMIN)}
            groups.offsets_retention_ms={CENTURY_MS} transactions.id_retention_ms={CENTURY_MS}
            security.authorization=true security.super_users=["User:ANONYMOUS"]""".split()
        if self.kind == "stateless":
            return ["--stateless", *settings(common)]
        own = f"""node_id={node} cluster.enabled=true cluster.failure_timeout_ms=6000
            engine.wal.file_bytes=4MiB backup_dir=backups
            cluster.wal_address={address(node, WAL)} cluster.raft_address={address(node, RAFT)}""".split()
        return ["--data-dir", f"node-{node}", *settings(common + own)]

    def ask(self, *words):
        """Runs a command, and returns the JSON documents that it printed."""
        printed = subprocess.check_output([self.binary, "--json", *words], env=self.env, timeout=TIMEOUT_S)
        return [json.loads(line) for line in printed.splitlines()]

    def metric(self, name):
        """The sum of a metric's series on all nodes."""
        pages = "".join(get(node, "/metrics") for node in self.nodes)
        return sum(map(float, re.findall(rf"^{name}\b\S* (\S+)", pages, re.M)))

    def spawn(self, node):
        with open(f"{node}.stderr", "a") as log:
            command = [self.binary, "serve", *self.flags(node)]
            self.running[node] = subprocess.Popen(command, env=self.env, stdout=log, stderr=log)

    def is_ready(self):
        assert all(process.poll() is None for process in self.running.values()), "a broker has exited"
        if any(get(node, "/readyz") is None for node in self.running):
            return False
        if self.kind == "stateless":
            return True
        [status] = self.ask("cluster", "status")
        are_up = all(node["state"] == "up" for node in status["nodes"])
        return are_up and not status["offline"] and not status["under_replicated"]

    def found(self):
        os.mkdir("bucket")
        if self.kind == "cluster":
            self.ask("cluster", "init", *self.flags(1))
        for node in self.nodes:
            self.spawn(node)
            if node > 1:
                kafka, wal, raft = (address(node, port) for port in (KAFKA, WAL, RAFT))
                self.ask("cluster", "add-node", str(node), "--kafka", kafka, "--wal", wal, "--raft", raft)
            wait_until(f"node {node} is ready", self.is_ready)

    def restore(self):
        """Makes a cluster of one node from the parts of a backup."""
        self.nodes = (1,)
        self.ask("cluster", "restore", *sorted(Path().glob("backups/*/node-*")), "--yes", *self.flags(1))

    def start(self):
        for node in self.nodes:
            self.spawn(node)
        wait_until("the brokers are ready", self.is_ready)

    def stop(self, ending):
        for process in self.running.values():
            process.send_signal(ending)
        for process in self.running.values():
            process.wait(TIMEOUT_S)
        self.running = {}
