"""The broker processes of a cluster, a single broker or a stateless one, and the commands that ask them."""

import fnmatch
import json
import os
import re
import signal
import subprocess
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from .container import Container
from .network import accepts_clients, free_address, get
from .processes import TIMEOUT_SECONDS, spawn, until, write_launcher

#: The nodes share the machine's cores with each other and with the clients. A fixed strategy saves
#: measuring the disk for each new directory.
SMALL = ["admin.enabled=false", "engine.shards=1", "engine.threads.pin=false", "engine.threads.poll_us=0",
         "engine.wal.file_bytes=8MiB", "engine.commit.strategy=dsync"]
#: A node that waits for a core is not taken for dead.
PATIENT = "cluster.failure_timeout_ms=6000"
#: For tests in which leaders must not move unasked.
STEADY = ["cluster.prefer_leaders=false"]
MODES = ["local", "hybrid", "diskless"]


class Cluster:
    """Nodes 1 to 4, on loopback. Leaving the `with` kills them.

    The settings in `common` go to every node, and those in `own[node]` to one. A method whose node is
    optional takes the last running one.
    """

    def __init__(self, thalweg: str, folder: str | Path, settings: Iterable[str] = ()) -> None:
        self.thalweg, self.folder, self.disks = thalweg, Path(folder), Path(folder)
        #: The caller's variables give no settings, except for the level of the logs.
        self.env = {name: value for name, value in os.environ.items()
                    if not name.startswith("THALWEG_") or name == "THALWEG_LOG"}
        #: For clients, for replication and for Raft: where each node listens, and where the others connect.
        self.addresses = {node: [free_address() for _ in range(3)] for node in (1, 2, 3, 4)}
        self.advertised = dict(self.addresses)
        self.admin_addresses: dict[int, str] = {}
        self.logins: dict[int, str] = {}
        self.common = [*SMALL, PATIENT, *settings]
        self.own: dict[int, list[str]] = {node: [] for node in self.addresses}
        #: For the nodes that run another version, or run through a launcher.
        self.binaries: dict[int, str] = {}
        self.confined: dict[int, Container] = {}
        self.running: dict[int, subprocess.Popen[bytes]] = {}
        #: What starts each node again as it was last started.
        self.starters: dict[int, Callable[[], None]] = {}
        #: It is closed once the nodes have ended.
        self.cleanup = ExitStack()
        self.is_cluster = self.is_stateless = False
        #: Whether its tests run with --full.
        self.is_full = False

    def __enter__(self) -> "Cluster":
        return self

    def __exit__(self, *_: object) -> None:
        with self.cleanup:
            self.stop_all()

    # Configuration, before the nodes start.

    def use_tls(self) -> None:
        self.run("cluster", "certs", "1,2,3,4", "--out", str(self.folder))
        for node, own in self.own.items():
            own += [f"cluster.tls.ca={self.folder}/ca.pem", f"cluster.tls.key={self.folder}/node-{node}.key",
                    f"cluster.tls.certificate={self.folder}/node-{node}.pem"]

    def use_admin_ports(self, *nodes: int) -> None:
        """On these nodes, or else on all. An address that is in `admin_addresses` already stays."""
        for node in nodes or self.own:
            address = self.admin_addresses.setdefault(node, free_address())
            self.own[node] += ["admin.enabled=true", f"admin.address={address}"]

    def use_logins(self, *nodes: int) -> None:
        """Gives these nodes, or else all, a second listener that requires a login."""
        for node in nodes or self.own:
            self.logins[node] = free_address()
            self.own[node] += [f"listeners.1.address={self.logins[node]}", "listeners.1.authentication=true"]

    def use_store(self, url: str) -> None:
        self.store = url
        self.common.append(f"store.url={url}")

    def use_directory(self, name: str = "store") -> None:
        """Makes a new directory the store."""
        self.objects_folder = self.folder / name
        self.objects_folder.mkdir()
        self.use_store(f"file://{self.objects_folder}")

    def confine(self, node: int, mib: int, *flags: str) -> None:
        """The node gets a memory limit, and no io_uring. The flags are those of confine.py."""
        container = self.confined[node] = Container(mib)
        self.cleanup.callback(container.remove, f"{self.folder.name}: node {node}")
        command = *container.command, *flags, self.thalweg
        self.binaries[node] = write_launcher(self.folder / f"container-{node}", *command)

    def data(self, node: int) -> Path:
        return self.disks / f"data-{node}"

    def log(self, node: int) -> Path:
        return self.folder / f"node-{node}.log"

    def address(self, node: int | None = None) -> str:
        return self.addresses[node or max(self.running)][0]

    def bootstrap(self) -> str:
        return ",".join(self.addresses[node][0] for node in self.running)

    def settings(self, node: int) -> list[str]:
        kafka, wal, raft = self.addresses[node]
        given = [f"node_id={node}", f"listeners.0.address={kafka}", f"cluster.wal_address={wal}",
                 f"cluster.raft_address={raft}", "cluster.enabled=true", *self.common, *self.own[node]]
        return ["--data-dir", str(self.data(node)), *(f"--set={one}" for one in given)]

    # Starting and stopping.

    def launch(self, node: int, command: list[Any], **options: Any) -> None:
        """Runs any command as this node."""
        with open(self.log(node), "ab") as log:
            defaults = {"stdout": log, "stderr": log, "cwd": self.folder, "env": self.env}
            self.running[node] = spawn(command, **defaults | options)

    def serve(self, node: int, *flags: str, **options: Any) -> None:
        binary = self.binaries.get(node, self.thalweg)
        self.launch(node, [binary, "serve", *self.settings(node), *flags], **options)

    def start(self, node: int) -> None:
        """Starts a node of the cluster, and does not wait until it is ready."""
        self.serve(node)
        self.starters[node], self.is_cluster = partial(self.start, node), True

    def single(self, *flags: str, node: int = 1, **options: Any) -> None:
        """Starts a single broker, and waits until it is ready.

        Its log goes through a pipe, so that it does not count among the process's writes.
        """
        self.starters[node], self.is_cluster = partial(self.single, *flags, node=node), False
        pipe = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        self.serve(node, "--set=cluster.enabled=false", *flags, **pipe, **options)
        process, is_ready = self.running[node], threading.Event()

        def copy() -> None:
            assert process.stdout
            with process.stdout, open(self.log(node), "ab", buffering=0) as log:
                for line in process.stdout:
                    log.write(line)
                    if b"is ready for Kafka clients" in line:
                        is_ready.set()
        threading.Thread(target=copy, daemon=True).start()
        until(f"broker {node}", lambda: is_ready.is_set() or process.poll() is not None)
        assert is_ready.is_set(), f"broker {node} did not start: {self.log(node).read_text()[-1000:]}"

    def stateless(self, node: int) -> None:
        """Starts a stateless broker that cannot create a file, even as root.

        Its working directory is deleted, and its data directory, home and TMPDIR are below a plain file.
        """
        self.disks, gone = self.folder / "plain-file", self.folder / "gone"
        self.disks.touch()
        gone.mkdir()
        nowhere = dict.fromkeys(["HOME", "TMPDIR"], str(self.disks / "nowhere"))
        directory = os.open(gone, os.O_RDONLY)
        gone.rmdir()
        try:
            self.single("--stateless", node=node, env=self.env | nowhere,
                        cwd=f"/proc/{os.getpid()}/fd/{directory}")
        finally:
            os.close(directory)
        self.starters[node], self.is_stateless = partial(self.stateless, node), True

    def init(self) -> None:
        """Makes node 1 a cluster, with the data that its directory has, and starts it."""
        _, wal, raft = self.advertised[1]
        flags = "--wal", wal, "--raft", raft, *self.settings(1)
        self.run("cluster", "init", *flags, binary=self.binaries.get(1))
        self.start(1)
        until("the first node", self.status)

    def add(self, node: int, *flags: str) -> Any:
        self.start(node)
        kafka, wal, raft = self.advertised[node]
        return self.ask("cluster", "add-node", str(node), "--kafka", kafka, "--wal", wal, "--raft", raft,
                        *flags, node=min(self.running))

    def form(self) -> None:
        """A healthy cluster of nodes 1 to 3."""
        self.init()
        self.add(2)
        self.add(3)
        self.healthy()

    def stop(self, node: int, how: signal.Signals = signal.SIGKILL) -> None:
        process = self.running.pop(node)
        process.send_signal(how)
        code = process.wait(TIMEOUT_SECONDS)
        assert how == signal.SIGKILL or code == 0, f"node {node} exited with {code}"

    def stop_all(self, how: signal.Signals = signal.SIGKILL) -> None:
        """Stops all nodes at once."""
        for process in list(self.running.values()):
            process.send_signal(how)
        for node, process in list(self.running.items()):
            process.wait(TIMEOUT_SECONDS)
            self.stop(node, how)

    def restart_all(self, how: signal.Signals = signal.SIGKILL) -> None:
        nodes = list(self.running)
        self.stop_all(how)
        for node in nodes:
            self.starters[node]()
        self.settle()

    def settle(self) -> None:
        """Waits until the nodes serve."""
        if self.is_cluster:
            self.healthy()

    def check_alive(self) -> None:
        for node, process in self.running.items():
            assert process.poll() is None, f"node {node} has exited with {process.returncode}"
        # Unlike `rglob`, this walk tolerates the folders that brokers remove meanwhile.
        for parent, _, names in os.walk(self.folder):
            for log in (Path(parent, name) for name in fnmatch.filter(names, "node-*.log")):
                assert "panicked" not in log.read_text(), f"a panic in {log}"

    # Commands.

    def attempt(self, *words: str, binary: str | None = None,
                stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Runs a command that may fail."""
        return subprocess.run([binary or self.thalweg, *words], input=stdin, capture_output=True, text=True,
                              cwd=self.folder, env=self.env, timeout=TIMEOUT_SECONDS)

    def run(self, *words: str, codes: tuple[int, ...] = (0,), binary: str | None = None) -> list[Any]:
        """Runs a command with --json, and returns the documents that it printed."""
        done = self.attempt("--json", *words, binary=binary)
        assert done.returncode in codes, f"{words} exited with {done.returncode}: {done.stderr}"
        return [json.loads(line) for line in done.stdout.splitlines()]

    @contextmanager
    def background(self, *command: str) -> Iterator[subprocess.Popen[str]]:
        """Runs any program during the block, with pipes for its input and output."""
        pipe = subprocess.PIPE
        process = subprocess.Popen(command, cwd=self.folder, env=self.env, stdin=pipe, stdout=pipe, text=True)
        with process:
            try:
                yield process
            finally:
                process.terminate()
                try:
                    process.wait(TIMEOUT_SECONDS)
                finally:
                    process.kill()

    def kcat(self, *words: str, stdin: str = "") -> str:
        done = self.attempt("-q", "-b", self.bootstrap(), *words, binary="kcat", stdin=stdin)
        assert done.returncode == 0, f"kcat {words}: {done.stderr}"
        return done.stdout

    def listing(self, *words: str, node: int | None = None) -> list[Any]:
        return self.run(*words, "--broker", self.address(node))

    def ask(self, *words: str, node: int | None = None) -> Any:
        return self.listing(*words, node=node)[0]

    def status(self, node: int | None = None) -> Any:
        try:
            return self.ask("cluster", "status", "--timeout", "5s", node=node)
        except AssertionError:
            return None

    def healthy(self) -> Any:
        """The status, once every node is up, votes, accepts clients, and has the others' metadata."""
        def look() -> Any:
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

    def leader(self, topic: str, partition: int = 0) -> Any:
        return self.ask("topic", "describe", topic)["partitions"][partition]["leader"]

    # The admin port and /proc.

    def get(self, route: str, node: int | None = None) -> str:
        response = get(self.admin_addresses[node or max(self.running)], route)
        assert response.status == 200, f"{route}: {response}"
        return response.body

    def unreadiness(self, node: int) -> str:
        """Why a node fails /readyz. Empty if it is ready."""
        response = get(self.admin_addresses[node], "/readyz")
        return "" if response.status == 200 else response.body or str(response.status)

    def series(self, name: str, node: int | None = None, **labels: str) -> list[float]:
        """The values of the series of `thalweg_NAME` that have these labels."""
        found = re.findall(rf"^thalweg_{name}(\{{.*\}})? (\S+)$", self.get("/metrics", node), re.M)
        return [float(value) for given, value in found
                if labels.items() <= set(re.findall(r'(\w+)="(.*?)"', given))]

    def metric(self, name: str, node: int | None = None, **labels: str) -> float:
        """The sum of those series, of which there must be one."""
        values = self.series(name, node, **labels)
        assert values, f"there is no metric {name} with {labels}"
        return sum(values)

    def counter(self, file: str, name: str, node: int | None = None) -> int:
        """A number in a file of the broker's folder in /proc."""
        text = Path(f"/proc/{self.running[node or max(self.running)].pid}/{file}").read_text()
        [number] = re.findall(rf"^{name}:\s+(\d+)", text, re.M)
        return int(number)
