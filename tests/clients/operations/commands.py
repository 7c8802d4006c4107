"""The operator's commands and consumer lag on a cluster, also while a node is silent or dead."""

import json
import re
import signal

from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient, NewTopic
from harness.operated import CLIENT
from harness.runner import Suite
from rig import STEADY, TIMEOUT_SECONDS, until


def with_events(cluster):
    """Each node has one partition of `events`, with 10 records. `safe` is on all of them."""
    cluster.use_admin_ports()
    cluster.common += STEADY
    cluster.form()
    settings = cluster.client()
    admin, producer = AdminClient(settings), Producer(settings)
    topics = [NewTopic(name, 3, replica_assignment=[[1], [2], [3]]) for name in ("events", "doomed")]
    topics.append(NewTopic("safe", 1, replica_assignment=[[3, 1, 2]]))
    for created in admin.create_topics(topics).values():
        created.result()
    for partition in [0, 1, 2] * 10:
        producer.produce("events", b"record", partition=partition)
    assert producer.flush(TIMEOUT_SECONDS) == 0
    cluster.eventually("group", "reset-offsets", "billing", "--topic=events", "--to=4", "--yes")


def attempt(cluster, line):
    return cluster.attempt(*line.split(), "-b", cluster.address(1))


def are_offline(status):
    return {(it["topic"], it["partition"]): it["offline"] for it in status["affected_partitions"]}


def lags(cluster, group):
    """In the command, the metrics and the page."""
    metrics = "".join(cluster.get("/metrics", node) for node in (1, 2, 3))
    rows = json.loads(cluster.get(f"/overview?groups_filter={group}", 1))["groups"]["shown"]
    return [cluster.eventually("group", "describe", group)["lag"], *(it["lag"] for it in rows),
            *map(int, re.findall(rf'lag_records\{{group="{group}",topic="events"\}} (\d+)', metrics))]


def lag_counts_the_partitions_of_a_member_that_has_never_committed(cluster):
    for protocol in "classic", "consumer":
        settings = {"group.id": protocol, "group.protocol": protocol, "enable.auto.commit": False}
        with Consumer({**CLIENT, "bootstrap.servers": cluster.bootstrap(), **settings}) as consumer:
            consumer.subscribe(["events"])
            until("the assignment", lambda: consumer.poll(0.1) or consumer.assignment())
            until("the same lag everywhere", lambda protocol=protocol: lags(cluster, protocol) == [30] * 3)


def a_silent_leader_is_waited_for_only_until_it_is_fenced(cluster):
    cluster.running[3].send_signal(signal.SIGSTOP)
    brokers = f"{cluster.address(3)},{cluster.address(1)}"
    [topic] = cluster.run("topic", "describe", "events", "--timeout=1d", "-b", brokers)
    assert [it["log_end"] for it in topic["partitions"]] == [10, 10, None], topic
    cluster.stop(3)
    cluster.await_fencing()


def queries_name_the_offline_partition_and_show_the_others(cluster):
    done = attempt(cluster, "topic describe events")
    assert done.returncode == 0 and "events-2: offline" in done.stderr, done
    assert re.search(r"\n +1 +2 +2 +2 +0 +10 .*\n +2 +- +3 +3 +- +- +-\n", done.stdout), done.stdout
    assert "events-2" in attempt(cluster, "topic list").stderr
    group = until("the coordinator", lambda: attempt(cluster, "group describe billing --json").stdout)
    offsets = json.loads(group)["offsets"]
    assert [(it["committed"], it["lag"], "error" in it) for it in offsets] == [
        (4, 6, False), (4, 6, False), (4, None, True)], offsets
    until("all groups", lambda: attempt(cluster, "group list").returncode == 0)
    done = attempt(cluster, "txn describe --topic events")
    assert done.returncode == 1 and "events-2" in done.stderr, done
    affected = are_offline(cluster.status(1))
    assert {("events", 2): True, ("safe", 0): False}.items() <= affected.items(), affected
    assert ("events", 0) not in affected, affected
    assert re.search(r"\nevents +2 +offline ", attempt(cluster, "cluster status").stdout)


def changes_say_what_they_have_done(cluster):
    def committed():
        return [it["committed"] for it in cluster.ask("group", "describe", "billing")["offsets"]]
    done = attempt(cluster, "group reset-offsets billing --shift-by 1 --yes")
    assert done.returncode == 1 and "no offset was shifted" in done.stderr and committed() == [4, 4, 4], done
    done = attempt(cluster, "group reset-offsets billing --to latest --yes")
    assert done.returncode == 1 and "2 of 3 partitions were reset: events-2" in done.stderr, done
    assert committed() == [10, 10, 4]
    assert cluster.ask("topic", "alter", "events", "--set=retention.ms=1d")["retention"]["ms"] == 86_400_000
    done = attempt(cluster, "cluster rebalance --throttle 1MB --topic missing")
    assert done.returncode == 1 and "the throttle was set, but then" in done.stderr, done
    preview = cluster.ask("cluster", "elect", "--unclean", "--topic=doomed", "--dry-run")
    assert are_offline(preview) == {("doomed", 2): True}, preview
    [election] = cluster.ask("cluster", "elect", "--unclean", "--topic=doomed")["elections"]
    assert (election["topic"], election["partition"]) == ("doomed", 2) and election["error"], election
    assert cluster.ask("topic", "delete", "doomed", "--yes")["unavailable_partitions"] == 1


def a_node_without_a_majority_still_gives_the_status(cluster):
    cluster.stop(2)
    until("node 1 to be cut off", lambda: "cut off" in attempt(cluster, "topic list").stderr)
    assert "cut off" in attempt(cluster, "group describe billing").stderr
    done = cluster.attempt("cluster", "status", "-b", f"{cluster.address(1)},{cluster.address(2)}")
    assert done.returncode == 0 and f"{cluster.address(1)} is cut off" in done.stderr, done
    assert "no majority" in done.stdout, done.stdout


SUITES = [Suite(set_up=with_events, variant="commands", tests=[
    lag_counts_the_partitions_of_a_member_that_has_never_committed,
    a_silent_leader_is_waited_for_only_until_it_is_fenced,
    queries_name_the_offline_partition_and_show_the_others,
    changes_say_what_they_have_done,
    a_node_without_a_majority_still_gives_the_status,
])]
