"""Hybrid and diskless topics while the object store fails."""

import contextlib
import random
import time
from functools import partial

from confluent_kafka import Producer
from harness.operated import read
from harness.runner import Suite, count, needs, report
from harness.store_proxy import (
    ERROR,
    ERROR_AFTER_SUCCESS,
    HANG,
    LATE,
    LOST_RESPONSE,
    NOT_FOUND,
    SLOW_DOWN,
    latency,
)
from modes.load import REMOTE_MODES, Load, advance, check
from modes.stateless import move
from protocol.batches import ALL, KAFKA_STORAGE_ERROR, REQUEST_TIMED_OUT, Connection, batch, fetch, produce
from rig import TIMEOUT_SECONDS, until
from wire import producer_ids

#: Requests are given up and retried soon, and merges are frequent, so that faults hit those too.
IMPATIENT = ["store.requests.timeout_ms=1000", "store.requests.backoff_ms=10",
             "store.requests.backoff_max_ms=200", "tier.upload_age_max_ms=500"]
BUFFER_BYTES, STALL_SECONDS, MIB = 64 << 20, 5, 1 << 20
#: Beside the buffer there are the objects in flight, their hedges, and the engine's files and cache.
MEMORY_GROWTH_MAX = 5 * BUFFER_BYTES


def sometimes(share, *faults):
    return lambda _: random.random() < share and random.choice(faults)


def invisible_after_a_put(request):
    """The lost responses make the writer read its own objects."""
    if request.method in ("GET", "HEAD"):
        return request.age < 0.5 and NOT_FOUND
    return request.method == "PUT" and random.random() < 0.3 and LOST_RESPONSE


#: Each rule stays until its fault has been injected a few times.
RULES = [
    (latency(0), lambda _: random.choice([None, None, *map(latency, [0.02, 0.1, 0.4])])),
    (LOST_RESPONSE, sometimes(0.25, LOST_RESPONSE)),
    (ERROR_AFTER_SUCCESS, sometimes(0.25, ERROR, ERROR_AFTER_SUCCESS)),
    (SLOW_DOWN, sometimes(0.3, SLOW_DOWN)),
    (LATE, sometimes(0.08, HANG, LATE)),
    (NOT_FOUND, invisible_after_a_put),
]


def survive_faults(rig, loads, restart):
    """The broker is killed under each kind of fault, and recovers under it."""
    for fault, rule in RULES:
        rig.proxy.set_rule(rule)
        advance(loads)
        until(fault.name, lambda name=fault.name: rig.proxy.injected[name] >= 3)
        restart()
        advance(loads, 200)
    rig.proxy.set_rule(None)
    check(loads)
    restart()
    check(loads)
    count("storage modes", records=sum(load.count for load in loads), kills=len(RULES) + 1,
          faults=rig.proxy.injected.total(), **rig.proxy.injected)


@needs("MinIO")
def store_faults_lose_and_duplicate_nothing(rig):
    loads = [Load(rig, mode, mode, "--remote-storage-batch-timeout-ms=20") for mode in rig.modes]
    survive_faults(rig, loads, rig.restart)


def with_a_disk(rig):
    rig.common += IMPATIENT
    rig.modes, rig.restart = REMOTE_MODES, rig.restart_all
    rig.single()


def stateless(rig):
    rig.common += IMPATIENT
    rig.modes, rig.restart = ["diskless"], lambda: move(rig)
    rig.stateless(1)


@needs("MinIO")
def a_hanging_store_pushes_back_on_producers(rig):
    """The buffer is filled by requests that do not wait for the store."""
    def offer():
        return connection.produce("flooded", records, acks=acks, timeout_ms=1)[0]
    mode, acks = rig.flood
    rig.single()
    rig.create("flooded", f"storage.mode={mode}")
    rig.create("local")
    load, records = Load(rig, "loaded", mode), batch([b"x" * (MIB - 1000)])
    [producer] = producer_ids(rig.address(), 1)
    numbered = [batch([b"numbered"], producer, sequence) for sequence in range(3)]
    rig.create("numbered", f"storage.mode={mode}")
    assert produce(rig.address(), "numbered", numbered[0]) == (0, 0)
    advance([load])
    before = rig.counter("status", "VmRSS") << 10
    rig.proxy.set_rule(lambda _: HANG)
    taken, unstored = BUFFER_BYTES // MIB - 2, REQUEST_TIMED_OUT if acks == ALL else 0
    with contextlib.ExitStack() as stack:
        connections = []
        # The broker closes a new connection that stays silent, so each sends at once.
        for _ in range(taken):
            connections.append(stack.enter_context(Connection(rig.address())))
            connections[-1].send("flooded", records, acks=acks, timeout_ms=1)
        assert {connection.receive()[0] for connection in connections} == {unstored}
    with Connection(rig.address()) as connection:
        # The buffer is not full yet, so no append has begun to wait.
        began = time.monotonic()
        while (error := offer()) != KAFKA_STORAGE_ERROR:
            assert error == unstored, error
            taken += 1
            assert taken <= BUFFER_BYTES // MIB + 2, "the buffer has no bound"
        waited = time.monotonic() - began
        assert waited > STALL_SECONDS * 0.9, f"refused after {waited:.1f} s, without backpressure"
        for _ in range(2 * MEMORY_GROWTH_MAX // MIB):
            assert offer() == KAFKA_STORAGE_ERROR
    # After OUT_OF_ORDER_SEQUENCE_NUMBER, librdkafka would send appended batches again in a new epoch.
    refusals = [produce(rig.address(), "numbered", it)[0] for it in numbered[1:]]
    assert refusals == [KAFKA_STORAGE_ERROR] * 2, f"a full buffer refuses consecutive batches with {refusals}"
    growth = (rig.counter("status", "VmHWM") << 10) - before
    report(f"{mode}: the store hangs; {taken} MiB were taken, the next request waited {waited:.1f} s, "
           f"and memory grew by {growth // MIB} MiB")
    assert growth < MEMORY_GROWTH_MAX
    assert rig.metric("storage_overflows_total", mode=mode) > 0
    assert BUFFER_BYTES <= rig.metric("storage_buffer_bytes", mode=mode) < BUFFER_BYTES + 2 * MIB
    assert fetch(rig.address(), "flooded", 0)[1] == 0, "the high watermark has moved without the store"
    rig.produce("local", range(1000))
    rig.check("local", range(1000))
    rig.commit("readers", "local", 1000)

    rig.proxy.set_rule(None)
    advance([load])
    until("an empty buffer", lambda: fetch(rig.address(), "flooded", taken)[1] == taken)
    with Connection(rig.address()) as connection:
        assert connection.produce("flooded", records) == (0, taken), "a refused record was appended"
        assert [connection.produce("numbered", it) for it in numbered] == [(0, 0), (0, 1), (0, 2)]
    load.check()


def flooding(mode, acks, rig):
    rig.flood = mode, acks


@needs("MinIO")
def a_default_producer_is_not_limited_to_a_few_requests_per_upload(rig):
    """At 500 small records a second, librdkafka sends a request every 5 ms.

    A diskless topic keeps up only if the broker goes on reading them while an upload is under way.
    """
    def is_buffered():
        producer.poll(0)
        assert not results, f"a response without the store: {results[:3]}"
        return rig.metric("storage_buffer_bytes", mode="diskless") >= sum(map(len, values))
    rig.single()
    rig.create("events", "storage.mode=diskless")
    # Batching and pipelining are the defaults. No request times out while the test holds the upload.
    timeouts = {f"{it}.timeout.ms": TIMEOUT_SECONDS * 1000 for it in ("request", "socket")}
    producer = Producer({"bootstrap.servers": rig.bootstrap(), **timeouts})
    values, results = [b"%0100d" % number for number in range(500)], []
    producer.produce("events", b"connected")
    assert producer.flush(TIMEOUT_SECONDS) == 0
    rig.proxy.set_rule(lambda it: it.is_put("wal/stream") and LATE)
    for value in values:
        producer.produce("events", value, on_delivery=lambda error, _: results.append(error))
        time.sleep(1 / len(values))
    until("the broker to take a second's records during one upload", is_buffered)
    rig.proxy.set_rule(None)
    assert producer.flush(TIMEOUT_SECONDS) == 0 and results == [None] * len(values), set(results)
    found = [value for _, value in read(rig.bootstrap(), "events")[1:]]
    assert found == values, f"{len(found)} records: requests timed out before the broker read the others"


SUITES = [
    Suite([store_faults_lose_and_duplicate_nothing], with_a_disk, "single"),
    Suite([store_faults_lose_and_duplicate_nothing], stateless, "stateless", full=True),
    Suite([a_hanging_store_pushes_back_on_producers], partial(flooding, "diskless", ALL), "diskless"),
    Suite([a_hanging_store_pushes_back_on_producers], partial(flooding, "hybrid", 1), "hybrid", full=True),
    Suite([a_default_producer_is_not_limited_to_a_few_requests_per_upload]),
]
