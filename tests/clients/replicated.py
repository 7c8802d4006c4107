"""Runs the client matrix against a cluster of three processes: `certify.py --cluster`.

All clients share one cluster and run at the same time, each with its own topics and groups. The features
that kill nodes come last, one at a time, and one kill serves all clients.
"""

import re
import struct
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import count

from nodes import Cluster, free_address, until
from suite import (
    CLUSTER_FEATURES,
    Driver,
    Unsupported,
    delete_records,
    resume_after_failover,
    resume_after_kill,
    same,
)
from wire import coordinator, metadata, serves_without_login, start_offset, topic_configs

NODES = [1, 2, 3]
MODES = ["local", "hybrid", "diskless"]
#: The node that the failover kills. No client bootstraps from it then.
VICTIM = 1
KILLING = [resume_after_kill, resume_after_failover]
#: Leaders move only when the test says so, because not every client survives a change of its coordinator. A
#: node that waits for a core must not be taken for dead.
SETTINGS = ["cluster.prefer_leaders=false", "cluster.failure_timeout_ms=6000"]


def led_by(leader):
    return sorted(NODES, key=lambda node: node != leader)


class SaslCluster(Cluster):
    """A cluster with a user, and with a second listener on each node that requires a login."""

    def __init__(self, thalweg, folder, login, storage_mode):
        self.user, self.password = login
        self.storage_mode = storage_mode
        (folder / "password").write_text(self.password)
        super().__init__(thalweg, folder, [*SETTINGS, f"security.first_user.name={self.user}",
                                           f"security.first_user.password_file={folder}/password"])
        self.sasl_addresses = {node: free_address() for node in NODES}
        for node, address in self.sasl_addresses.items():
            self.own[node] += [f"listeners.1.address={address}", "listeners.1.authentication=true"]

    def mode_of(self, topic):
        """In a mixed cluster, each client meets every mode, and so does each feature."""
        if self.storage_mode != "mixed":
            return self.storage_mode
        client, feature = re.match(r"c(\d+)-t(\d+)", topic).groups()
        return MODES[(int(client) + int(feature)) % len(MODES)]

    def views(self, look, *arguments):
        """What each running node answers."""
        return [look(self.addresses[node][0], *arguments) for node in self.running]

    def await_topic(self, topic):
        """Waits until all nodes know of a change to the topic, and checks its replicas and its mode.

        As in Kafka, an admin request returns before every broker has the change.
        """
        def agreed():
            views = list(zip(self.views(metadata, topic), self.views(topic_configs, topic), strict=True))
            return all(view == views[0] for view in views) and views[0]

        (_, partitions), configs = until(f"the same metadata of {topic} on all nodes", agreed)
        if partitions:
            same(configs["storage.mode"], self.mode_of(topic), f"the mode of {topic} is")
        for index, partition in partitions.items():
            same(sorted(partition["replicas"]), NODES, f"{topic}-{index} has the replicas")
            # The leader must be serving, because it would silently drop what is sent with acks=0 before that.
            start_offset(self.addresses[max(self.running)][0], topic, index)

    def spread_leaders(self):
        """Elects the preferred leaders. In a new cluster, node 1 coordinates every group."""
        def is_spread():
            self.ask("cluster", "elect")
            views = [self.views(coordinator, f"group-{number}") for number in range(50)]
            return {tuple(view) for view in views} == {(node,) * len(NODES) for node in NODES}

        until("a coordinator on every node", is_spread)

    def restart_all(self):
        for process in self.running.values():
            process.kill()
        for node in list(self.running):
            self.stop(node)
        for node in NODES:
            self.start(node)
        self.healthy()


class Fault:
    """An action that runs once, when every client is waiting for it or has finished without it."""

    def __init__(self, clients, action):
        self.missing, self.action = set(clients), action
        self.lock, self.done, self.error = threading.Lock(), threading.Event(), None

    def arrive(self, client):
        with self.lock:
            is_last = self.missing == {client}
            self.missing.discard(client)
        if is_last:
            try:
                self.action()
            except Exception as error:
                self.error = error
            self.done.set()

    def wait(self, client):
        self.arrive(client)
        self.done.wait()
        assert self.error is None, f"the cluster: {self.error!r}"


class ClusterDriver(Driver):
    """A driver whose changes to a topic have reached all nodes when it returns."""

    def __init__(self, cluster, *arguments):
        super().__init__(*arguments)
        self.cluster = cluster

    def __call__(self, do, **arguments):
        if do == "create" and self.cluster.storage_mode == "mixed":
            mode = self.cluster.mode_of(arguments["topic"])
            arguments["config"] = {**arguments.get("config", {}), "storage.mode": mode}
        answer = super().__call__(do, **arguments)
        if do in ("create", "delete", "grow", "alter"):
            self.cluster.await_topic(arguments["topic"])
        return answer


class ClientRun:
    """One client's part of the matrix. To the features it is the `broker`, as `certify.SaslBroker` is."""

    def __init__(self, cluster, number, name, command, control):
        self.cluster, self.number, self.name, self.command = cluster, number, name, command
        self.log = open(cluster.folder / f"{name.replace('/', '-').replace(' ', '-')}.log", "ab")
        self.results, self.drivers, self.client, self.fault = {}, [], None, None
        self.feature = self.topic = None
        self.bootstrap_from(NODES)
        self.control = ClusterDriver(cluster, [*control, cluster.bootstrap()], self.log)

    def bootstrap_from(self, nodes):
        """Gives new drivers one of these nodes. They must discover the others."""
        node = nodes[self.number % len(nodes)]
        self.address, self.sasl_address = self.cluster.addresses[node][0], self.cluster.sasl_addresses[node]

    def create(self, topic, partitions=1):
        replicas = None
        if self.name.startswith("Sarama") and self.feature is delete_records:
            # Sarama 1.22 sends DeleteRecords to the controller, and only a leader serves it.
            replicas = led_by(until("the status", self.cluster.status)["controller"])
        self.control("create", topic=topic, partitions=partitions, replicas=replicas)

    def driver(self):
        self.drivers.append(ClusterDriver(self.cluster, [*self.command, self.address], self.log))
        return self.drivers[-1]

    def logged_in(self, mechanism):
        login = {"CERTIFY_MECHANISM": mechanism, "CERTIFY_USER": self.cluster.user,
                 "CERTIFY_PASSWORD": self.cluster.password}
        self.drivers.append(ClusterDriver(self.cluster, [*self.command, self.sasl_address], self.log, login))
        assert not any(map(serves_without_login, self.cluster.sasl_addresses.values())), "a login is optional"
        return self.drivers[-1]

    def kill_and_restart(self):
        self.fault.wait(self)
        # A hybrid or diskless topic's leader reads the store first, and some clients retry only briefly.
        self.cluster.await_topic(self.topic)

    def topic_and_group_on_victim(self, prefix):
        """A new topic that the victim leads, and the name of a group that it coordinates."""
        # Sarama 1.22 looks again only after NOT_COORDINATOR, and @platformatic/kafka 1.35 never does.
        if self.name.startswith(("Sarama 1.22.", "@platformatic/kafka 1.35.")):
            raise Unsupported("it does not replace a dead coordinator")
        topic, groups = prefix, (f"{prefix}-{number}" for number in count())
        self.control("create", topic=topic, replicas=led_by(VICTIM))

        def next_group():
            group = next(groups)
            return coordinator(self.address, group) == VICTIM and group

        return topic, until("a group that the victim coordinates", next_group)

    def fail_over(self, topic, group):
        """Kills the victim, and returns when all other nodes name its successors."""
        def roles():
            leaders = [partitions[0]["leader"] for _, partitions in self.cluster.views(metadata, topic)]
            return {*leaders, *self.cluster.views(coordinator, group)}

        until("the victim as leader and coordinator", lambda: roles() == {VICTIM})
        self.fault.wait(self)
        until("a new leader and a new coordinator", lambda: not roles() & {VICTIM, -1})

    def run(self, names, fault=None):
        self.fault = fault
        # Each client starts elsewhere in the list, so that some use the cores while others wait for a group.
        first = self.number * 3 % max(len(names), 1)
        try:
            for name in names[first:] + names[:first]:
                began = time.monotonic()
                self.results[name] = result = self.attempt(name)
                print(f"test {self.name}: {name} ... {result}\n", end="", flush=True)
                self.log.write(f"{name}: {result} after {time.monotonic() - began:.1f} s\n".encode())
                self.log.flush()
        finally:
            if fault:
                fault.arrive(self)

    def attempt(self, name):
        self.client = self.client or ClusterDriver(self.cluster, [*self.command, self.address], self.log)
        self.feature = CLUSTER_FEATURES[name]
        self.topic = f"c{self.number}-t{list(CLUSTER_FEATURES).index(name)}"
        try:
            self.feature(self.client, self, self.topic)
            return "ok"
        except Unsupported as error:
            return f"ignored, {error}"
        except (AssertionError, OSError, struct.error) as error:
            self.end_client()
            return f"failed: {error}"
        finally:
            while self.drivers:
                self.drivers.pop().kill()

    def end_client(self):
        if self.client:
            self.client.kill()
        self.client = None

    def end(self):
        self.end_client()
        self.control.kill()
        self.log.close()


def run_together(runs, names, action=None):
    """Every client runs these features. `action` is the fault that they wait for."""
    began, fault = time.monotonic(), action and Fault(runs, action)
    with ThreadPoolExecutor(len(runs) or 1) as pool:
        list(pool.map(lambda run: run.run(names, fault), runs))
    print(f"{names[0] if action else 'without faults'}: {time.monotonic() - began:.0f} s", file=sys.stderr)


def certify_on_cluster(known, folder, asked, control, login, settings):
    """The results by client and feature, as `certify.certify` gives them for one client."""
    wanted = {name: feature for name, feature in CLUSTER_FEATURES.items() if asked.feature in name}
    name_of = {feature: name for name, feature in wanted.items()}
    with SaslCluster(asked.thalweg, folder, login, asked.storage_mode) as cluster:
        cluster.common += settings
        cluster.form()
        cluster.spread_leaders()
        runs = [ClientRun(cluster, number, name, command, control)
                for number, (name, command) in enumerate(known.items()) if asked.only in name]
        try:
            run_together(runs, [name for name, feature in wanted.items() if feature not in KILLING])
            if resume_after_kill in name_of:
                run_together(runs, [name_of[resume_after_kill]], cluster.restart_all)
            if resume_after_failover in name_of:
                cluster.spread_leaders()
                for run in runs:
                    run.end_client()
                    run.bootstrap_from([node for node in NODES if node != VICTIM])
                run_together(runs, [name_of[resume_after_failover]], lambda: cluster.stop(VICTIM))
        finally:
            for run in runs:
                run.end()
        for node, process in cluster.running.items():
            assert process.poll() is None, f"node {node} has exited: see {cluster.log(node)}"
    return {run.name: run.results for run in runs}
