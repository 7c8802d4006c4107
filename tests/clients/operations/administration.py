"""Tests of administration: users, ACLs, topics, members and moves."""

import contextlib
import os
import signal
import struct
import subprocess
import time

import confluent_kafka
import kafka
import wire
from confluent_kafka import Consumer, KafkaError
from confluent_kafka.admin import AdminClient
from harness.operated import CLIENT, check_records, send, value
from harness.runner import Suite
from rig import STEADY, TIMEOUT_SECONDS, free_ports, until

METADATA, CREATE_TOPICS, DELETE_TOPICS, ALTER_CONFIGS, CREATE_PARTITIONS = 3, 19, 20, 33, 37


def with_authentication(cluster):
    """Leaders stay where they are put, and each node has a second listener that requires a login."""
    cluster.common += [*STEADY, "security.authorization=true", 'security.super_users=["User:ANONYMOUS"]']
    cluster.use_logins()
    cluster.form()


def users_and_acls_work_on_all_nodes_and_survive_the_controller(cluster):
    origin, password = cluster.healthy()["controller"], cluster.folder / "password"
    password.write_text("not-a-secret")
    cluster.create("allowed")
    cluster.create("forbidden")
    cluster.ask("user", "create", "alice", "--new-password-file", str(password), node=origin)
    cluster.ask("acl", "add", "alice", "--allow", "write", "--topic", "allowed", node=origin)
    cluster.healthy()
    login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-512",
             "sasl.username": "alice", "sasl.password": "not-a-secret"}

    def check():
        for address in map(cluster.logins.get, cluster.running):
            words = "topic", "list", "--broker", address, "--password-file", str(password), "--user"
            assert [it["topic"] for it in cluster.run(*words, "alice")] == ["allowed"]
            assert cluster.attempt(*words, "bob").returncode != 0
        assert not send(address, "allowed", [0], login)
        assert send(address, "forbidden", [0], login) == {KafkaError.TOPIC_AUTHORIZATION_FAILED}
    check()
    with cluster.without(origin):
        check()


def committed_offsets_survive_the_coordinator(cluster):
    cluster.create("consumed")
    cluster.produce("consumed", range(10))
    settings = {**CLIENT, "bootstrap.servers": cluster.bootstrap(), "group.id": "readers"}
    with Consumer(settings) as consumer:
        consumer.commit(offsets=[confluent_kafka.TopicPartition("consumed", 0, 7)], asynchronous=False)
    admin = AdminClient(cluster.client())
    coordinator = admin.describe_consumer_groups(["readers"])["readers"].result().coordinator.id
    with cluster.without(coordinator), Consumer(settings) as consumer:
        consumer.subscribe(["consumed"])
        message = until("the group to resume", lambda: consumer.poll(0.1))
        assert (message.offset(), message.value()) == (7, value(7))


def a_node_that_is_not_the_controller_serves_admin_requests(cluster):
    """Clients choose the node for a request themselves, so these are sent as bytes."""
    controller = cluster.healthy()["controller"]
    node = min(set(cluster.running) - {controller})

    def string(text):
        return struct.pack(">h", len(text)) + text.encode()

    def request(key, version, body):
        """`body` starts with the only element of the request's first array."""
        header = struct.pack(">hhihi", key, version, 0, -1, 1)
        [response] = wire.ask(cluster.addresses[node][0], header + body)
        return response

    def topics():
        listed = cluster.run("topic", "list", "--broker", cluster.addresses[controller][0])
        return {it["topic"]: it["partitions"] for it in listed}
    request(METADATA, 4, string("automatic") + b"\1")
    until("the automatic topic", lambda: "automatic" in topics())
    assert len(cluster.partition("automatic")["replicas"]) == 3
    name, success = string("manual"), struct.pack(">hh", 0, -1)
    creation = struct.pack(">ihiii?", 1, 3, 0, 0, 60000, False)
    assert name + success in request(CREATE_TOPICS, 2, name + creation)
    assert name + success in request(CREATE_PARTITIONS, 0, name + struct.pack(">iii?", 2, -1, 60000, False))
    setting = struct.pack(">i", 1) + string("retention.ms") + string("123456789")
    assert success + b"\2" + name in request(ALTER_CONFIGS, 0, b"\2" + name + setting + b"\0")
    described = cluster.ask("topic", "describe", "manual", node=controller)
    assert len(described["partitions"]) == 2 and "123456789" in str(described["settings"])
    assert request(DELETE_TOPICS, 1, name + struct.pack(">i", 60000)).endswith(name + b"\0\0")
    assert "manual" not in topics()


def too_few_replicas_refuse_acks_all(cluster):
    cluster.create("strict", "min.insync.replicas=3", on=[1, 2, 3])
    cluster.produce("strict", range(10))
    with cluster.without(3):
        # By default the client would hide the error until its delivery timeout.
        once = {"enable.idempotence": False, "retries": 0}
        assert send(cluster.bootstrap(), "strict", [99], once) == {KafkaError.NOT_ENOUGH_REPLICAS}
    cluster.produce("strict", range(10, 20))
    cluster.check("strict", range(20))


def deleted_records_stay_deleted_after_a_failover_and_an_election(cluster):
    cluster.create("trimmed", on=[2, 3, 1])
    cluster.produce("trimmed", range(100))
    with cluster.admin() as admin:
        admin.delete_records({kafka.TopicPartition("trimmed", 0): 40})
    with cluster.without(2):
        cluster.check("trimmed", range(40, 100))
    assert cluster.partition("trimmed")["leader"] != 2
    cluster.elect("trimmed", 2)
    cluster.check("trimmed", range(40, 100))


def a_reassignment_is_listed_cancelled_and_completed(cluster):
    def throttle(rate):
        cluster.ask("cluster", "rebalance", "--topic", "empty", "--throttle", rate)

    def listed():
        with cluster.admin() as admin:
            found = admin.list_partition_reassignments()
        return {it.topic: (move["adding_replicas"], move["removing_replicas"]) for it, move in found.items()}
    cluster.create("empty")
    cluster.create("moved", on=[1, 2])
    cluster.produce("moved", range(3000))
    throttle("1KiB")
    cluster.reassign("moved", [3, 2])
    assert until("the move to be listed", listed) == {"moved": ([3], [1])}
    cluster.reassign("moved", None)
    until("the move to be cancelled", lambda: not listed())
    assert cluster.partition("moved")["replicas"] == [1, 2]
    throttle("100MiB")
    cluster.place("moved", [3, 2])
    assert not listed()
    cluster.check("moved", range(3000))


def a_throttled_move_is_no_faster_than_its_rate(cluster):
    count, rate = 4000, 512 << 10
    cluster.ask("topic", "create", "slow", "--replication-factor", "1")
    cluster.produce("slow", range(count))
    start = time.monotonic()
    cluster.ask("cluster", "rebalance", "--topic", "slow", "--replication-factor", "2", f"--throttle={rate}")
    took, implied = time.monotonic() - start, count * len(value(0)) / rate
    assert took > implied / 2, f"the move took {took:.1f} s, and its rate implies {implied:.1f} s"
    assert len(cluster.partition("slow")["in_sync"]) == 2
    cluster.ask("cluster", "rebalance", "--topic", "slow", "--throttle=100MiB")


def cluster_dev_serves_and_ends_with_its_children(cluster):
    port, log = free_ports(3), cluster.folder / "dev.log"
    command = [cluster.thalweg, "cluster", "dev", "--nodes", "3", "--port", str(port)]
    with log.open("wb") as out:
        dev = subprocess.Popen(command, cwd=cluster.folder, stdout=out, stderr=out, start_new_session=True)
    try:
        until("the cluster", lambda: dev.poll() is not None or "is ready" in log.read_text())
        assert dev.poll() is None, log.read_text()
        [status] = cluster.run("cluster", "status", "--broker", f"127.0.0.1:{port}")
        assert [it["state"] for it in status["nodes"]] == ["up"] * 3
        assert not send(f"127.0.0.1:{port + 1}", "greetings", range(10))
        check_records(f"127.0.0.1:{port + 2}", "greetings", range(10))
        dev.send_signal(signal.SIGINT)
        assert dev.wait(TIMEOUT_SECONDS) == 0, log.read_text()
    finally:
        has_survivors = False
        with contextlib.suppress(ProcessLookupError):
            os.killpg(dev.pid, signal.SIGKILL)
            has_survivors = True
    assert not has_survivors, "a node has outlived `cluster dev`"


SUITES = [
    Suite(set_up=with_authentication, tests=[
        users_and_acls_work_on_all_nodes_and_survive_the_controller,
        committed_offsets_survive_the_coordinator,
        a_node_that_is_not_the_controller_serves_admin_requests,
        too_few_replicas_refuse_acks_all,
        deleted_records_stay_deleted_after_a_failover_and_an_election,
        a_reassignment_is_listed_cancelled_and_completed,
        a_throttled_move_is_no_faster_than_its_rate,
    ]),
]
