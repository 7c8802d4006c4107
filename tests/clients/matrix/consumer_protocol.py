"""The rows of the client matrix for `group.protocol=consumer` (KIP-848).

A driver's command `join_consumer_protocol` takes the arguments of `join`.
"""

import time

from rig import TIMEOUT_SECONDS

JOIN = "join_consumer_protocol"


def await_shares(members, partitions):
    """Waits until the members have equal shares of all partitions."""
    end = time.monotonic() + TIMEOUT_SECONDS
    while True:
        shares = [member("assigned") for member in members]
        if sorted(sum(shares, [])) == list(range(partitions)) and len(set(map(len, shares))) == 1:
            return
        assert time.monotonic() < end, f"the members have {shares}"
        time.sleep(0.2)


def pass_record(broker, member, topic, value):
    """The member's next record is this new one."""
    broker.control("produce", topic=topic, records=[{"value": value, "partition": 0}])
    found = [record["value"] for record in member("poll", count=1)]
    assert found == [value], f"found {found}, not {[value]}"


def rebalance(client, broker, topic):
    """Two members share the partitions, and one has them all when the other is killed."""
    broker.create(topic, partitions=4)
    client(JOIN, group=topic, topic=topic)
    await_shares([client], 4)
    (other := broker.driver())(JOIN, group=topic, topic=topic)
    await_shares([client, other], 4)
    other.kill()
    await_shares([client], 4)
    pass_record(broker, client, topic, "a")
    client("leave")


def regex(client, broker, topic):
    """It reads the matching topics, also one that is created later."""
    for name in ["in-a", "out"]:
        broker.create(f"{topic}-{name}")
    client(JOIN, group=topic, topic=f"^{topic}-in-.*", pattern=True)
    broker.control("produce", topic=f"{topic}-out", records=[{"value": "out", "partition": 0}])
    pass_record(broker, client, f"{topic}-in-a", "a")
    broker.create(f"{topic}-in-b")
    pass_record(broker, client, f"{topic}-in-b", "b")
    client("leave")


def static_member(client, broker, topic):
    """A member that restarts under its instance id resumes at its committed offset."""
    broker.create(topic)
    for value in ["a", "b"]:
        client(JOIN, group=topic, topic=topic, instance="one")
        pass_record(broker, client, topic, value)
        client("commit")
        client("leave")


def migration(client, broker, topic):
    """A classic member shares its partitions with a new one, and gets them back."""
    broker.create(topic, partitions=2)
    client("join", group=topic, topic=topic)
    try:
        pass_record(broker, client, topic, "a")
        client("commit")
        # kcat commits by joining again, and exits if the group's conversion fails its pending JoinGroup.
        await_shares([client], 2)
        other = broker.control
        other(JOIN, group=topic, topic=topic)
        try:
            await_shares([client, other], 2)
        finally:
            other("leave")
        await_shares([client], 2)
        pass_record(broker, client, topic, "b")
    finally:
        client("leave")


CONSUMER_PROTOCOL_FEATURES = {
    "consumer protocol: rebalance, lost member": rebalance,
    "consumer protocol: regular expression": regex,
    "consumer protocol: static member": static_member,
    "consumer protocol: classic member beside a new one": migration,
}
