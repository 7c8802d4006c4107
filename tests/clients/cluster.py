"""Three broker processes with mutual TLS, an idempotent producer and a consumer group, through faults.

    target/clients/venv/bin/python3 tests/clients/cluster.py --thalweg BINARY [--rounds N]

Each step ends with every acknowledged record read by the group, and all replicas in sync.
"""

import argparse
import json
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition

TOPIC, PARTITIONS, TIMEOUT_SECONDS = "orders", 3, 120


def until(what, look):
    end = time.monotonic() + TIMEOUT_SECONDS
    while not (found := look()):
        assert time.monotonic() < end, f"timed out: {what}"
        time.sleep(0.05)
    return found


class Cluster:
    def __init__(self, thalweg, folder):
        self.thalweg, self.folder, self.running = thalweg, folder, {}
        probes = [socket.create_server(("127.0.0.1", 0)) for _ in range(12)]
        addresses = iter([f"127.0.0.1:{probe.getsockname()[1]}" for probe in probes])
        self.addresses = {node: [next(addresses) for _ in range(3)] for node in (1, 2, 3, 4)}
        for probe in probes:
            probe.close()
        self.run("cluster", "certs", "1,2,3,4", "--out", str(folder))

    def run(self, *words):
        done = subprocess.run([self.thalweg, "--json", *words], capture_output=True, text=True, timeout=300)
        assert done.returncode == 0, f"{words}: {done.stderr}"
        return [json.loads(line) for line in done.stdout.splitlines()]

    def settings(self, node):
        kafka, wal, raft = self.addresses[node]
        given = [f"node_id={node}", f"listeners.0.address={kafka}", f"cluster.wal_address={wal}",
                 f"cluster.raft_address={raft}", "cluster.enabled=true", "admin.enabled=false",
                 f"cluster.tls.ca={self.folder}/ca.pem", f"cluster.tls.key={self.folder}/node-{node}.key",
                 f"cluster.tls.certificate={self.folder}/node-{node}.pem", "engine.shards=1",
                 "engine.threads.pin=false", "engine.threads.poll_us=0", "engine.wal.file_bytes=8MiB"]
        return ["--data-dir", str(self.folder / f"data-{node}"), *(f"--set={one}" for one in given)]

    def start(self, node):
        with open(self.folder / f"node-{node}.log", "ab") as log:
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
        """The status, once every running node is up, votes, and has the same metadata as the others."""
        def look():
            status = self.status()
            if not status or status["under_replicated"] or status["offline"] or status["moving"]:
                return None
            states = {(it["state"], it["is_voter"], it["metadata_digest"]) for it in status["nodes"]}
            return len(states) == 1 and states.pop()[:2] == ("up", True) and status
        return until("a healthy cluster", look)

    def add(self, node):
        self.start(node)
        kafka, wal, raft = self.addresses[node]
        self.ask("cluster", "add-node", str(node), "--kafka", kafka, "--wal", wal, "--raft", raft, node=1)


class Load:
    def __init__(self, cluster):
        self.common = {"bootstrap.servers": ",".join(it[0] for it in cluster.addresses.values()),
                       "socket.timeout.ms": 5000, "reconnect.backoff.max.ms": 500, "log_level": 0,
                       "topic.metadata.refresh.interval.ms": 1000}
        self.producer = Producer({**self.common, "enable.idempotence": True, "request.timeout.ms": 4000})
        self.consumer = Consumer({**self.common, "group.id": "readers", "auto.offset.reset": "earliest",
                                  "session.timeout.ms": 6000, "auto.commit.interval.ms": 500})
        self.consumer.subscribe([TOPIC])
        self.sent, self.acked, self.seen, self.errors = 0, {}, {}, []

    def delivered(self, error, message):
        if error:
            self.errors.append(error)
        else:
            self.acked[message.partition(), message.offset()] = message.value()

    def send(self, count=300):
        for number in range(self.sent, self.sent + count):
            self.producer.produce(TOPIC, str(number), partition=number % PARTITIONS, callback=self.delivered)
        self.sent += count

    def is_complete(self):
        self.producer.poll(0)
        assert not self.errors, self.errors[:3]
        for message in self.consumer.consume(1000, 0.05):
            if not message.error():
                place = message.partition(), message.offset()
                assert self.seen.setdefault(place, message.value()) == message.value(), f"{place} has changed"
        return len(self.acked) == self.sent and self.seen == self.acked

    def check(self):
        self.send()
        until("every record to be acknowledged and consumed", self.is_complete)

    def check_order(self):
        """A new consumer finds each record once, in order, where it was acknowledged."""
        reader, found = Consumer({**self.common, "group.id": "checker"}), {}
        reader.assign([TopicPartition(TOPIC, index, 0) for index in range(PARTITIONS)])

        def read():
            found.update({(it.partition(), it.offset()): it.value() for it in reader.consume(1000, 0.05)})
            return found == self.acked
        until("a new consumer to read everything", read)
        reader.close()
        assert all(int(value) == offset * PARTITIONS + index for (index, offset), value in found.items())


def leader(cluster):
    return cluster.ask("topic", "describe", TOPIC)["partitions"][0]["leader"]


def restart(cluster, load, node, how=signal.SIGKILL, wipe=False):
    cluster.stop(node, how)
    load.check()
    if wipe:
        shutil.rmtree(cluster.folder / f"data-{node}")
    cluster.start(node)


def pause(cluster, load):
    process = cluster.running[leader(cluster)]
    process.send_signal(signal.SIGSTOP)
    load.check()
    process.send_signal(signal.SIGCONT)


def kill_all(cluster, _):
    nodes = list(cluster.running)
    for node in nodes:
        cluster.running[node].kill()
    for node in nodes:
        cluster.stop(node)
        cluster.start(node)


def replace_node(cluster, _):
    cluster.add(4)
    cluster.ask("cluster", "remove-node", "1")
    assert cluster.running[1].wait(TIMEOUT_SECONDS) != 0, "a removed node exits with an error"
    del cluster.running[1]


FAULTS = {
    "kill -9 of the leader": lambda cluster, load: restart(cluster, load, leader(cluster)),
    "kill -9 of the controller": lambda nodes, load: restart(nodes, load, nodes.healthy()["controller"]),
    "SIGSTOP of the leader": pause,
    "a wiped disk": lambda cluster, load: restart(cluster, load, leader(cluster), wipe=True),
    "kill -9 of all nodes": kill_all,
    "a controlled shutdown": lambda cluster, load: restart(cluster, load, leader(cluster), signal.SIGTERM),
}


def check_logs(cluster):
    """Each node's own replicas have the same bytes."""
    logs = []
    for node in list(cluster.running):
        cluster.stop(node)
        directory = ["--data-dir", str(cluster.folder / f"data-{node}")]
        listed = [it["partition"] for it in cluster.run("log", "list", *directory)]
        names = [name for name in listed if TOPIC in name]
        logs.append([cluster.run("log", "read", name, *directory) for name in sorted(names)])
    assert len(logs[0]) == PARTITIONS and all(logs[0]) and all(log == logs[0] for log in logs)


def run(cluster, rounds):
    cluster.run("cluster", "init", *cluster.settings(1))
    cluster.start(1)
    until("the first node", cluster.status)
    cluster.add(2)
    cluster.add(3)
    cluster.healthy()
    cluster.ask("topic", "create", TOPIC, "--partitions", str(PARTITIONS))
    load = Load(cluster)
    load.check()
    steps = [list(FAULTS.items())[number % len(FAULTS)] for number in range(rounds)]
    for name, step in [*steps, ("a node is added and the first removed", replace_node)]:
        load.send()
        step(cluster, load)
        load.check()
        cluster.healthy()
        print(f"test {name} ... ok", flush=True)
    load.check_order()
    load.consumer.close()
    check_logs(cluster)
    print(f"test result: ok. {rounds + 1} passed; 0 failed; 0 ignored")


def main():
    arguments = argparse.ArgumentParser(description=__doc__)
    arguments.add_argument("--thalweg", required=True, help="the binary")
    arguments.add_argument("--rounds", type=int, default=len(FAULTS), help="faults in all")
    asked = arguments.parse_args()
    folder = Path(tempfile.mkdtemp(prefix="thalweg-cluster-"))
    print(f"the nodes' logs are in {folder}", file=sys.stderr)
    cluster = Cluster(asked.thalweg, folder)
    try:
        run(cluster, asked.rounds)
    finally:
        for node in list(cluster.running):
            cluster.stop(node)
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
