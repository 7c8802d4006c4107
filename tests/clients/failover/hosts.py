"""A cluster on separate hosts, under faults of the kernel's network that let heartbeats pass.

Each fault lasts until writes have resumed. The simulation checks how long that takes. It needs root.
"""

import contextlib
import signal

from bucket import minio
from confluent_kafka import Producer
from failover.namespaces import LOCAL_NAME, NAME_SERVER, NODES, RAFT_PORT, SILENT_NAME_SERVER, Hosts, isolate
from harness.runner import MISSING, Suite, needs, options, run_suites, workspace
from rig import TIMEOUT_SECONDS, until

#: Each record has a kilobyte, so a round fills several packets.
ROUND = 20


@contextlib.contextmanager
def writing(cluster):
    """Yields the controller, which leads a topic, and a function that writes a round of records to that."""
    controller, numbers = cluster.status()["controller"], []
    cluster.create("orders", on=[controller, *sorted(set(NODES) - {controller})])

    def write():
        numbers.extend(range(len(numbers), len(numbers) + ROUND))
        cluster.produce("orders", numbers[-ROUND:])
    write()
    yield controller, write
    cluster.heal()
    cluster.check("orders", numbers)


def member(cluster, node):
    """As another node sees it."""
    status = until("a status", lambda: cluster.status(node % len(NODES) + 1))
    return next(it for it in status["nodes"] if it["id"] == node)


@needs("root")
def a_controller_that_loses_large_packets_hands_over(cluster):
    with writing(cluster) as (controller, write):
        cluster.drop_between(controller, "meta length gt 1500")
        write()
        until("the status to name the link", lambda: "MTU" in (member(cluster, controller)["error"] or ""))
        until("only that node to be unready",
              lambda: [it for it in NODES if cluster.unreadiness(it)] == [controller])
        assert "the link to a node fails" in cluster.log(controller).read_text()


@needs("root")
def a_node_behind_a_closed_raft_port_is_not_ready(cluster):
    with writing(cluster) as (controller, write):
        cluster.drop_between(controller, f"tcp dport {RAFT_PORT}")
        until("the node to say why", lambda: "the Raft listener" in cluster.unreadiness(controller))
        until("its demotion", lambda: member(cluster, controller)["is_demoted"])
        write()


@needs("root")
def a_failover_needs_only_the_second_name_server(cluster):
    with writing(cluster) as (_, write):
        cluster.use_name_servers(SILENT_NAME_SERVER, NAME_SERVER)
        cluster.stop(cluster.status()["raft_leader"])
        cluster.await_fencing()
        write()
        logs = [cluster.log(node) for node in cluster.running]
        until("a warning", lambda: any("a name lookup was slow" in it.read_text() for it in logs))


@needs("root")
def a_forgotten_connection_is_reported_and_replaced(cluster):
    with writing(cluster) as (controller, write):
        for _ in range(5):
            write()
        port = cluster.busiest_port(controller, controller % len(NODES) + 1)
        for end in "sport", "dport":
            cluster.drop_between(controller, f"tcp {end} {port}")
        write()
        until("a warning", lambda: "the link to a node fails" in cluster.log(controller).read_text())

        def has_no_fault():
            status = cluster.status(controller)
            return status and not any(it["error"] for it in status["nodes"])
        until("a new connection", has_no_fault)


@needs("root")
def a_controller_that_loses_a_fifth_of_its_packets_is_demoted(cluster):
    with writing(cluster) as (controller, write):
        cluster.drop_between(controller, "numgen random mod 5 == 0")
        until("its demotion", lambda: write() or member(cluster, controller)["is_demoted"])


@needs("root")
def a_quiet_topic_is_written_while_a_node_catches_up(cluster):
    partitions = 60
    with writing(cluster) as (controller, write):
        late = controller % len(NODES) + 1
        cluster.create_with_flags("busy", f"--partitions={partitions}")
        cluster.stop(late, signal.SIGTERM)
        producer = Producer(cluster.client())
        for number in range(2 * partitions):
            producer.produce("busy", bytes(900_000), partition=number % partitions)
        assert producer.flush(TIMEOUT_SECONDS) == 0
        # The copy takes about three minutes, and so would two writes that queue behind it.
        cluster.limit_incoming(late, 5)
        cluster.start(late)
        until("the quiet topic to be in sync",
              lambda: cluster.status(late) and late in cluster.partition("orders")["in_sync"])
        for _ in range(10):
            write()
        assert late in cluster.partition("orders")["in_sync"]
        assert "catching up" in cluster.unreadiness(late)


@needs("root", "MinIO")
def a_broker_reaches_its_store_through_the_second_name_server(cluster):
    cluster.use_name_servers(SILENT_NAME_SERVER, NAME_SERVER)
    # Node 4 has no host of its own, so it reaches the store's loopback address.
    cluster.thalweg = cluster.launcher("single")
    cluster.single(f"--set=store.url={cluster.bucket.url('names').replace('127.0.0.1', LOCAL_NAME)}", node=4)
    cluster.create("orders", "storage.mode=diskless")
    cluster.produce("orders", range(ROUND))
    cluster.check("orders", range(ROUND))


def main():
    asked = options(__doc__).parse_args()
    if not isolate():
        MISSING.add("root")
    short = [a_controller_that_loses_large_packets_hands_over, a_node_behind_a_closed_raft_port_is_not_ready,
             a_failover_needs_only_the_second_name_server]
    others = [a_quiet_topic_is_written_while_a_node_catches_up,
              a_forgotten_connection_is_reported_and_replaced,
              a_controller_that_loses_a_fifth_of_its_packets_is_demoted]
    suites = [Suite([test], Hosts.form, full=test in others) for test in others + short]
    with workspace() as folder, contextlib.ExitStack() as stack:
        bucket = stack.enter_context(minio(asked.stores, folder, "a store by name")) if asked.full else None
        suites.append(Suite([a_broker_reaches_its_store_through_the_second_name_server],
                            lambda it: setattr(it, "bucket", bucket), full=True))
        run_suites(asked, folder, suites, Hosts, together=3)


if __name__ == "__main__":
    main()
