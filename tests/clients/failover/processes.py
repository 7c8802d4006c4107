"""Three broker processes with mutual TLS, an idempotent producer and a consumer group, through faults.

Each step ends with every acknowledged record read by the group, all replicas in sync, and the same metadata
on all nodes.
"""

import random
import shutil
import signal
import struct
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import wire
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from harness.disk import Disk
from harness.operated import CLIENT, Operated
from harness.peer_proxy import Network
from harness.runner import Suite, count, options, report, run_suites, shares, workspace
from rig import TIMEOUT_SECONDS, spawn, until

TOPIC, PARTITIONS = "orders", 3
#: By default, enough for Raft to take a snapshot (256 entries) and to drop the log that a node lacks.
MANY_TOPICS, MANY_TOPICS_FULL = 350, 1000
#: A fault mostly waits for timeouts, so several clusters share the rounds.
ROUNDS_MAX, TOGETHER = 30, 8


def describes(address, topic):
    """Whether a node responds to a Metadata request for the topic, or closes the connection instead."""
    try:
        return bool(wire.metadata(address, topic))
    except (struct.error, ConnectionResetError):
        return False


class Load:
    def __init__(self, cluster):
        self.common = {**CLIENT, "bootstrap.servers": ",".join(map(cluster.address, cluster.addresses))}
        self.producer = Producer({**self.common, "enable.idempotence": True})
        self.consumer = Consumer({**self.common, "group.id": "readers", "auto.offset.reset": "earliest"})
        self.consumer.subscribe([TOPIC])
        self.sent, self.acked, self.seen, self.errors = 0, {}, {}, []

    def delivered(self, error, message):
        if error:
            self.errors.append(error)
        else:
            # A batch whose response was lost, and which a later one has acknowledged, has no offset.
            offset = int(message.value()) // PARTITIONS if message.offset() is None else message.offset()
            self.acked[message.partition(), offset] = message.value()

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
        until("every record to be acknowledged and consumed", self.is_complete, pause_max=0.05)

    def check_order(self):
        """A new consumer finds each record once, in order, where it was acknowledged."""
        reader, found = Consumer({**self.common, "group.id": "checker"}), {}
        reader.assign([TopicPartition(TOPIC, index, 0) for index in range(PARTITIONS)])

        def read():
            found.update({(it.partition(), it.offset()): it.value() for it in reader.consume(1000, 0.05)})
            return found == self.acked
        until("a new consumer to read everything", read, pause_max=0)
        reader.close()
        assert all(int(value) == offset * PARTITIONS + index for (index, offset), value in found.items())


class Faults(Operated):
    def __init__(self, many_topics, *arguments):
        super().__init__(*arguments)
        self.many_topics, self.disk, self.faults = many_topics, Disk(self.folder), 0
        self.disks = self.disk.path
        # Only real threads can show a race between the replicators of a node.
        self.own[2] += ["engine.shards=2", "client_threads=2"]

    def __exit__(self, *_):
        with self.disk:
            super().__exit__()

    def set_up(self):
        self.use_tls()
        self.form()
        self.ask("topic", "create", TOPIC, "--partitions", str(PARTITIONS))
        self.load = Load(self)
        self.load.check()

    def set_up_with_proxies(self):
        self.network = Network(self)
        self.set_up()

    def controller(self):
        return self.healthy()["controller"]

    def restart(self, node, how=signal.SIGKILL, wipe=False):
        self.load.stream()
        self.stop(node, how)
        self.load.check()
        if wipe:
            shutil.rmtree(self.data(node))
        self.start(node)

    def wipe_leader(self):
        self.restart(self.leader(TOPIC), wipe=True)
        self.healthy()
        self.check_goes_on()

    def pause(self, node):
        self.load.stream()
        self.running[node].send_signal(signal.SIGSTOP)
        self.load.check()
        self.running[node].send_signal(signal.SIGCONT)

    def isolate(self, node, sends=False, receives=False):
        """Clients still reach the node."""
        others = [other for other in self.running if other != node]
        self.load.stream()
        self.network.cut = node, sends, receives

        def is_fenced():
            status = self.status(others[0])
            return status and any(it["id"] == node and it["state"] != "up" for it in status["nodes"])
        until("the node to be fenced", is_fenced)
        self.load.check()
        address = self.addresses[node][0]
        until("the node to refuse to name leaders", lambda: not describes(address, TOPIC))
        self.network.cut = None

    def cut_power(self):
        nodes = list(self.running)
        self.load.stream()
        if self.disk.is_mounted:
            self.disk.cut_power()
        else:
            report("!! NOT RUN: power cuts of a cluster (they need root, mkfs.ext4 and a loop device)")
        for node in nodes:
            self.running[node].kill()
        for node in nodes:
            self.stop(node)
        if self.disk.is_mounted:
            self.disk.restore_power()
        for node in nodes:
            self.start(node)

    def replace_node(self):
        self.load.stream()
        self.add(4)
        self.load.stream()
        self.ask("cluster", "remove-node", "1")
        assert self.running[1].wait(TIMEOUT_SECONDS) != 0, "a removed node exits with an error"
        del self.running[1]

    def create_topics_and_restart_all(self):
        first, *others = self.running
        self.stop(first, signal.SIGTERM)
        admin = AdminClient({**self.load.common, "bootstrap.servers": self.bootstrap()})
        names = {f"topic-{number}" for number in range(self.many_topics)}
        for name in names:
            admin.create_topics([NewTopic(name, 1, 3)])[name].result(TIMEOUT_SECONDS)
        self.start(first)
        for node in others:
            self.healthy()
            self.restart(node, signal.SIGTERM)
        self.healthy()
        for node in self.running:
            listed = self.run("topic", "list", "--broker", self.addresses[node][0])
            assert names <= {it["topic"] for it in listed}, f"node {node} lacks topics"


def step(name, fault):
    def test(cluster):
        fault(cluster)
        cluster.load.check()
        cluster.healthy()
        cluster.faults += 1
    test.__name__ = name
    return test


#: The faults are spread over three clusters, because they mostly wait: a minute for a node that is silent.
PAUSES = [step("SIGSTOP of the leader", lambda it: it.pause(it.leader(TOPIC)))]
NETWORK_FAULTS = [
    step("the leader is cut off", lambda it: it.isolate(it.leader(TOPIC))),
    step("the leader can only send", lambda it: it.isolate(it.leader(TOPIC), sends=True)),
    step("the controller can only receive", lambda it: it.isolate(it.controller(), receives=True)),
]
RESTARTS = [
    step("kill -9 of the leader", lambda it: it.restart(it.leader(TOPIC))),
    step("kill -9 of the controller", lambda it: it.restart(it.controller())),
    step("a wiped disk", Faults.wipe_leader),
    step("a power cut of all nodes", Faults.cut_power),
    step("a controlled shutdown", lambda it: it.restart(it.leader(TOPIC), signal.SIGTERM)),
]
FINAL_STEPS = [
    step("a node is added and the first removed", Faults.replace_node),
    step("many topics while a node is down, then a rolling restart", Faults.create_topics_and_restart_all),
]


def every_replica_has_each_record_once_and_in_order(cluster):
    cluster.load.check_order()
    cluster.load.consumer.close()
    logs = []
    for node in list(cluster.running):
        cluster.stop(node)
        directory = ["--data-dir", str(cluster.data(node))]
        listed = [it["partition"] for it in cluster.run("log", "list", *directory)]
        names = [name for name in listed if TOPIC in name]
        logs.append([cluster.run("log", "read", name, *directory) for name in sorted(names)])
    assert len(logs[0]) == PARTITIONS and all(logs[0]) and all(log == logs[0] for log in logs)
    count("cluster", faults=cluster.faults, records=len(cluster.load.acked))


def run_in_processes(suites):
    """In one interpreter, the proxies of many clusters delay each message so long that no election ends."""
    def run(suite):
        return spawn([sys.executable, *sys.orig_argv[1:], f"--only=[{suite.variant}]"]).wait()
    with ThreadPoolExecutor(TOGETHER) as threads:
        sys.exit(any(list(threads.map(run, suites))))


def main():
    arguments = options(__doc__)
    arguments.add_argument("--rounds", type=int, help="faults in turn on further clusters: 200 with --full")
    asked = arguments.parse_args()
    every, last = [*RESTARTS, *PAUSES, *NETWORK_FAULTS], every_replica_has_each_record_once_and_in_order
    rounds = asked.rounds or (200 if asked.full else len(every))
    turns = [[every[(first + number) % len(every)] for number in range(share)]
             for first, share in enumerate(shares(rounds, ROUNDS_MAX))]
    turns[-1] += FINAL_STEPS
    suites = [
        *(Suite([*faults, last], Faults.set_up_with_proxies, f"all faults in turn {number}", not asked.rounds)
          for number, faults in enumerate(turns, 1)),
        Suite([*RESTARTS, *FINAL_STEPS, last], Faults.set_up, "restarts"),
        Suite([*PAUSES, last], Faults.set_up, "pauses", full=True),
        Suite([*NETWORK_FAULTS, last], Faults.set_up_with_proxies, "network", full=True),
    ]
    if rounds > ROUNDS_MAX and not asked.only:
        run_in_processes(suites)
    with workspace() as folder:
        topics = MANY_TOPICS_FULL if asked.full else MANY_TOPICS
        run_suites(asked, folder, suites, partial(Faults, topics), TOGETHER)


if __name__ == "__main__":
    main()
