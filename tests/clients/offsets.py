"""Reads a group's committed offsets with confluent-kafka."""

import time

from confluent_kafka import KafkaError, KafkaException

COORDINATOR_MOVES = (KafkaError.NOT_COORDINATOR, KafkaError.COORDINATOR_NOT_AVAILABLE,
                     KafkaError.COORDINATOR_LOAD_IN_PROGRESS)


def committed(consumer, partitions, seconds):
    """Asks again while the coordinator moves, as it does some seconds after a node has come back.

    librdkafka retries only twice, and at the same broker.
    """
    end = time.monotonic() + seconds
    while True:
        try:
            return [it.offset for it in consumer.committed(partitions, seconds)]
        except KafkaException as failure:
            if failure.args[0].code() not in COORDINATOR_MOVES or time.monotonic() > end:
                raise
        time.sleep(0.05)
