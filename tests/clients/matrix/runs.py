"""Runs the client matrix of certify.py against a single broker, or a cluster of three processes.

All clients share the deployment and run at the same time, each with its own topics and groups. The features
that kill nodes come last, one at a time, and one kill serves all clients.
"""

import re
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import count

from harness.runner import failure, record
from rig import MODES, STEADY, Cluster, until
from suite import (
    CLUSTER_FEATURES,
    FEATURES,
    Driver,
    Unsupported,
    delete_records,
    resume_after_failover,
    resume_after_kill,
    same,
)
from wire import coordinator, metadata, serves_without_login, start_offset, topic_configs

NODES = [1, 2, 3]
#: The node that the failover kills. No client bootstraps from it then.
VICTIM = 1
KILLING = [resume_after_kill, resume_after_failover]
#: These wait for a session or a transaction to time out, so each runs beside the client's other features.
WAITING = ["group: rebalance, lost member", "consumer protocol: rebalance, lost member",
           "transaction: timeout"]
#: The clients' order on a cluster. In this one, each supports the features that it runs alone.
TURNS = [2, 4, 6, 1, 3, 5]
USER, PASSWORD = "certify", "not a secret"


def led_by(leader):
    return sorted(NODES, key=lambda node: node != leader)


def is_sampled(client, name, is_cluster):
    """Whether this run takes place without --full. All clients go through the faults.

    The first client has every feature. On a single broker it runs them all, and each other client runs half.
    On a cluster the others take turns, and the first adds the features that need a coordinator.
    """
    feature = list(CLUSTER_FEATURES).index(name)
    if CLUSTER_FEATURES[name] in KILLING:
        return True
    if client == 0:
        return not is_cluster or name.startswith(("transaction:", "group:", "consumer protocol:"))
    return client == TURNS[feature % len(TURNS)] if is_cluster else (client + feature) % 2 == 0


class SaslCluster(Cluster):
    """Brokers with a user, and with a second listener on each node that requires a login."""

    def __init__(self, thalweg, folder, nodes, storage_mode, settings):
        # Not every client survives a change of its coordinator.
        super().__init__(thalweg, folder, STEADY)
        self.nodes, self.storage_mode = nodes, storage_mode
        if len(nodes) == 1:
            self.common = ["admin.enabled=false", "engine.threads.pin=false"]
        (folder / "password").write_text(PASSWORD)
        self.common += [*settings, f"security.first_user.name={USER}",
                        f"security.first_user.password_file={folder}/password"]
        self.use_logins(*nodes)

    def mode_of(self, topic):
        """In the whole matrix of a mixed cluster, each client meets every mode, and so does each feature."""
        if self.storage_mode != "mixed":
            return self.storage_mode
        client, feature = map(int, re.match(r"c(\d+)-t(\d+)", topic).groups())
        # The clients that `is_sampled` picks for a feature get different modes.
        return MODES[((client and 1 + client % 2) + feature // 3) % len(MODES)]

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
            same(sorted(partition["replicas"]), self.nodes, f"{topic}-{index} has the replicas")
            # The leader must be serving, because it would silently drop what is sent with acks=0 before that.
            start_offset(self.addresses[max(self.running)][0], topic, index)

    def spread_leaders(self):
        """Elects the preferred leaders. In a new cluster, node 1 coordinates every group."""
        def is_spread():
            self.ask("cluster", "elect")
            views = [self.views(coordinator, f"group-{number}") for number in range(50)]
            return {tuple(view) for view in views} == {(node,) * len(NODES) for node in NODES}

        until("a coordinator on every node", is_spread)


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

    def __init__(self, cluster, command, *arguments):
        super().__init__(command, *arguments)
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
    """One client's part of the matrix. To the features it is the `broker`."""

    def __init__(self, cluster, number, name, command, control, variant):
        self.cluster, self.number, self.name, self.command = cluster, number, name, command
        self.log = open(cluster.folder / f"{name.replace('/', '-').replace(' ', '-')}.log", "ab")
        self.results, self.drivers, self.client, self.fault = {}, [], None, None
        self.feature = self.topic = None
        self.variant = variant
        self.bootstrap_from(cluster.nodes)
        self.control_command, self.control_driver = [*control, cluster.bootstrap()], None

    @property
    def control(self):
        """Does what the client under test has no call for."""
        if not self.control_driver:
            self.control_driver = ClusterDriver(self.cluster, self.control_command, self.log)
        return self.control_driver

    def bootstrap_from(self, nodes):
        """Gives new drivers one of these nodes. They must discover the others."""
        node = nodes[self.number % len(nodes)]
        self.address, self.sasl_address = self.cluster.addresses[node][0], self.cluster.logins[node]

    def create(self, topic, partitions=1):
        replicas = None
        if self.name.startswith("Sarama") and self.feature is delete_records and self.cluster.is_cluster:
            # Sarama 1.22 sends DeleteRecords to the controller, and only a leader serves it.
            replicas = led_by(until("the status", self.cluster.status)["controller"])
        self.control("create", topic=topic, partitions=partitions, replicas=replicas)

    def driver(self):
        self.drivers.append(ClusterDriver(self.cluster, [*self.command, self.address], self.log))
        return self.drivers[-1]

    def logged_in(self, mechanism):
        login = {"CERTIFY_MECHANISM": mechanism, "CERTIFY_USER": USER, "CERTIFY_PASSWORD": PASSWORD}
        self.drivers.append(ClusterDriver(self.cluster, [*self.command, self.sasl_address], self.log, login))
        assert not any(map(serves_without_login, self.cluster.logins.values())), "a login is optional"
        return self.drivers[-1]

    def kill_and_restart(self):
        self.fault.wait(self)
        # A hybrid or diskless topic's leader reads the store first, and some clients retry only briefly.
        self.cluster.await_topic(self.topic)

    def topic_and_group_on_victim(self, prefix):
        """A new topic that the victim leads, and the name of a group that it coordinates."""
        # Sarama 1.22 looks again only after NOT_COORDINATOR.
        if self.name.startswith("Sarama 1.22."):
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
                took = f" ({time.monotonic() - began:.0f} s)" if result == "ok" else ""
                record(name, self.variant, result + took)
        finally:
            self.end_client()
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
        except Exception:
            self.end_client()
            return failure(self.cluster.folder)
        finally:
            while self.drivers:
                self.drivers.pop().kill()

    def end_client(self):
        if self.client:
            self.client.kill()
        self.client = None

    def end(self):
        self.end_client()
        if self.control_driver:
            self.control_driver.kill()
        self.log.close()


def run_together(work, action=None):
    """`work` has the features of each run. `action` is the fault that they wait for."""
    fault = action and Fault(work, action)
    with ThreadPoolExecutor(len(work) or 1) as pool:
        list(pool.map(lambda run: run.run(work[run], fault), work))


def variant_of(client, asked, mode):
    return f"{client}, {'cluster' if asked.cluster else 'single'} {mode}"


def select(known, asked, mode, is_wanted=True):
    """The features to run, by client. It lists the others as left out, also for clients without a command."""
    selected, is_whole = {}, asked.full or asked.only or asked.feature
    for number, (client, command) in enumerate(known.items()):
        for name in CLUSTER_FEATURES if asked.cluster else FEATURES:
            if asked.only not in client or asked.feature not in name:
                continue
            if is_wanted and command and (is_whole or is_sampled(number, name, asked.cluster)):
                selected.setdefault(client, []).append(name)
            else:
                record(name, variant_of(client, asked, mode), "left out")
    return selected


def run_matrix(known, folder, asked, mode, settings):
    """The verdicts by client and feature."""
    def start(client):
        runs.append(ClientRun(cluster, list(known).index(client), client, known[client],
                              next(iter(known.values())), variant_of(client, asked, mode)))
        runs[-1].results = results[client]
        return runs[-1]

    def only(feature):
        return {run: [it] for run in main for it in selected[run.name] if CLUSTER_FEATURES[it] is feature}
    selected, runs = select(known, asked, mode), []
    assert selected, "no client and feature have these names"
    results = {client: {} for client in selected}
    with SaslCluster(asked.thalweg, folder, NODES if asked.cluster else [1], mode, settings) as cluster:
        if asked.cluster:
            cluster.use_tls()
            cluster.form()
            cluster.spread_leaders()
        else:
            cluster.single()
        try:
            main = {start(client): [it for it in names
                                    if it not in WAITING and CLUSTER_FEATURES[it] not in KILLING]
                    for client, names in selected.items()}
            beside = {start(client): [it] for client in selected for it in selected[client] if it in WAITING}
            run_together(main | beside)
            for run in beside:
                run.end()
            run_together(only(resume_after_kill), cluster.restart_all)
            if work := only(resume_after_failover):
                cluster.spread_leaders()
                for run in work:
                    run.bootstrap_from([node for node in NODES if node != VICTIM])
                run_together(work, lambda: cluster.stop(VICTIM))
        finally:
            for run in runs:
                run.end()
        cluster.check_alive()
        if not asked.cluster:
            cluster.stop(1, signal.SIGTERM)
    return results
