"""Three broker processes with mutual TLS, an idempotent producer and a consumer group, through faults.

    target/clients/venv/bin/python3 tests/clients/cluster.py --thalweg BINARY [--rounds N]

Each step ends with every acknowledged record read by the group, all replicas in sync, and the same metadata
on all nodes.
"""

import argparse
import random
import shutil
import signal
import struct
import sys
import tempfile
from pathlib import Path

import wire
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from disk import Disk
from network import Network
from nodes import TIMEOUT_SECONDS, Cluster, until

TOPIC, PARTITIONS, MANY_TOPICS = "orders", 3, 1000


def describes(address, topic):
    """Whether a node responds to a Metadata request for the topic, or closes the connection instead."""
    try:
        return bool(wire.metadata(address, topic))
    except (struct.error, ConnectionResetError):
        return False


class Load:
    def __init__(self, cluster):
        self.common = {"bootstrap.servers": ",".join(it[0] for it in cluster.addresses.values()),
                       "socket.timeout.ms": 5000, "reconnect.backoff.max.ms": 500, "log_level": 0,
                       "topic.metadata.refresh.interval.ms": 1000}
        self.producer = Producer({**self.common, "enable.idempotence": True, "request.timeout.ms": 4000,
                                  "linger.ms": 0})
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

    def stream(self):
        """Keeps records in flight for a moment, so that the fault that follows hits some of them."""
        for _ in range(random.randrange(5, 30)):
            self.send(30)
            self.producer.poll(0.002)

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


class Faults:
    def __init__(self, cluster, network, disk):
        self.cluster, self.network, self.disk, self.load = cluster, network, disk, Load(cluster)

    def leader(self):
        return self.cluster.leader(TOPIC)

    def controller(self):
        return self.cluster.healthy()["controller"]

    def restart(self, node, how=signal.SIGKILL, wipe=False):
        self.load.stream()
        self.cluster.stop(node, how)
        self.load.check()
        if wipe:
            shutil.rmtree(self.cluster.data(node))
        self.cluster.start(node)

    def pause(self, node):
        self.load.stream()
        self.cluster.running[node].send_signal(signal.SIGSTOP)
        self.load.check()
        self.cluster.running[node].send_signal(signal.SIGCONT)

    def isolate(self, node, sends=False, receives=False):
        """Clients still reach the node."""
        others = [other for other in self.cluster.running if other != node]
        self.load.stream()
        self.network.blocked = ({(node, other) for other in others if not sends}
                                | {(other, node) for other in others if not receives})

        def is_fenced():
            status = self.cluster.status(others[0])
            return status and any(it["id"] == node and it["state"] != "up" for it in status["nodes"])
        until("the node to be fenced", is_fenced)
        self.load.check()
        address = self.cluster.addresses[node][0]
        until("the node to refuse to name leaders", lambda: not describes(address, TOPIC))
        self.network.blocked = set()

    def cut_power(self):
        nodes = list(self.cluster.running)
        self.load.stream()
        if self.disk.is_mounted:
            self.disk.cut_power()
        for node in nodes:
            self.cluster.running[node].kill()
        for node in nodes:
            self.cluster.stop(node)
        if self.disk.is_mounted:
            self.disk.restore_power()
        for node in nodes:
            self.cluster.start(node)

    def replace_node(self):
        self.load.stream()
        self.cluster.add(4)
        self.load.stream()
        self.cluster.ask("cluster", "remove-node", "1")
        assert self.cluster.running[1].wait(TIMEOUT_SECONDS) != 0, "a removed node exits with an error"
        del self.cluster.running[1]

    def create_topics_and_restart_all(self):
        first, *others = self.cluster.running
        self.cluster.stop(first, signal.SIGTERM)
        admin = AdminClient({**self.load.common, "bootstrap.servers": self.cluster.bootstrap(),
                             "socket.timeout.ms": 60_000})
        names = {f"topic-{number}" for number in range(MANY_TOPICS)}
        for name in names:
            admin.create_topics([NewTopic(name, 1, 3)])[name].result(TIMEOUT_SECONDS)
        self.cluster.start(first)
        for node in others:
            self.cluster.healthy()
            self.restart(node, signal.SIGTERM)
        self.cluster.healthy()
        for node in self.cluster.running:
            listed = self.cluster.run("topic", "list", "--broker", self.cluster.addresses[node][0])
            assert names <= {it["topic"] for it in listed}, f"node {node} lacks topics"


FAULTS = {
    "kill -9 of the leader": lambda it: it.restart(it.leader()),
    "kill -9 of the controller": lambda it: it.restart(it.controller()),
    "SIGSTOP of the leader": lambda it: it.pause(it.leader()),
    "the leader is cut off": lambda it: it.isolate(it.leader()),
    "a wiped disk": lambda it: it.restart(it.leader(), wipe=True),
    "the leader can only send": lambda it: it.isolate(it.leader(), sends=True),
    "a power cut of all nodes": Faults.cut_power,
    "the controller can only receive": lambda it: it.isolate(it.controller(), receives=True),
    "a controlled shutdown": lambda it: it.restart(it.leader(), signal.SIGTERM),
}
FINAL_STEPS = {
    "a node is added and the first removed": Faults.replace_node,
    "1,000 topics while a node is down, then a rolling restart": Faults.create_topics_and_restart_all,
}


def check_logs(cluster):
    """Each node's own replicas have the same bytes."""
    logs = []
    for node in list(cluster.running):
        cluster.stop(node)
        directory = ["--data-dir", str(cluster.data(node))]
        listed = [it["partition"] for it in cluster.run("log", "list", *directory)]
        names = [name for name in listed if TOPIC in name]
        logs.append([cluster.run("log", "read", name, *directory) for name in sorted(names)])
    assert len(logs[0]) == PARTITIONS and all(logs[0]) and all(log == logs[0] for log in logs)


def run(cluster, disk, rounds):
    network = Network(cluster)
    cluster.form()
    cluster.ask("topic", "create", TOPIC, "--partitions", str(PARTITIONS))
    faults = Faults(cluster, network, disk)
    faults.load.check()
    steps = [list(FAULTS.items())[number % len(FAULTS)] for number in range(rounds)] + [*FINAL_STEPS.items()]
    for name, step in steps:
        step(faults)
        faults.load.check()
        cluster.healthy()
        print(f"test {name} ... ok", flush=True)
    faults.load.check_order()
    faults.load.consumer.close()
    check_logs(cluster)
    print(f"{faults.load.sent} records were acknowledged, and read once and in order")
    print(f"test result: ok. {len(steps)} passed; 0 failed; 0 ignored")


def main():
    arguments = argparse.ArgumentParser(description=__doc__)
    arguments.add_argument("--thalweg", required=True, help="the binary")
    arguments.add_argument("--rounds", type=int, default=len(FAULTS), help="faults in all")
    asked = arguments.parse_args()
    folder = Path(tempfile.mkdtemp(prefix="thalweg-cluster-"))
    print(f"the nodes' logs are in {folder}", file=sys.stderr)
    with Disk(folder) as disk, Cluster(asked.thalweg, folder) as cluster:
        if not disk.is_mounted:
            print("!! NOT RUN: power cuts of a cluster (they need root, mkfs.ext4 and a loop device)")
        cluster.disks = disk.path
        run(cluster, disk, asked.rounds)
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
