"""Hybrid and diskless topics while the object store fails."""

import contextlib
import random
import time

from batches import ALL, KAFKA_STORAGE_ERROR, REQUEST_TIMED_OUT, Connection, batch, fetch, produce
from modes_rig import REMOTE_MODES, advance, check, report
from modes_stateless import move
from nodes import until
from store_proxy import ERROR, ERROR_AFTER_SUCCESS, HANG, LATE, LOST_RESPONSE, NOT_FOUND, SLOW_DOWN, latency
from wire import producer_ids

#: Requests are given up and retried soon, and merges are frequent, so that faults hit those too.
IMPATIENT = ["store.requests.answer_ms=1000", "store.requests.pause_ms=10", "store.requests.pause_ms_max=200",
             "tier.upload_age_max_ms=500"]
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
    (latency(0), lambda _: latency(random.choice([0, 0, 0.02, 0.1, 0.4]))),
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
    report(f"{sum(load.count for load in loads)} records survived {dict(rig.proxy.injected)}")


def store_faults_lose_and_duplicate_nothing(rig):
    def restart():
        rig.stop(1)
        rig.single()
    rig.common += IMPATIENT
    rig.single()
    loads = [rig.load(mode, mode, "--remote-storage-batch-timeout-ms=20") for mode in REMOTE_MODES]
    survive_faults(rig, loads, restart)


def store_faults_lose_and_duplicate_nothing_on_a_stateless_broker(rig):
    rig.common += IMPATIENT
    rig.stateless(1)
    survive_faults(rig, [rig.load("loaded", "diskless", "--remote-storage-batch-timeout-ms=20")],
                   lambda: move(rig))


def outlast_a_hang(rig, mode, acks):
    """The buffer is filled by requests that do not wait for the store."""
    def offer():
        began = time.monotonic()
        error, _ = connection.produce("flooded", records, acks=acks, timeout_ms=1)
        return error, time.monotonic() - began
    rig.single()
    rig.create("flooded", f"storage.mode={mode}")
    rig.create("local")
    load, records = rig.load("loaded", mode), batch([b"x" * (MIB - 1000)])
    [producer] = producer_ids(rig.address(), 1)
    numbered = [batch([b"numbered"], producer, sequence) for sequence in range(3)]
    rig.create("numbered", f"storage.mode={mode}")
    assert produce(rig.address(), "numbered", numbered[0]) == (0, 0)
    advance([load])
    before = rig.counter("status", "VmRSS") << 10
    rig.proxy.set_rule(lambda _: HANG)
    taken, unstored = BUFFER_BYTES // MIB - 2, REQUEST_TIMED_OUT if acks == ALL else 0
    with contextlib.ExitStack() as stack:
        connections = [stack.enter_context(Connection(rig.address())) for _ in range(taken)]
        for connection in connections:
            connection.send("flooded", records, acks=acks, timeout_ms=1)
        assert {connection.receive()[0] for connection in connections} == {unstored}
    with Connection(rig.address()) as connection:
        while (outcome := offer())[0] != KAFKA_STORAGE_ERROR:
            assert outcome[0] == unstored, outcome
            taken += 1
            assert taken <= BUFFER_BYTES // MIB + 2, "the buffer has no bound"
        # An append of the other producers may have started the wait a moment earlier.
        assert outcome[1] > STALL_SECONDS / 5, f"refused after {outcome[1]:.1f} s, without backpressure"
        for _ in range(2 * MEMORY_GROWTH_MAX // MIB):
            assert offer()[0] == KAFKA_STORAGE_ERROR
    # After OUT_OF_ORDER_SEQUENCE_NUMBER, librdkafka would send appended batches again in a new epoch.
    refusals = [produce(rig.address(), "numbered", it)[0] for it in numbered[1:]]
    assert refusals == [KAFKA_STORAGE_ERROR] * 2, f"a full buffer refuses consecutive batches with {refusals}"
    growth = (rig.counter("status", "VmHWM") << 10) - before
    report(f"{mode}: the store hangs; {taken} MiB were taken, the next request waited {outcome[1]:.1f} s, "
           f"and memory grew by {growth // MIB} MiB")
    assert growth < MEMORY_GROWTH_MAX
    assert rig.metric("overflows_total", mode) > 0
    assert BUFFER_BYTES <= rig.metric("buffer_bytes", mode) < BUFFER_BYTES + 2 * MIB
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


def a_hanging_store_pushes_back_on_diskless_producers(rig):
    outlast_a_hang(rig, "diskless", ALL)


def a_hanging_store_pushes_back_on_hybrid_producers(rig):
    outlast_a_hang(rig, "hybrid", 1)


TESTS = [
    store_faults_lose_and_duplicate_nothing,
    store_faults_lose_and_duplicate_nothing_on_a_stateless_broker,
    a_hanging_store_pushes_back_on_diskless_producers,
    a_hanging_store_pushes_back_on_hybrid_producers,
]
