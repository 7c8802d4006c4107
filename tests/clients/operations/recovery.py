"""Tests of migration, tiered storage and disaster recovery."""

import hashlib
import shutil
import signal
import subprocess
from functools import partial
from pathlib import Path

from harness.operated import Operated
from harness.runner import Suite, needs
from rig import STEADY, TIMEOUT_SECONDS, until

ARCHIVES = sorted((Path(__file__).resolve().parents[2] / "golden/released").glob("*.tar.xz"))
assert ARCHIVES
#: The released data remembers its bucket by this name, so it is unpacked in the nodes' working directory.
RELEASED_STORE = "file:///proc/self/cwd/bucket"


def released_state(cluster):
    """What the `check` script beside the archives prints, and each archive has in its file `expected`."""
    def consume(*words):
        command = ["kcat", "-q", "-m", str(TIMEOUT_SECONDS), "-b", cluster.bootstrap(), *words]
        return subprocess.run(command, stdout=subprocess.PIPE, check=True, timeout=TIMEOUT_SECONDS).stdout

    def records(topic):
        lines = consume("-C", "-t", topic, "-o", "beginning", "-e", "-f", "%p %o %T %k %h %s\n")
        return sorted(lines.splitlines(keepends=True), key=lambda it: [int(n) for n in it.split(None, 2)[:2]])

    def digest(lines):
        return f"{hashlib.sha256(b''.join(lines)).hexdigest()}  -"

    def count(text, *words):
        return sum(text in str(it) for it in cluster.run(*words, "--broker", cluster.bootstrap()))
    plain, tiered = records("plain"), records("tiered")
    latest = {line.split()[3]: line for line in records("compacted")}
    [offset] = cluster.eventually("group", "describe", "readers")["offsets"]
    return [f"plain {len(plain)} {digest(plain)}", f"tiered {len(tiered)} {digest(tiered)}",
            f"compacted {digest(sorted(latest.values()))}", f"group {offset['committed']}",
            f"user {count('alice', 'user', 'list')}, acl {count('alice', 'acl', 'list')}",
            f"setting {count('123456789', 'topic', 'describe', 'compacted')}"]


def with_released_data(archive, cluster):
    subprocess.run(["tar", "-xJf", archive, "broker-data", "bucket", "expected"], check=True,
                   cwd=cluster.folder)
    cluster.use_tls()
    cluster.common += [f"store.url={RELEASED_STORE}", "tier.upload_age_max_ms=500",
                       "security.authorization=true", 'security.super_users=["User:ANONYMOUS"]',
                       "groups.offsets_retention_ms=3153600000000"]


@needs("kcat", "xz")
def released_data_becomes_a_cluster_and_its_copy_a_single_broker_again(cluster):
    data, bucket, copy = (cluster.folder / name for name in ("broker-data", "bucket", "bucket-copy"))
    expected = (cluster.folder / "expected").read_text().splitlines()
    shutil.copytree(data, cluster.data(1))
    shutil.copytree(bucket, copy)
    cluster.form()
    cluster.ask("cluster", "rebalance", "--replication-factor", "3")
    cluster.healthy()
    with cluster.without(1):
        assert (found := released_state(cluster)) == expected, found
        cluster.produce("tiered", range(100))
        await_upload(cluster, RELEASED_STORE, "tiered")
    cluster.check_goes_on("plain")

    lose_all_disks(cluster)
    shutil.move(data, cluster.data(1))
    cluster.own[1].append("cluster.enabled=false")
    # The cluster has written to the bucket, so the way back needs a copy of that too.
    assert "it is an older copy" in refusal(cluster, 1)
    shutil.rmtree(bucket)
    shutil.move(copy, bucket)
    cluster.single()
    assert (found := released_state(cluster)) == expected, found
    cluster.produce("tiered", range(200))
    await_upload(cluster, RELEASED_STORE, "tiered")
    cluster.check_goes_on("plain")


def refusal(cluster, node):
    """Why a node does not start."""
    cluster.start(node)
    assert cluster.running[node].wait(TIMEOUT_SECONDS) != 0
    del cluster.running[node]
    return cluster.log(node).read_text().rpartition("error: ")[2]


def lose_all_disks(cluster):
    for node in list(cluster.running):
        cluster.stop(node)
    for folder in cluster.disks.glob("data-*"):
        shutil.rmtree(folder)


def named(partitions, topic):
    return [it for it in partitions if it["partition"].startswith(f"topics/{topic}/")]


def await_upload(cluster, store, topic):
    end = cluster.partition(topic)["log_end"]

    def uploaded():
        [status] = cluster.run("tier", "status", "--from", store)
        return [it["end"] for it in named(status["partitions"], topic)]
    until(f"the upload of {topic} up to {end}", lambda: uploaded() == [end])


def with_store(cluster):
    cluster.use_directory("bucket")
    cluster.common.append("tier.upload_age_max_ms=200")
    cluster.form()


def create_uploaded(cluster, topic, replicas):
    cluster.create(topic, "remote.storage.enable=true", on=replicas)
    cluster.produce(topic, range(500))
    await_upload(cluster, cluster.store, topic)


def a_new_leader_goes_on_uploading(cluster):
    """The old leader is also the controller, which maintains the remote manifest."""
    controller = cluster.healthy()["controller"]
    create_uploaded(cluster, "continued", [controller, *(set(cluster.running) - {controller})])
    cluster.produce("continued", range(500, 600))
    with cluster.without(controller):
        cluster.produce("continued", range(600, 1000))
        await_upload(cluster, cluster.store, "continued")
        cluster.check("continued", range(1000))


def a_new_replica_starts_where_the_store_ends(cluster):
    create_uploaded(cluster, "joined", [1, 2])
    # A running node learns of an upload with a delay. One that starts reads the remote manifest first.
    cluster.stop(3, signal.SIGTERM)
    cluster.start(3)
    cluster.healthy()
    cluster.place("joined", [3, 2])
    cluster.produce("joined", range(500, 600))
    cluster.check("joined", range(600))
    with cluster.without(3):
        [replica] = named(cluster.run("log", "list", "--data-dir", str(cluster.data(3))), "joined")
        assert (replica["local_start"], replica["log_end"]) == (500, 600), replica


def the_store_alone_restores_a_cluster(cluster):
    topics = {f"restored-{node}": [node, node % 3 + 1] for node in cluster.running}
    for topic, replicas in topics.items():
        create_uploaded(cluster, topic, replicas)
    cluster.await_metadata_upload(cluster.healthy()["nodes"][0]["metadata_offset"])
    tiered = [it["topic"] for it in cluster.run("topic", "list", "--broker", cluster.bootstrap())]
    ends = {topic: cluster.partition(topic)["log_end"] for topic in tiered}
    for topic in tiered:
        await_upload(cluster, cluster.store, topic)
    lose_all_disks(cluster)
    cluster.recover()
    cluster.init()
    for topic, end in ends.items():
        cluster.check(topic, range(end))
    cluster.add(2)
    cluster.produce("restored-2", range(500, 600))
    await_upload(cluster, cluster.store, "restored-2")
    cluster.check("restored-2", range(600))
    cluster.check_goes_on("restored-2")


def with_backups(cluster):
    cluster.common.append(f"backup_dir={cluster.folder}/backups")
    with_store(cluster)


def a_backup_restores_one_node_a_new_cluster_and_the_original(cluster):
    topics = {"plain": "storage.mode=local", "tiered": "remote.storage.enable=true",
              "diskless": "storage.mode=diskless"}
    for topic, setting in topics.items():
        cluster.create(topic, setting)
        cluster.produce(topic, range(100))
    cluster.commit("readers", "plain", 40)
    assert cluster.ask("backup", "monday")["complete"]
    parts = [str(cluster.folder / f"backups/monday/node-{node}") for node in (1, 2, 3)]
    for topic in "plain", "diskless":
        cluster.produce(topic, range(100, 150))

    cluster.stop(3)
    shutil.rmtree(cluster.data(3))
    shutil.copytree(parts[2], cluster.data(3))
    assert "cluster restore" in cluster.attempt("cluster", "init", *cluster.settings(3)).stderr
    cluster.start(3)
    original = cluster.healthy()["cluster_id"]

    (cluster.folder / "drill/bucket").mkdir(parents=True)
    with type(cluster)(cluster.thalweg, cluster.folder / "drill") as drill:
        restore = ["cluster", "restore", "--new-cluster", *parts, *drill.settings(1)]
        assert "the original cluster's" in drill.attempt(*restore, f"--set=store.url={cluster.store}").stderr
        drill.common.append(f"store.url=file://{drill.folder}/bucket")
        [restored] = drill.run(*restore, f"--set={drill.common[-1]}")
        assert restored["cluster_id"] != original and len(restored["losses"]) == 1, restored
        drill.start(1)
        drill.healthy()
        drill.check("tiered", range(100))
    cluster.check("plain", range(150))

    lose_all_disks(cluster)
    [restored] = cluster.run("cluster", "restore", "--yes", *parts, *cluster.settings(1))
    assert (restored["cluster_id"], restored["losses"]) == (original, []), restored
    cluster.start(1)
    cluster.healthy()
    cluster.add(2)
    cluster.add(3)
    until("three replicas", lambda: len(cluster.partition("plain")["in_sync"]) == 3)
    for topic in topics:
        cluster.check(topic, range(150 if topic == "diskless" else 100))
    assert "of another data" in cluster.attempt("backup", "monday", "--broker", cluster.address()).stderr
    assert cluster.committed("readers", "plain") == 40
    cluster.check_goes_on("plain")


def a_lost_quorum_is_rebuilt_from_two_survivors(cluster):
    """Nodes 3 and 4 are lost. Node 1 was down before that, so its metadata and its replicas are behind."""
    cluster.common += STEADY
    cluster.form()
    cluster.add(4)
    cluster.healthy()
    cluster.create("kept", on=[3, 2, 1])
    cluster.create("stale", "min.insync.replicas=1", on=[3, 1])
    cluster.produce("kept", range(50))
    cluster.produce("stale", range(50))
    cluster.stop(1, signal.SIGTERM)
    cluster.await_fencing()
    cluster.produce("kept", range(50, 100))
    cluster.produce("stale", range(50, 100))
    for node in (3, 4, 2):
        cluster.stop(node)

    cluster.run("cluster", "recover-quorum", "--yes", *cluster.settings(2))
    cluster.start(2)
    assert "start this node again to rejoin" in refusal(cluster, 1)
    cluster.start(1)
    cluster.await_fencing()
    until("node 1 to catch up", lambda: sorted(cluster.partition("kept")["in_sync"]) == [1, 2])
    cluster.produce("kept", range(100, 150))
    cluster.check("kept", range(150))
    assert until("the status", cluster.status)["offline"] >= 1
    cluster.ask("cluster", "elect", "--unclean")
    cluster.check("stale", range(50))
    cluster.produce("stale", range(50, 60))
    cluster.check("stale", range(60))
    cluster.ask("cluster", "rebalance", "--replication-factor", "2")
    cluster.ask("cluster", "remove-node", "3")
    cluster.ask("cluster", "remove-node", "4")
    assert [it["id"] for it in cluster.healthy()["nodes"]] == [1, 2]
    cluster.check_goes_on("kept", "stale")


def corrupt(cluster, node, marker):
    """Flips a bit of each copy of `marker` in the files of a stopped node."""
    for path in cluster.data(node).glob("shard-*/*.log"):
        path.write_bytes(path.read_bytes().replace(marker, bytes([marker[0] ^ 1]) + marker[1:]))
    assert cluster.attempt("verify", "--data-dir", str(cluster.data(node))).returncode == 1


def check_replica(cluster, node, topic, numbers):
    """The node serves the records as the leader, from a directory that verifies."""
    cluster.healthy()
    cluster.elect(topic, node)
    cluster.check(topic, numbers)
    cluster.stop(node, signal.SIGTERM)
    cluster.run("verify", "--data-dir", str(cluster.data(node)))
    cluster.start(node)
    cluster.healthy()


def a_node_with_a_corrupt_wal_rejoins_only_with_an_empty_directory(cluster):
    cluster.create("recent", on=[3, 1, 2])
    cluster.produce("recent", range(200))
    cluster.produce("recent", range(200, 300))
    # A later write shows that the corrupt one was complete, and not torn by the kill.
    cluster.produce("recent", range(300, 310))
    with cluster.without(3):
        corrupt(cluster, 3, b"record 000250 ")
        assert "is corrupt" in refusal(cluster, 3)
        cluster.run("repair", "--yes", "--data-dir", str(cluster.data(3)))
        assert "cannot rejoin its cluster" in refusal(cluster, 3)
        shutil.rmtree(cluster.data(3))
    check_replica(cluster, 3, "recent", range(310))
    cluster.check_goes_on("recent")


SUITES = [
    *(Suite([released_data_becomes_a_cluster_and_its_copy_a_single_broker_again],
            partial(with_released_data, it), it.name.removesuffix(".tar.xz"), full="7fdd883" not in it.name)
      for it in ARCHIVES),
    Suite(set_up=with_store, tests=[
        a_new_leader_goes_on_uploading,
        a_new_replica_starts_where_the_store_ends,
        the_store_alone_restores_a_cluster,
    ]),
    Suite([a_backup_restores_one_node_a_new_cluster_and_the_original], with_backups),
    Suite([a_lost_quorum_is_rebuilt_from_two_survivors], full=True),
    Suite([a_node_with_a_corrupt_wal_rejoins_only_with_an_empty_directory], Operated.form),
]
