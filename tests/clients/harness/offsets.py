"""Commits and reads a group's offsets with confluent-kafka."""

import time

from confluent_kafka import KafkaError, KafkaException

COORDINATOR_MOVES = (KafkaError.NOT_COORDINATOR, KafkaError.COORDINATOR_NOT_AVAILABLE,
                     KafkaError.COORDINATOR_LOAD_IN_PROGRESS)


def committed(consumer, partitions, seconds):
    return [it.offset for it in ask_coordinator(lambda: consumer.committed(partitions, seconds), seconds)]


def commit(consumer, offsets, seconds):
    done = ask_coordinator(lambda: consumer.commit(offsets=offsets, asynchronous=False), seconds)
    assert not any(it.error for it in done), done


def ask_coordinator(call, seconds):
    """Asks again while the coordinator moves, as it does some seconds after a node has come back.

    librdkafka retries only twice, and at the same broker.
    """
    end = time.monotonic() + seconds
    while True:
        try:
            return call()
        except KafkaException as failure:
            if failure.args[0].code() not in COORDINATOR_MOVES or time.monotonic() > end:
                raise
        time.sleep(0.05)
