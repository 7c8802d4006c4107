"""Plays an orchestrator, which has one file for all nodes and watches only /readyz."""

import shutil
import signal
from functools import partial

from harness.runner import Suite
from kills import compare
from load import PARTITIONS, Producers, read_all
from rig import free_address, get, until

NODES = (1, 2, 3)
CONFIG = """
node_id = "${ORDINAL}"
listeners = [{ address = "${POD_IP}:%(kafka)s" }]
admin = { address = "${POD_IP}:%(admin)s" }

[cluster]
seeds = %(seeds)s
wal_address = "${POD_IP}:%(wal)s"
raft_address = "${POD_IP}:%(raft)s"
tls = { ca = "ca.pem", certificate = "node-${ORDINAL}.pem", key = "node-${ORDINAL}.key" }
"""


def host(node, moves):
    return f"127.51.{moves}.{node}"


class Orchestrator:
    def __init__(self, cluster):
        self.cluster, self.moves = cluster, dict.fromkeys(NODES, 0)
        self.ports = {name: free_address().split(":")[1] for name in ("kafka", "wal", "raft", "admin")}
        cluster.run("cluster", "certs", "1,2,3", "--out", str(cluster.folder))
        seeds = [host(node, 0) for node in NODES]
        (cluster.folder / "thalweg.toml").write_text(CONFIG % {**self.ports, "seeds": seeds})

    def start(self, node):
        cluster, ip = self.cluster, host(node, self.moves[node])
        env = {**cluster.env, "HOSTNAME": f"thalweg-{node}", "POD_IP": ip,
               "THALWEG_DATA_DIR": str(cluster.data(node))}
        command = [cluster.thalweg, "serve", "--config=thalweg.toml",
                   *(f"--set={it}" for it in cluster.common if not it.startswith("admin."))]
        cluster.launch(node, command, env=env)
        cluster.addresses[node] = [f"{ip}:{self.ports[name]}" for name in ("kafka", "wal", "raft")]
        cluster.starters[node], cluster.is_cluster = partial(self.start, node), True

    def readyz(self, node):
        self.cluster.check_alive()
        try:
            response = get(f"{host(node, self.moves[node])}:{self.ports['admin']}", "/readyz", timeout=10)
            return response.status, response.body
        except OSError as error:
            return None, str(error)

    def await_ready(self, node):
        until(f"node {node} to be ready", lambda: self.readyz(node)[0] == 200, pause_max=0.1)


def a_rolling_restart_onto_new_addresses_loses_nothing(cluster):
    pods = Orchestrator(cluster)
    pods.start(3)
    until("/readyz to name a missing seed", lambda: host(2, 0) in pods.readyz(3)[1])
    pods.start(1)
    pods.start(2)
    for node in NODES:
        pods.await_ready(node)
    cluster.ask("topic", "create", "load", f"--partitions={PARTITIONS}")
    # This list stands for a service's name, which resolves to wherever the nodes are.
    hosts = [host(node, moves) for node in NODES for moves in range(len(cluster.rounds) + 1)]
    producers = Producers(",".join(f"{it}:{pods.ports['kafka']}" for it in hosts), "load")
    try:
        producers.wait_for(cluster.records)
        for how in cluster.rounds:
            for node in NODES:
                producers.demand(cluster.records)
                cluster.stop(node, how)
                # These seeds are not names, so an empty node finds them only before they have moved.
                if not any(pods.moves.values()):
                    shutil.rmtree(cluster.data(node))
                pods.moves[node] += 1
                pods.start(node)
                pods.await_ready(node)
        producers.wait_for(cluster.records)
    finally:
        producers.ending.set()
    assert producers.end() == 0, producers.errors
    wrong = compare(producers, read_all(cluster.bootstrap(), "load"))
    assert not any(wrong.values()), wrong
    expected = [cluster.addresses[node][1] for node in NODES]
    until("the new addresses",
          lambda: [it["addresses"]["wal"] for it in cluster.healthy()["nodes"]] == expected)


def a_cluster_that_has_moved_survives_restarts(cluster):
    a_rolling_restart_onto_new_addresses_loses_nothing(cluster)
    cluster.check_goes_on()


def set_up(records, rounds, cluster):
    cluster.records, cluster.rounds = records, rounds


SUITES = [
    Suite([a_rolling_restart_onto_new_addresses_loses_nothing], partial(set_up, 300, [signal.SIGTERM])),
    Suite([a_cluster_that_has_moved_survives_restarts],
          partial(set_up, 5000, [signal.SIGTERM, signal.SIGKILL]), full=True),
]
