"""The bank's consume-transform-produce loop, which bank.py starts, kills and pauses.

It reads transfers in a consumer group. One transaction writes their entries to the ledgers and commits their
offsets. It aborts some transactions on purpose and repeats their transfers, and it exits on a fatal error.
Each line that it prints has `begun`, `committing`, `committed` or `aborted`, and a transaction's name.
"""

import itertools
import json
import os
import random
import sys
import threading

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition

TRANSFERS_MAX, ABORTED_SHARE, FEE = 20, 0.2, 1
BANK = 0
CALL_SECONDS, STUCK_SECONDS = 10, 20


def entries(transfer):
    """The account and the amount of each entry. They add up to zero, and each goes to another ledger."""
    amount = transfer["amount"]
    return [(transfer["from"], -amount - FEE), (transfer["to"], amount), (BANK, FEE)]


def retrying(call, *arguments):
    """Gives up a producer that makes no progress, as Kafka Streams does.

    docs/kafka/clients.md advises this: the broker wakes a librdkafka that waits for a departed coordinator,
    but cannot if the transaction's coordinator fails at the same time. The next teller has the same
    transactional id, so a broker that is stuck still fails the test.
    """
    watchdog = threading.Timer(STUCK_SECONDS, leave, ["a teller", "NO_PROGRESS", call.__name__])
    watchdog.start()
    try:
        while True:
            try:
                return call(*arguments, CALL_SECONDS)
            except KafkaException as failure:
                if not failure.args[0].retriable():
                    raise
    finally:
        watchdog.cancel()


class Teller:
    def __init__(self, name, transfers, ledgers, partitions, consumer, producer):
        self.name, self.transfers, self.ledgers, self.partitions = name, transfers, ledgers, partitions
        #: The transfers that are not committed yet, and the generation in which they were read.
        self.batch, self.membership = [], None
        #: Whether a broker has acknowledged a write of the current transaction.
        self.is_acknowledged = False
        self.producer, self.consumer = Producer(producer), Consumer(consumer)
        retrying(self.producer.init_transactions)
        self.consumer.subscribe([transfers], on_assign=self.assigned, on_revoke=self.revoked)

    def assigned(self, consumer, _):
        self.membership = consumer.consumer_group_metadata()

    def revoked(self, *_):
        self.batch.clear()

    def delivered(self, error, _):
        self.is_acknowledged |= not error

    def poll(self):
        while (message := self.consumer.poll(0 if self.batch else 0.1)) is not None:
            if not message.error():
                self.batch.append(message)
            elif (error := message.error()).code() == KafkaError._FATAL:
                # Only the text has the consumer's own error.
                is_fenced = "Static consumer fenced" in error.str()
                leave(self.name, "FENCED_INSTANCE_ID" if is_fenced else error.name(), error.str())
            elif "Failed to fetch committed offsets" in error.str():
                # librdkafka does not ask again, so these partitions would never be read.
                leave(self.name, "NO_OFFSETS", error.str())
            else:
                print(f"{self.name}: {error}", file=sys.stderr)
            if len(self.batch) >= TRANSFERS_MAX:
                return

    def write(self, transaction):
        for message in self.batch:
            transfer = json.loads(message.value())
            for leg, (account, amount) in enumerate(entries(transfer)):
                entry = {"transaction": transaction, "entries": 3 * len(self.batch), "leg": leg,
                         "transfer": transfer["number"], "account": account, "amount": amount}
                self.producer.produce(self.ledgers[(transfer["number"] + leg) % len(self.ledgers)],
                                      json.dumps(entry), partition=account % self.partitions,
                                      on_delivery=self.delivered)
        ends = {message.partition(): message.offset() + 1 for message in self.batch}
        offsets = [TopicPartition(self.transfers, *end) for end in ends.items()]
        retrying(self.producer.send_offsets_to_transaction, offsets, self.membership)
        self.is_acknowledged = True

    def abort(self):
        """librdkafka also aborts a transaction whose first request has not reached the coordinator.

        Kafka answers that with INVALID_TXN_STATE, which is fatal.
        """
        try:
            retrying(self.producer.abort_transaction)
        except KafkaException as failure:
            if failure.args[0].code() == KafkaError.INVALID_TXN_STATE and not self.is_acknowledged:
                leave(self.name, "NOTHING_TO_ABORT", failure.args[0].str())
            raise

    def transact(self, transaction):
        self.producer.begin_transaction()
        self.is_acknowledged = False
        tell("begun", transaction)
        try:
            self.write(transaction)
            if random.random() >= ABORTED_SHARE:
                tell("committing", transaction)
                retrying(self.producer.commit_transaction)
                tell("committed", transaction)
                self.batch.clear()
                return
            self.producer.flush(CALL_SECONDS)
        except KafkaException as failure:
            print(f"{transaction}: {failure}", file=sys.stderr)
            if failure.args[0].fatal():
                raise
        self.abort()
        tell("aborted", transaction)

    def run(self):
        for number in itertools.count():
            self.poll()
            while not self.batch:
                self.poll()
            self.transact(f"{self.name}/{number}")


def tell(step, transaction):
    os.write(sys.stdout.fileno(), f"{step} {transaction}\n".encode())


def leave(name, error, message):
    print(f"{name} exits: {error}: {message}", file=sys.stderr)
    # Closing the consumer would wait for a coordinator that may be down.
    os._exit(1)


if __name__ == "__main__":
    arguments = json.loads(sys.argv[1])
    try:
        Teller(**arguments).run()
    except KafkaException as fatal:
        leave(arguments["name"], fatal.args[0].name(), fatal.args[0].str())
    except SystemError as wrapped:
        # confluent-kafka raises a fatal error like this when a delivery report follows it in the same call.
        cause = wrapped.__cause__
        if not isinstance(cause, KafkaException):
            raise
        leave(arguments["name"], cause.args[0].name(), cause.args[0].str())
