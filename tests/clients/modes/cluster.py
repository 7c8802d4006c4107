"""Hybrid and diskless topics in a cluster of three nodes, with replication factor 3."""

import signal
import time

import kafka
from harness.operated import value
from harness.peer_proxy import Network
from harness.runner import Suite, needs, report
from harness.store_proxy import HANG, hold_uploads_of
from load import PARTITIONS, Group
from modes.load import REMOTE_MODES, Load, advance, check
from modes.single import check_deletions
from protocol.batches import NOT_LEADER_OR_FOLLOWER, Connection, batch, produce
from rig import STEADY, TIMEOUT_SECONDS, until
from wire import metadata

NODES = [1, 2, 3]
NOT_LEADER = (NOT_LEADER_OR_FOLLOWER, -1)


def three_nodes(rig):
    """Leaders stay where they are put."""
    rig.common += STEADY
    rig.form()


def three_nodes_with_a_counted_network(rig):
    rig.network = Network(rig)
    three_nodes(rig)


def start_loads(rig, prefix):
    loads = [Load(rig, f"{prefix}-{mode}", mode, "--replication-factor=3") for mode in REMOTE_MODES]
    advance(loads)
    return loads


def leaders(rig, topic, node=None):
    return [it["leader"] for _, it in sorted(metadata(rig.address(node), topic)[1].items())]


def followers_get_no_records(rig):
    """The bytes between the nodes include Raft and heartbeats."""
    rig.prefer_directory()
    three_nodes_with_a_counted_network(rig)
    numbers, sent = range(16_000 if rig.is_full else 6000), {}
    for mode in "local", *REMOTE_MODES:
        topic = f"counted-{mode}"
        rig.create(topic, f"storage.mode={mode}", on=NODES)
        before = rig.network.bytes
        rig.produce(topic, numbers)
        rig.check(topic, numbers)
        assert sorted(rig.partition(topic)["in_sync"]) == NODES
        sent[mode] = rig.network.bytes - before
    ratios = ", ".join(f"{mode} {sent[mode]} ({sent[mode] / sent['local']:.4f})" for mode in REMOTE_MODES)
    report(f"bytes between brokers: local {sent['local']}, {ratios}")
    assert sent["local"] >= 2 * len(numbers) * len(value(0)), "the count misses replication"
    assert all(sent[mode] <= 0.2 * sent["local"] for mode in REMOTE_MODES)


def deleted_records_and_topics_stay_deleted(rig):
    def restart(how):
        for node in {rig.partition(topic)["leader"] for topic in REMOTE_MODES}:
            rig.stop(node, how)
            rig.start(node)
            rig.healthy()
    check_deletions(rig, REMOTE_MODES, restart)


def a_killed_leader_loses_nothing(rig):
    """The second victim is the controller too."""
    loads = start_loads(rig, "killed")
    for is_controller in False, True:
        rig.await_no_demotion()
        controller = rig.healthy()["controller"]
        victim = controller if is_controller else min(set(NODES) - {controller})
        rig.ask("cluster", "elect")
        for load in loads:
            until("the victim to lead", lambda load=load, node=victim: node in leaders(rig, load.topic))
        advance(loads)
        began = time.monotonic()
        rig.stop(victim)
        acknowledged = [load.last_offsets() for load in loads]
        for load, offsets in zip(loads, acknowledged, strict=True):
            report(f"{load.topic}: everything is served {load.await_served(offsets) - began:.2f} s after "
                   f"kill -9 of a leader{' that is the controller' * is_controller}")
        advance(loads)
        rig.start(victim)
    rig.healthy()
    check(loads)


def numbered(number):
    return batch([b"numbered %d" % number], producer=7, sequence=number)


def lead(rig, topic, node):
    """Moves the leadership, and waits until the node has loaded the producer of the numbered batches."""
    rig.place(topic, [node, *sorted(set(NODES) - {node})])
    until(f"node {node} to serve {topic}", lambda: produce(rig.address(node), topic, numbered(0)) == (0, 0))


def check_retries(connection, topic, others=0):
    for number in 1, 2:
        until(f"batch {number}",
              lambda it=number: connection.produce(topic, numbered(it)) == (0, it + others))


def a_batch_behind_a_refused_one_is_retried(rig):
    """It arrives much later. If it were out of order, librdkafka would duplicate other batches."""
    topics = ["local", *REMOTE_MODES]
    for topic in topics:
        rig.create(topic, f"storage.mode={topic}")
        lead(rig, topic, 1)
    with Connection(rig.address(2)) as connection:
        for topic in topics:
            until("a refusal", lambda it=topic: connection.produce(it, numbered(1)) == NOT_LEADER)
        for topic in topics:
            lead(rig, topic, 2)
        time.sleep(3)
        for topic in topics:
            assert (response := connection.produce(topic, numbered(2))) == NOT_LEADER, f"{topic}: {response}"
            check_retries(connection, topic)


@needs("MinIO")
def a_batch_behind_one_lost_with_its_epoch_is_retried(rig):
    """The leadership leaves and returns, while the lost batch's response waits behind a slow commit."""
    for topic, mode in zip(("slow", "lost"), REMOTE_MODES, strict=True):
        rig.create(topic, f"storage.mode={mode}")
        lead(rig, topic, 1)
    held = set()

    def hold(request):
        if hold_uploads_of(b"numbered 1")(request):
            held.add("/diskless/" in request.path)
            return HANG
    with Connection(rig.address(1)) as connection:
        rig.proxy.set_rule(hold)
        for topic in "slow", "lost":
            connection.send(topic, numbered(1), timeout_ms=1000 * TIMEOUT_SECONDS)
        until("both uploads to be held", lambda: len(held) == 2)
        lead(rig, "lost", 2)
        # Node 1 would keep its batch if no other took that offset.
        assert produce(rig.address(2), "lost", batch([b"other"])) == (0, 1)
        lead(rig, "lost", 1)
        connection.send("lost", numbered(2))
        rig.proxy.set_rule(None)
        responses = [connection.receive() for _ in range(3)]
        assert responses[1:] == [NOT_LEADER] * 2, responses
        check_retries(connection, "lost", others=1)


@needs("MinIO")
def a_paused_leader_commits_nothing_after_its_successor(rig):
    """It has uploads in flight when it stops, and finds new requests when it wakes."""
    old = min(set(NODES) - {rig.healthy()["controller"]})
    others, topics = sorted(set(NODES) - {old}), [f"quiet-{mode}" for mode in REMOTE_MODES]
    for topic, mode in zip(topics, REMOTE_MODES, strict=True):
        rig.create(topic, f"storage.mode={mode}", on=[old, *others])
        rig.produce(topic, range(10))
    held = set()

    def hold(request):
        if fault := hold_uploads_of(b"in flight")(request):
            held.add("/diskless/" in request.path)
        return fault
    with Connection(rig.address(old)) as first, Connection(rig.address(old)) as second:
        rig.proxy.set_rule(hold)
        for connection, topic in zip((first, second), topics, strict=True):
            connection.send(topic, batch([b"in flight"]))
        until("an upload of each mode to be held", lambda: len(held) == 2)
        rig.running[old].send_signal(signal.SIGSTOP)
        for connection, topic in zip((first, second), topics, strict=True):
            def append(topic=topic):
                [leader] = leaders(rig, topic, others[0])
                response = leader in others and produce(rig.address(leader), topic, batch([value(10)]))
                return response and response[0] == 0 and response
            assert until("a new leader", append) == (0, 10)
            connection.send(topic, batch([b"unread"]))
        rig.proxy.set_rule(None)
        rig.running[old].send_signal(signal.SIGCONT)
        for connection in first, first, second, second:
            response = connection.receive()
            assert response is None or response[0], f"the old leader has acknowledged: {response}"
    rig.healthy()
    # The old leader of the hybrid topic has those records on its disk.
    for topic in topics:
        rig.check(topic, range(11))
        rig.elect(topic, old)
        rig.produce(topic, range(11, 20))
        rig.check(topic, range(20))


def leaders_move_under_load(rig):
    """A rolling restart, reassignments and preferred elections, while a group consumes."""
    def elect():
        def are_preferred():
            rig.ask("cluster", "elect")
            partitions = [it for load in loads for it in metadata(rig.address(), load.topic)[1].values()]
            return all(it["leader"] == it["replicas"][0] for it in partitions)
        until("the preferred leaders", are_preferred)
        advance(loads)
    loads = start_loads(rig, "moved")
    groups = [Group(rig.bootstrap(), load.topic) for load in loads]
    for node in NODES:
        rig.stop(node, signal.SIGTERM)
        advance(loads)
        rig.start(node)
        rig.healthy()
    elect()
    for replicas in [1], [2, 3], [3, 1, 2], [1, 2, 3]:
        moves = {kafka.TopicPartition(load.topic, index): replicas
                 for load in loads for index in range(PARTITIONS)}
        with rig.admin() as admin:
            assert admin.alter_partition_reassignments(moves) == dict.fromkeys(moves)
        rig.healthy()
        elect()
        for load in loads:
            until("the new leader", lambda it=load, to=replicas: set(leaders(rig, it.topic)) == {to[0]})
    for group, ends in zip(groups, check(loads), strict=True):
        group.end(ends)
        assert (group.skipped, group.behind) == (0, 0), f"{group.topic}: {group.skipped}, {group.behind}"


SUITES = [
    Suite([a_batch_behind_a_refused_one_is_retried, a_batch_behind_one_lost_with_its_epoch_is_retried],
          three_nodes),
    Suite([a_killed_leader_loses_nothing], three_nodes, full=True),
    Suite([followers_get_no_records]),
    Suite([a_paused_leader_commits_nothing_after_its_successor], three_nodes_with_a_counted_network,
          full=True),
    Suite([leaders_move_under_load, deleted_records_and_topics_stay_deleted], three_nodes, "cluster",
          full=True),
]
