"""The part of the scenario that needs a cluster, the storage modes or an open transaction."""

import json
import re
import subprocess
from collections.abc import Iterator

from listing import Fact
from rig import TIMEOUT_SECONDS, Cluster, free_ports, until
from scenario import admin_facts, fields, run_all

#: Whether these have a series depends on timing.
AFTER_FAULTS = re.compile(r"metric \w+_(retries|errors)_total")

DISKLESS_SETTINGS = " ".join(
    f"--set remote.storage.{name}=2"
    for name in ("batch.size", "batch.timeout.ms", "upload.parallelism", "read.cache.size")
)

TRANSACTION_COMMANDS = """
txn list
txn describe payments
txn describe --topic local
txn abort payments --yes
"""

CLUSTER_COMMANDS = """
bench produce --topic local --duration 0.1 --concurrency 1
cluster status
cluster rebalance
cluster elect
cluster elect --unclean --topic local --dry-run
meta dump --live
backup --progress none monday
cluster discard-set-aside --yes
cluster remove-node 2
"""


def configure(rig: Cluster) -> None:
    """The failure timeout is long, so that a slow machine causes no failover."""
    rig.common = """cluster.rack=a cluster.failure_timeout_ms=10000 engine.threads.pin=false
        engine.wal.file_bytes=4MiB backup_dir=backups""".split()
    rig.use_admin_ports()
    rig.use_directory("cluster-bucket")
    rig.env["THALWEG_BROKER"] = rig.address(1)


def client_facts(rig: Cluster) -> Iterator[Fact]:
    produce = ["kcat", "-b", rig.address(1), "-q", "-P", "-t"]
    for mode, flags in [("local", ""), ("hybrid", ""), ("diskless", DISKLESS_SETTINGS)]:
        yield from run_all(rig, f"topic create {mode} --storage-mode {mode} {flags}")
        subprocess.run([*produce, mode], input=b"a\n", timeout=TIMEOUT_SECONDS, check=True)
        yield from run_all(rig, f"topic describe {mode}")
        settings = rig.run("topic", "describe", mode)[0]["settings"]
        yield from (("topic settings", setting["key"]) for setting in settings)
    with rig.background(*produce, "local", "-X", "transactional.id=payments") as producer:
        assert producer.stdin
        # kcat reads whole blocks, and commits only at the end of its input.
        print("a\n" + "b" * 8192, file=producer.stdin, flush=True)
        until("a transaction is open", lambda: rig.run("txn", "describe", "--topic", "local"))
        yield from run_all(rig, TRANSACTION_COMMANDS)
        producer.kill()


def cluster_facts(rig: Cluster) -> Iterator[Fact]:
    configure(rig)
    yield from run_all(rig, " ".join(["cluster init", *rig.settings(1)]))
    with rig.background(rig.thalweg, "serve", "--json", *rig.settings(1)) as first:
        yield from first_document("serve", first)
        yield from client_facts(rig)
        rig.start(2)
        kafka, wal, raft = rig.addresses[2]
        add = f"cluster add-node 2 --kafka {kafka} --wal {wal} --raft {raft} --no-rebalance"
        yield from run_all(rig, add)
        facts = admin_facts(rig.admin_addresses[1])
        yield from (fact for fact in facts if not AFTER_FAULTS.fullmatch(fact[0]))
        yield from run_all(rig, CLUSTER_COMMANDS)
        rig.stop(2)
        first.kill()
    rig.use_directory("empty-bucket")
    restore = "cluster restore backups/monday/node-1 backups/monday/node-2 --new-cluster"
    yield from run_all(rig, " ".join([restore, *rig.settings(3)]))


def first_document(command: str, process: subprocess.Popen[str]) -> Iterator[Fact]:
    assert process.stdout
    line = process.stdout.readline()
    if not line:
        raise SystemExit(f"BROKEN `thalweg {command}` printed nothing")
    yield from ((f"output of thalweg {command}", fact) for fact in fields(json.loads(line)))


def observe(rig: Cluster) -> Iterator[Fact]:
    yield from cluster_facts(rig)
    # These would run for long, and every document that they print has the same fields.
    for command, flags in [
        ("cluster dev", f"--nodes 1 --port {free_ports(1)}"),
        ("bench cluster", "--quick"),
        ("bench modes", "--quick"),
    ]:
        with rig.background(rig.thalweg, *command.split(), *flags.split(), "--json") as process:
            yield from first_document(command, process)
