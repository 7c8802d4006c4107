"""Groups with `group.protocol=consumer` (KIP-848), with real consumers, on one broker and on a cluster."""

import json
import threading
import time
from collections import Counter
from functools import partial

from confluent_kafka import (
    Consumer,
    ConsumerGroupState,
    ConsumerGroupType,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, NewPartitions
from harness.operated import CLIENT, Operated
from harness.runner import Suite, options, run_suites, workspace
from rig import STEADY, TIMEOUT_SECONDS, until
from wire import coordinator

SETTINGS = ["consumer_groups.heartbeat_interval_ms=500", "groups.initial_rebalance_delay_ms=0",
            "security.authorization=true", 'security.super_users=["User:ANONYMOUS"]']
NEW = {"group.protocol": "consumer"}
EAGER = {"partition.assignment.strategy": "range"}
COOPERATIVE = {"partition.assignment.strategy": "cooperative-sticky"}


class Rig(Operated):
    """ACLs apply only to the listener in `logins`, which only node 1 has."""

    def deploy(self, kind):
        self.kind = kind
        # librdkafka's admin client does not follow a coordinator that moves back to its preferred node.
        self.common += [*SETTINGS, *STEADY]
        self.use_logins(1)
        self.use_admin_ports(1)
        if kind == "cluster":
            self.form()
        else:
            self.single()

    def topic(self, name, partitions):
        self.ask("topic", "create", name, f"--partitions={partitions}")
        return name


class Group:
    """Consumers in threads. Leaving the `with` checks that no partition ever had two of them as owners."""

    def __init__(self, rig, name):
        self.rig, self.name, self.members = rig, name, []
        self.lock, self.owners, self.faults = threading.Lock(), {}, []
        self.sent, self.read = 0, Counter()
        self.admin = AdminClient(rig.client())

    def __enter__(self):
        return self

    def __exit__(self, failure, *_):
        for member in list(self.members):
            member.leave()
        assert failure or not self.faults, self.faults

    def join(self, subscription, settings=NEW, **more):
        given = {name.replace("_", "."): value for name, value in more.items()}
        self.members.append(Member(self, subscription, {**settings, **given}))
        return self.members[-1]

    def describe(self):
        return self.admin.describe_consumer_groups([self.name])[self.name].result(TIMEOUT_SECONDS)

    def settle(self, *shares, kind=ConsumerGroupType.CONSUMER):
        """Waits until the group is stable, and its members have so many partitions in any order."""
        def look():
            assert not self.faults, self.faults
            if sorted(len(it.owned()) for it in self.members) != sorted(shares):
                return None
            found = self.describe()
            wanted = (kind, ConsumerGroupState.STABLE, len(shares))
            return (found.type, found.state, len(found.members)) == wanted and found
        return until(f"shares of {shares} in {self.name}", look)

    def pass_records(self, topic, partitions):
        """Sends a record to each partition, and waits until all records so far were read exactly once."""
        producer = Producer({**self.rig.client(), "enable.idempotence": True})
        producer.list_topics(topic, TIMEOUT_SECONDS)
        for partition in range(partitions):
            producer.produce(topic, str(self.sent), partition=partition)
            self.sent += 1
        assert producer.flush(TIMEOUT_SECONDS) == 0
        until(f"{self.sent} records in {self.name}", lambda: len(self.read) == self.sent or self.faults)
        assert set(self.read.values()) == {1} and not self.faults, (self.read, self.faults)


class Member:
    """Commits each record before it counts as read."""

    def __init__(self, group, subscription, settings):
        self.group, self.ending, self.revoked, self.errors = group, threading.Event(), 0, []
        self.consumer = Consumer({**group.rig.client(), "group.id": group.name, "enable.auto.commit": False,
                                  "auto.offset.reset": "earliest", "error_cb": self.errors.append,
                                  **settings})
        self.consumer.subscribe(subscription, self.on_assign, self.on_revoke, self.on_lost)
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def on_assign(self, consumer, partitions):
        # Another thread's call would wait for the consumer for as long as this one polls.
        self.metadata = consumer.consumer_group_metadata()
        with self.group.lock:
            for place in ((it.topic, it.partition) for it in partitions):
                if self.group.owners.setdefault(place, self) is not self:
                    self.group.faults.append(f"{place} has two owners")

    def on_revoke(self, _, partitions):
        # Leaves time for a coordinator that does not wait to give the partitions away.
        time.sleep(0 if self.ending.is_set() else 0.15)
        with self.group.lock:
            self.revoked += len(partitions)
            for it in partitions:
                self.group.owners.pop((it.topic, it.partition), None)

    def on_lost(self, consumer, partitions):
        self.group.faults.append(f"a member was fenced, and lost {partitions}")
        self.on_revoke(consumer, partitions)

    def run(self):
        while not self.ending.is_set():
            try:
                if (message := self.consumer.poll(0.1)) is None:
                    continue
                if message.error():
                    self.errors.append(message.error())
                    continue
                self.consumer.commit(message, asynchronous=False)
                self.group.read[message.value()] += 1
            except KafkaException as error:
                self.errors.append(error.args[0])
                if error.args[0].code() == KafkaError._FATAL:
                    break
                self.group.faults.append(str(error))
        self.consumer.close()

    def owned(self):
        with self.group.lock:
            return sorted(place for place, owner in self.group.owners.items() if owner is self)

    def leave(self):
        self.ending.set()
        self.thread.join(TIMEOUT_SECONDS)
        assert not self.thread.is_alive(), "a consumer does not close"
        self.group.members.remove(self)

    def await_error(self, text):
        until(f"the error {text!r}", lambda: any(text in str(it) for it in self.errors))
        self.leave()


def members_join_and_leave_and_only_the_difference_moves(rig):
    topic = rig.topic("sticky", 6)
    with Group(rig, topic) as group:
        first = group.join([topic])
        group.settle(6)
        group.pass_records(topic, 6)
        second = group.join([topic])
        group.settle(3, 3)
        third = group.join([topic])
        assert group.settle(2, 2, 2).partition_assignor == "uniform"
        group.pass_records(topic, 6)
        third.leave()
        group.admin.create_partitions([NewPartitions(topic, 8)])[topic].result(TIMEOUT_SECONDS)
        group.settle(4, 4)
        group.pass_records(topic, 8)
        assert (first.revoked, second.revoked) == (4, 1)


def the_range_assignor_keeps_equal_partitions_together(rig):
    topics = [rig.topic(name, 3) for name in ["left", "right"]]
    with Group(rig, "range") as group:
        members = [group.join(topics, group_remote_assignor="range") for _ in range(2)]
        assert group.settle(4, 2).partition_assignor == "range"
        assert sorted([index for _, index in it.owned()] for it in members) == [[0, 1, 0, 1], [2, 2]]
        group.join(topics, group_remote_assignor="unknown").await_error("assignor")


def a_static_member_restarts_without_a_rebalance(rig):
    topic = rig.topic("static", 4)
    with Group(rig, topic) as group:
        one, two = (group.join([topic], group_instance_id=name) for name in ["one", "two"])
        group.settle(2, 2)
        group.pass_records(topic, 4)
        share, revoked = one.owned(), two.revoked
        group.join([topic], group_instance_id="one").await_error("instance ID is still used")
        one.leave()
        assert len(group.describe().members) == 2
        again = group.join([topic], group_instance_id="one")
        group.settle(2, 2)
        group.pass_records(topic, 4)
        assert (again.owned(), two.revoked) == (share, revoked)


def a_regular_expression_follows_the_topics(rig):
    rig.topic("match-a", 2)
    rig.topic("no-match-a", 1)
    with Group(rig, "regex") as group:
        member = group.join(["^match-.*"])
        group.settle(2)
        rig.topic("match-b", 3)
        group.settle(5)
        group.pass_records("match-b", 3)
        rig.ask("topic", "delete", "match-a", "--yes")
        group.settle(3)
        assert {topic for topic, _ in member.owned()} == {"match-b"}


def subscriptions_honour_acls(rig):
    (password := rig.folder / "password").write_text("not a secret")
    rig.ask("user", "create", "reader", "--new-password-file", str(password))
    login = {"bootstrap.servers": rig.logins[1], "security.protocol": "SASL_PLAINTEXT",
             "sasl.username": "reader", "sasl.mechanism": "SCRAM-SHA-512",
             "sasl.password": password.read_text()}
    rig.ask("acl", "add", "reader", "--allow", "read", "--topic", rig.topic("acl-open", 2))
    rig.ask("acl", "add", "reader", "--allow", "read", "--group", "acl")
    with Group(rig, "acl") as group:
        group.join([rig.topic("acl-closed", 3)], {**NEW, **login}).await_error("authorization failed")
        reader = group.join(["^acl-.*"], {**NEW, **login})
        group.settle(2)
        group.join(["^acl-.*"])
        group.settle(2, 3)
        assert {topic for topic, _ in reader.owned()} == {"acl-open"}
        admin = AdminClient({**CLIENT, **login})
        denied = admin.describe_consumer_groups(["acl"])["acl"].exception(TIMEOUT_SECONDS)
        assert denied.args[0].code() == KafkaError.TOPIC_AUTHORIZATION_FAILED, denied


def migrate(rig, topic, classic):
    """Replaces both members one at a time, and then does the same in reverse."""
    with Group(rig, rig.topic(topic, 6)) as group:
        for _ in range(2):
            group.join([topic], classic)
        group.settle(3, 3, kind=ConsumerGroupType.CLASSIC)
        for step, settings in enumerate([NEW, NEW, classic, classic]):
            group.join([topic], settings)
            group.settle(2, 2, 2)
            group.pass_records(topic, 6)
            group.members[0].leave()
            group.settle(3, 3, kind=ConsumerGroupType.CLASSIC if step == 3 else ConsumerGroupType.CONSUMER)
        group.pass_records(topic, 6)


def an_eager_group_migrates_and_returns(rig):
    migrate(rig, "eager", EAGER)


def a_cooperative_group_migrates_and_returns(rig):
    migrate(rig, "cooperative", COOPERATIVE)


def members_keep_their_partitions_when_the_coordinator_is_killed(rig):
    topic = rig.topic("killed", 6)
    with Group(rig, topic) as group:
        members = [group.join([topic]), group.join(["^kille[d]"]), group.join([topic], COOPERATIVE)]
        ids = {it.member_id for it in group.settle(2, 2, 2).members}
        group.pass_records(topic, 6)
        before = [(it.owned(), it.revoked) for it in members]
        if rig.kind == "cluster":
            rig.stop(coordinator(rig.addresses[1][0], topic))
        else:
            rig.restart_all()
        until("the new coordinator", lambda: rig.eventually("group", "describe", topic)["members"])
        group.admin = AdminClient(rig.client())
        group.pass_records(topic, 6)
        assert {it.member_id for it in group.settle(2, 2, 2).members} == ids
        assert [(it.owned(), it.revoked) for it in members] == before
        members[0].leave()
        group.settle(3, 3)
        group.pass_records(topic, 6)


def a_transaction_commits_offsets_only_in_the_members_epoch(rig):
    def commit(metadata, offset):
        producer.begin_transaction()
        producer.send_offsets_to_transaction([TopicPartition(topic, 0, offset)], metadata, TIMEOUT_SECONDS)
        producer.commit_transaction(TIMEOUT_SECONDS)
    topic = rig.topic("transactional", 2)
    producer = Producer({**rig.client(), "transactional.id": topic})
    producer.init_transactions(TIMEOUT_SECONDS)
    with Group(rig, topic) as group:
        member = group.join([topic])
        group.settle(2)
        commit(stale := member.metadata, 1)
        group.join([topic])
        group.settle(1, 1)
        try:
            commit(stale, 2)
        except KafkaException as error:
            assert error.args[0].code() == KafkaError.ILLEGAL_GENERATION, error
        else:
            raise AssertionError("a stale epoch was accepted")
        producer.abort_transaction(TIMEOUT_SECONDS)
        with Consumer({**rig.client(), "group.id": topic}) as outsider:
            assert outsider.committed([TopicPartition(topic, 0)], TIMEOUT_SECONDS)[0].offset == 1


def a_member_subscribes_to_the_offsets_topic(rig):
    with Group(rig, "monitor") as group:
        group.join(["__consumer_offsets"], auto_offset_reset="latest")
        group.settle(1)


def the_commands_the_page_and_the_metrics_show_the_group(rig):
    topic = rig.topic("shown", 2)
    with Group(rig, topic) as group:
        group.join([topic], client_id="shown-client")
        group.settle(2)
        group.pass_records(topic, 2)
        listed = {it["group"]: it for it in rig.run("group", "list", "--broker", rig.bootstrap())}
        assert (listed[topic]["type"], listed[topic]["state"]) == ("consumer", "Stable")
        found = rig.ask("group", "describe", topic)
        assert (found["type"], found["assignor"]) == ("consumer", "uniform")
        assert [(it["lag"], it["client"]) for it in found["offsets"]] == [(0, "shown-client")] * 2
        until("the metrics", lambda: f'consumer_group_members{{group="{topic}"}} 1' in rig.get("/metrics", 1))
        assert 'consumer_groups_by_state{type="consumer",state="Stable"} 1' in rig.get("/metrics", 1)
        [row] = [it for it in json.loads(rig.get("/overview", 1))["groups"]["shown"] if it["name"] == topic]
        assert (row["type"], row["members"]) == ("consumer", 1)
        assert rig.attempt("group", "delete", topic, "--yes", "--broker", rig.bootstrap()).returncode
    until("an empty group", lambda: rig.ask("group", "describe", topic)["state"] == "Empty")
    assert rig.ask("group", "delete", topic, "--yes")["deleted"]


SUITES = [Suite(tests, partial(Rig.deploy, kind=kind), kind) for kind, tests in [
    ("single", [
        the_commands_the_page_and_the_metrics_show_the_group,
        members_join_and_leave_and_only_the_difference_moves,
        the_range_assignor_keeps_equal_partitions_together,
        a_static_member_restarts_without_a_rebalance,
        subscriptions_honour_acls,
        a_member_subscribes_to_the_offsets_topic,
        a_transaction_commits_offsets_only_in_the_members_epoch,
    ]),
    ("single", [an_eager_group_migrates_and_returns,
                members_keep_their_partitions_when_the_coordinator_is_killed]),
    ("cluster", [a_regular_expression_follows_the_topics, a_cooperative_group_migrates_and_returns,
                 members_keep_their_partitions_when_the_coordinator_is_killed]),
]]

if __name__ == "__main__":
    asked = options(__doc__).parse_args()
    with workspace() as folder:
        run_suites(asked, folder, SUITES, Rig)
