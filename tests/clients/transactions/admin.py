"""What an operator sees of transactions and can do about them, and ACLs on transactional ids."""

import contextlib
import shutil
import signal
import time

import kafka
from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition
from harness.operated import READER
from kafka.admin import AbortTransactionSpec
from kafka.errors import (
    ClusterAuthorizationFailedError,
    InvalidProducerEpochError,
    TransactionalIdAuthorizationFailedError,
    TransactionalIdNotFoundError,
)
from protocol.transactions import coordinator, list_offset
from rig import TIMEOUT_SECONDS, until
from transactions.deployment import Writer
from transactions.fencing import started, write

USER, PASSWORD = "alice", "not-a-secret"


@contextlib.contextmanager
def raises(kind):
    try:
        yield
    except kind:
        return
    raise AssertionError(f"no {kind.__name__}")


def listed(admin, prefix, **filters):
    """The states by transactional id. Only one broker may list each."""
    found = [(it.transactional_id, it.state.value) for of_node in admin.list_transactions(**filters).values()
             for it in of_node if it.transactional_id.startswith(prefix)]
    assert len(found) == len(dict(found)), found
    return dict(found)


def the_admin_client_lists_describes_and_aborts_transactions(rig):
    topics = rig.topics("shown")
    partitions, began_ms = [kafka.TopicPartition(topic, 0) for topic in topics], time.time() * 1000
    _, committed, aborted, ongoing = (started(rig, f"shown-{number}") for number in range(4))
    for producer, commit in (committed, True), (aborted, False):
        write(producer, topics, f"commit={commit}")
        assert producer.end(commit) == 0
    for topic in topics:
        rig.await_stable(topic)
    start = list_offset(rig, topics[0])
    write(ongoing, topics, "open")
    with rig.admin() as admin:
        states = ["Empty", "CompleteCommit", "CompleteAbort", "Ongoing"]
        wanted = {f"shown-{number}": state for number, state in enumerate(states)}
        until(f"the states {wanted}", lambda: listed(admin, "shown") == wanted)
        for filters in {"state_filters": ["Ongoing"]}, {"producer_id_filters": [ongoing.id]}:
            assert listed(admin, "shown", **filters) == {ongoing.name: "Ongoing"}, filters
        assert listed(admin, "shown", duration_filter_ms=3_600_000, state_filters=["Ongoing"]) == {}

        found = admin.describe_transactions([ongoing.name])[ongoing.name]
        assert (found.coordinator_id, found.producer_id, found.producer_epoch) == (
            coordinator(rig, ongoing.name), ongoing.id, ongoing.epoch), found
        assert (found.transaction_timeout_ms, found.topic_partitions) == (ongoing.timeout_ms, set(partitions))
        assert began_ms - 1 <= found.transaction_start_time_ms <= time.time() * 1000, found
        with raises(TransactionalIdNotFoundError):
            admin.describe_transactions(["unknown"])

        for partition, state in admin.describe_producers(partitions).items():
            starts = {it.producer_id: it.current_transaction_start_offset for it in state.active_producers}
            assert starts == {committed.id: -1, aborted.id: -1, ongoing.id: start}, state
            assert list_offset(rig, partition.topic, stable=True) == start
            [epoch] = {it.coordinator_epoch for it in state.active_producers if it.producer_id == ongoing.id}
            with raises(InvalidProducerEpochError):
                admin.abort_transaction(AbortTransactionSpec(partition, ongoing.id, ongoing.epoch - 1, epoch))
            admin.abort_transaction(AbortTransactionSpec(partition, ongoing.id, ongoing.epoch, epoch))
            rig.await_stable(partition.topic)
            rig.expect(partition.topic, ["commit=True"])
    assert ongoing.end(False) == 0


def metric(rig, name, **labels):
    """The sum over all brokers, each of which has one such series."""
    return sum(value for [value] in (rig.series(name, node, **labels) for node in rig.running))


def an_operator_finds_and_aborts_a_transaction(rig):
    """The metrics and `thalweg txn` show it, and the abort fences its producer."""
    def oldest():
        return [metric(rig, "transaction_oldest_seconds", observer=it) for it in ("coordinator", "partition")]
    topics = rig.topics("stuck")
    until("earlier transactions to end", lambda: not any(oldest()))
    aborted = metric(rig, "transactions_ended_total", outcome="aborted")
    writer = Writer(rig, "stuck", topics)
    writer.send("a").commit()
    writer.send("stuck")
    until("the transaction's age", lambda: min(oldest()) >= 1)
    until("one open transaction", lambda: metric(rig, "transactions_open") == 1)
    [found] = rig.listing("txn", "list", "--older-than=1s")
    assert (found["transactional_id"], found["coordinator"]) == ("stuck", coordinator(rig, "stuck")), found
    assert rig.listing("txn", "describe", "stuck")[0]["partitions"] == dict.fromkeys(topics, [0])
    for topic in topics:
        [found] = rig.listing("txn", "describe", "--topic", topic)
        assert found["transactional_id"] == "stuck", found
        assert found["start_offset"] == list_offset(rig, topic, stable=True), found
    rig.listing("txn", "abort", "stuck", "--yes")
    assert_denied(KafkaError._FENCED, writer.commit)
    for topic in topics:
        rig.await_stable(topic)
        rig.expect(topic, ["a"])
    assert rig.listing("txn", "list", "--open") == []
    until("no open transaction", lambda: not any([*oldest(), metric(rig, "transactions_open")]))
    assert metric(rig, "transactions_ended_total", outcome="aborted") == aborted + 1


def an_operator_aborts_a_transaction_that_hangs_after_a_restored_backup(rig):
    """The records come back from the store, and the coordinator's state does not."""
    topic, backup = "hanging", rig.folder / "backup"
    # A backup that is older than the store's metadata would be refused.
    no_uploads = "--set=tier.upload_age_max_ms=1h", "--set=tier.check_interval_ms=1h"
    rig.stop(1)
    rig.single(*no_uploads)
    started(rig, "earlier")
    rig.create(topic, "storage.mode=diskless")
    rig.running[1].send_signal(signal.SIGSTOP)
    shutil.copytree(rig.data(1), backup)
    rig.running[1].send_signal(signal.SIGCONT)
    writer = started(rig, topic)
    write(writer, [topic], "a")
    assert writer.end(True) == 0
    write(writer, [topic], "hanging")
    rig.stop(1)
    shutil.rmtree(rig.data(1))
    shutil.move(backup, rig.data(1))
    rig.single()
    Writer(rig, "behind", [topic]).send("b").commit()
    rig.expect(topic, ["a"])
    [found] = rig.listing("txn", "describe", "--topic", topic)
    assert (found["producer_id"], found["transactional_id"]) == (writer.id, None), found
    rig.listing("txn", "abort", "--yes", "--topic", topic, "--partition=0",
                f"--start-offset={found['start_offset']}")
    rig.await_stable(topic)
    rig.expect(topic, ["a", "b"])
    rig.check_goes_on(topic)


def assert_denied(code, action, *arguments):
    try:
        action(*arguments)
    except KafkaException as failure:
        assert failure.args[0].code() == code, failure
    else:
        raise AssertionError(f"{action} was allowed")


def acls_guard_transactional_ids(rig):
    """The user may write to ids that start with `own-`, and to one topic and one group."""
    def allow(*rule):
        rig.ask("acl", "add", USER, "--allow", *rule)
        rig.settle()

    def writer(name, topic="permitted"):
        return Writer(rig, name, [topic], settings=login)

    def send_offset(producer):
        with Consumer({**READER, **login, "group.id": "permitted"}) as consumer:
            producer.send_offsets_to_transaction([TopicPartition("permitted", 0, 1)],
                                                 consumer.consumer_group_metadata(), TIMEOUT_SECONDS)
    address = rig.logins[max(rig.running)]
    login = {"bootstrap.servers": address, "security.protocol": "SASL_PLAINTEXT", "sasl.username": USER,
             "sasl.mechanism": "SCRAM-SHA-512", "sasl.password": PASSWORD}
    (password := rig.folder / "password").write_text(PASSWORD)
    rig.ask("user", "create", USER, "--new-password-file", str(password))
    rig.create("permitted")
    rig.create("read-only")
    allow("read,write", "--topic", "permitted")
    allow("read", "--topic", "read-only")
    allow("describe", "--transactional-id", "visible")
    allow("write", "--transactional-id", "own-", "--prefix")
    others = {name: started(rig, name) for name in ["visible", "hidden"]}
    for name, other in others.items():
        write(other, ["permitted"], name)
        assert_denied(KafkaError.TRANSACTIONAL_ID_AUTHORIZATION_FAILED, writer, name)

    refused = writer("own-refused", "read-only")
    refused.producer.begin_transaction()
    refused.producer.produce("read-only", "refused", partition=0)
    assert_denied(KafkaError.TOPIC_AUTHORIZATION_FAILED, refused.commit)
    assert list_offset(rig, "read-only") == 0
    own = writer("own-1").send("aborted")
    assert_denied(KafkaError.GROUP_AUTHORIZATION_FAILED, send_offset, own.producer)
    own.abort()
    allow("read", "--group", "permitted")
    send_offset(own.send("own").producer)
    own.commit()
    assert rig.committed("permitted", "permitted") == 1

    with contextlib.closing(kafka.KafkaAdminClient(
            bootstrap_servers=address, security_protocol="SASL_PLAINTEXT", sasl_mechanism="SCRAM-SHA-512",
            sasl_plain_username=USER, sasl_plain_password=PASSWORD)) as admin:
        assert set(listed(admin, "")) == {"visible", "own-refused", "own-1"}
        assert admin.describe_transactions(["visible"])["visible"].producer_id == others["visible"].id
        with raises(TransactionalIdAuthorizationFailedError):
            admin.describe_transactions(["hidden"])
        with raises(ClusterAuthorizationFailedError):
            admin.abort_transaction(AbortTransactionSpec(
                kafka.TopicPartition("permitted", 0), others["hidden"].id, others["hidden"].epoch))
    assert [other.end(True) for other in others.values()] == [0, 0], "a denied request has fenced a producer"

    # Produce and EndTxn check the id too.
    own.send("revoked")
    rig.ask("acl", "add", USER, "--deny", "write", "--transactional-id", "own-1")
    rig.settle()
    assert_denied(KafkaError.TRANSACTIONAL_ID_AUTHORIZATION_FAILED, own.commit)
    started(rig, "own-1")
    rig.await_stable("permitted")
    rig.expect("permitted", ["visible", "hidden", "own"])
