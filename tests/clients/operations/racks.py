"""Real consumers with fetch sessions and `client.rack`."""

import contextlib

import kafka
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient
from harness.operated import READER
from harness.runner import Suite
from rig import STEADY, until


def with_racks(cluster):
    """Node 3 has an admin port."""
    cluster.common += STEADY
    for node, own in cluster.own.items():
        own.append(f"cluster.rack=rack-{node}")
    cluster.use_admin_ports(3)
    cluster.form()


def consumers_read_in_their_rack_until_its_replica_is_removed(cluster):
    cluster.create("orders")
    cluster.place("orders", [1, 2, 3])
    bootstrap, seen = cluster.bootstrap(), ([], [])
    python = kafka.KafkaConsumer(bootstrap_servers=bootstrap, client_rack="rack-3",
                                 auto_offset_reset="earliest")
    settings = {**READER, "bootstrap.servers": bootstrap, "client.rack": "rack-3"}
    with contextlib.closing(python), Consumer(settings) as librdkafka:
        python.assign([kafka.TopicPartition("orders", 0)])
        librdkafka.assign([TopicPartition("orders", 0, 0)])

        def has_read(end):
            seen[0].extend(it.offset for records in python.poll(100).values() for it in records)
            seen[1].extend(it.offset() for it in librdkafka.consume(100, 0.1))
            return min(map(len, seen)) >= end

        def write_and_read():
            end = len(seen[0]) + 10
            cluster.produce("orders", range(end - 10, end))
            until("both consumers to read", lambda: has_read(end), pause_max=0)
            assert seen[0] == seen[1] == list(range(end)), seen

        def follower_serves_both():
            before = cluster.metric("fetched_records_total", 3)
            write_and_read()
            return cluster.metric("fetched_records_total", 3) >= before + 20

        until("the follower to serve both consumers", follower_serves_both)
        assert cluster.metric("fetch_sessions", 3) > 0
        cluster.place("orders", [1, 2])
        write_and_read()


def kafka_python_leaves_a_follower_that_lacks_its_offset(cluster):
    cluster.create("trimmed")
    cluster.place("trimmed", [1, 2, 3])
    cluster.produce("trimmed", range(10))
    bootstrap, partition = cluster.bootstrap(), kafka.TopicPartition("trimmed", 0)
    admin = AdminClient({"bootstrap.servers": bootstrap})
    [deleted] = admin.delete_records([TopicPartition("trimmed", 0, 5)]).values()
    deleted.result()
    python = kafka.KafkaConsumer(bootstrap_servers=bootstrap, client_rack="rack-3",
                                 auto_offset_reset="earliest")
    with contextlib.closing(python):
        python.assign([partition])
        # This also loads the metadata, without which it ignores a redirect.
        assert python.end_offsets([partition]) == {partition: 10}
        python.seek(partition, 0)
        # As if the leader had redirected it just before the deletion.
        python._subscription.assignment[partition].update_preferred_read_replica(3, None)
        until("it to read", lambda: 9 in [it.offset for it in python.poll(100).get(partition, [])],
              pause_max=0)


SUITES = [Suite(set_up=with_racks, tests=[
    consumers_read_in_their_rack_until_its_replica_is_removed,
    kafka_python_leaves_a_follower_that_lacks_its_offset,
])]
