"""What the tests of transactions share: the three kinds of deployment, a writer and a reader."""

import contextlib
import signal

from confluent_kafka import OFFSET_BEGINNING, Producer
from harness.operated import CLIENT, Operated, read_messages
from protocol.transactions import leader, list_offset
from rig import MODES, TIMEOUT_SECONDS, until

#: Background work starts soon, so that records reach the store and leave the disk during a test.
SETTINGS = ["topic_defaults.remote_storage_batch_timeout_ms=10", "tier.upload_age_max_ms=1000",
            "engine.segment.check_interval_ms=200",
            "security.authorization=true", 'security.super_users=["User:ANONYMOUS"]']


class Deployment(Operated):
    """`kind` is "cluster", "single" or "stateless". ACLs apply only to the listeners in `logins`."""

    def deploy(self, kind, kills):
        self.kills = kills
        self.kind, self.modes = kind, ["diskless"] if kind == "stateless" else MODES
        self.common += SETTINGS
        self.use_logins()
        if kind == "cluster":
            self.form()
        else:
            self.bring_back(1)

    def every_address(self):
        return ",".join(map(self.address, [1] if self.kind == "single" else [1, 2, 3]))

    def bring_back(self, node):
        """Returns the node id. A stateless broker comes back with another one, and another address."""
        if self.kind == "cluster":
            self.start(node)
        elif self.kind == "single":
            self.single()
        else:
            self.stateless(node := node % 3 + 1)
        return node

    def restart_all(self, how=signal.SIGKILL):
        nodes = list(self.running)
        for node in nodes:
            self.stop(node, how)
        for node in nodes:
            self.bring_back(node)
        self.settle()

    @contextlib.contextmanager
    def after_killing(self, node):
        """In a cluster, the node stays down inside the block. A single broker is restarted before it."""
        if self.kind == "cluster":
            with self.without(node):
                yield
        else:
            self.restart_all()
            yield

    def topics(self, prefix, *settings):
        """Creates a topic in each mode."""
        for mode in self.modes:
            self.create(f"{prefix}-{mode}", f"storage.mode={mode}", *settings)
            leader(self, f"{prefix}-{mode}")
        return [f"{prefix}-{mode}" for mode in self.modes]

    def await_stable(self, topic, partition=0, end=None):
        """Waits for the transactions that have records below `end`, which defaults to the log's end."""
        end = list_offset(self, topic, partition) if end is None else end
        until(f"the last stable offset of {topic}-{partition} to reach {end}",
              lambda: list_offset(self, topic, partition, stable=True) >= end)

    def records(self, topic, start=OFFSET_BEGINNING, isolation="read_committed", partition=0, settings=()):
        settings = {"isolation.level": isolation, **dict(settings)}
        return read_messages(self.bootstrap(), topic, start, partition, settings)

    def expect(self, topic, wanted, **how):
        """The values are compared without their padding."""
        found = [it.value() and it.value().decode().rstrip(".") for it in self.records(topic, **how)]
        assert found == wanted, f"{topic} {how}: {found}, not {wanted}"


class Writer:
    """A transactional producer that sends each record to partition 0 of all its topics."""

    def __init__(self, rig, name, topics, settings=()):
        self.topics, self.is_open = topics, False
        # Its transactions stay open through restarts, however long those take.
        self.producer = Producer({**CLIENT, "bootstrap.servers": rig.every_address(),
                                  "transactional.id": name, "transaction.timeout.ms": 600_000,
                                  **dict(settings)})
        self.producer.init_transactions(TIMEOUT_SECONDS)
        # Otherwise librdkafka looks for a new topic only at its next scan, up to a second later.
        for topic in topics:
            self.producer.list_topics(topic, TIMEOUT_SECONDS)

    def send(self, *values, key=None, size=0):
        """Begins a transaction if none is open. Each value is a batch, padded to `size`."""
        if not self.is_open:
            self.producer.begin_transaction()
            self.is_open = True
        for value in values:
            errors = []
            for topic in self.topics:
                self.producer.produce(topic, value and value.ljust(size, "."), key, partition=0,
                                      on_delivery=lambda error, _, errors=errors: errors.append(error))
            assert self.producer.flush(TIMEOUT_SECONDS) == 0 and not any(errors), f"{value}: {errors}"
        return self

    def commit(self):
        self.producer.commit_transaction(TIMEOUT_SECONDS)
        self.is_open = False

    def abort(self):
        self.producer.abort_transaction(TIMEOUT_SECONDS)
        self.is_open = False
