"""An idempotent librdkafka producer over many partitions, which the brokers spread over connections."""


from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from harness.operated import CLIENT, READER
from harness.runner import Suite
from rig import TIMEOUT_SECONDS, until

#: More than 16 for each node of the cluster.
PARTITIONS = 72


def a_spread_producer_stores_each_record_once_across_a_kill(rig):
    def send():
        for index in range(PARTITIONS):
            producer.produce("wide", str(len(rounds)), partition=index,
                             on_delivery=lambda error, _: errors.append(error))
        rounds.append(len(rounds))

    def is_spread():
        send()
        assert producer.flush(TIMEOUT_SECONDS) == 0
        return len(producer.list_topics("wide", TIMEOUT_SECONDS).brokers) > len(rig.running)

    def has_read_all():
        for message in consumer.consume(10_000, 0.2):
            assert not message.error(), message.error()
            found[message.partition()].append(int(message.value()))
        return all(rounds[-1] in values for values in found)

    rig.create_with_flags("wide", "--storage-mode=diskless", f"--partitions={PARTITIONS}")
    servers, rounds, errors = {"bootstrap.servers": rig.bootstrap()}, [], []
    producer = Producer({**CLIENT, **servers, "enable.idempotence": True})
    until("the producer to be spread", is_spread)
    # A cluster's partitions may still have been opening.
    if len(rig.running) == 1:
        assert "NotLeaderOrFollower" not in rig.get("/metrics", 1), "a redirect counts as an error"
    send()
    producer.poll(0.05)
    rig.stop(1)
    rig.starters[1]()
    until("the producer to be spread again", is_spread)
    assert set(errors) == {None}, set(errors)

    consumer, found = Consumer({**READER, **servers}), [[] for _ in range(PARTITIONS)]
    assert set(consumer.list_topics("wide", TIMEOUT_SECONDS).brokers) <= set(rig.running)
    consumer.assign([TopicPartition("wide", index, OFFSET_BEGINNING) for index in range(PARTITIONS)])
    until("all records", has_read_all)
    consumer.close()
    assert found == [rounds] * PARTITIONS, found


def single(rig):
    rig.prefer_directory()
    rig.single()


TESTS = [a_spread_producer_stores_each_record_once_across_a_kill]
SUITES = [
    Suite(TESTS, single, "single"),
    Suite(TESTS, lambda rig: rig.form(), "cluster", full=True),
]
