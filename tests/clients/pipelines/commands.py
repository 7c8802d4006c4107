"""Tests `topic produce`, `topic consume` and `log forward` against librdkafka and kcat, and under kills."""

import contextlib
import json
import random
import shlex
import signal
import subprocess
import threading
import time
from collections import Counter
from functools import partial
from itertools import count

from confluent_kafka import Producer
from harness.operated import CLIENT, Operated, read_messages
from harness.runner import Suite, needs, options, report, run_suites, workspace
from rig import TIMEOUT_SECONDS, spawn, until

CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
#: Keys, values, headers and timestamps.
RECORDS = [(f"key {n}" + "." * n, f"välue {n} " * n, [("h", str(n)), ("h", None)], 1_700_000_000_000 - n)
           for n in range(50)] + [("", "", [], 1), ("gone", None, [], 2)]
LOG = "--data-dir=log"
VICTIMS = ["writer", "forwarder", "broker", "second forwarder"]


def text(data):
    return None if data is None else data.decode()


def run(rig, *words, stdin=""):
    done = rig.attempt(*words, "--broker", rig.bootstrap(), stdin=stdin)
    assert done.returncode == 0, f"{words}: {done.stderr}"
    return done.stdout


def consume(rig, topic, *flags):
    found = map(json.loads, run(rig, "topic", "consume", topic, "--json", *flags).splitlines())
    return [(it["key"], it["value"], [(header["name"], header["value"]) for header in it["headers"]],
             it["timestamp_ms"]) for it in found]


def read(rig, topic, partition=0):
    """librdkafka reads with `read_committed` by default."""
    return [(text(it.key()), text(it.value()), [(name, text(value)) for name, value in it.headers() or []],
             it.timestamp()[1]) for it in read_messages(rig.bootstrap(), topic, partition=partition)]


def values(records):
    return [value for _, value, _, _ in records]


def producer(rig, **settings):
    return Producer({**CLIENT, "bootstrap.servers": rig.bootstrap(),
                     **{name.replace("_", "."): value for name, value in settings.items()}})


@contextlib.contextmanager
def processes(rig):
    """Gives a function that starts a command, and kills all that it has started."""
    started = []

    def start(name, *words, **pipes):
        with open(rig.folder / f"{name}.log", "ab") as log:
            pipes = {"stdout": subprocess.DEVNULL, **pipes}
            started.append(spawn([rig.thalweg, *words], stderr=log, cwd=rig.folder, **pipes))
        return started[-1]
    try:
        yield start
    finally:
        for process in started:
            process.kill()
            process.wait()


def keep_writing(process, numbers, stop):
    """Feeds lines to a process from a thread, until the process dies or `stop` is set."""
    def write():
        with contextlib.suppress(BrokenPipeError), process.stdin:
            while not stop.wait(0.005):
                process.stdin.write(b"".join(b"%d\n" % next(numbers) for _ in range(10)))
                process.stdin.flush()
    threading.Thread(target=write, daemon=True).start()


def librdkafka_and_the_commands_agree_on_records_and_partitions(rig):
    lines = "".join(json.dumps({"key": key, "value": value, "headers": headers, "timestamp_ms": at}) + "\n"
                    for key, value, headers, at in RECORDS)
    for codec in CODECS:
        ours, theirs = f"ours-{codec}", f"theirs-{codec}"
        for topic in ours, theirs:
            rig.create_with_flags(topic, "--partitions=3")
        run(rig, "topic", "produce", ours, "--format=jsonl", "-z", codec, stdin=lines)
        # This is librdkafka's copy of the Java client's partitioner.
        writer = producer(rig, compression_type=codec, partitioner="murmur2_random", enable_idempotence=True)
        for key, value, headers, at in RECORDS:
            writer.produce(theirs, value, key, headers=headers, timestamp=at)
        assert writer.flush(TIMEOUT_SECONDS) == 0
        found = [read(rig, ours, partition) for partition in range(3)]
        assert found == [consume(rig, theirs, "-p", str(partition)) for partition in range(3)], codec
        assert sorted(sum(found, []), key=str) == sorted(RECORDS, key=str), codec


@needs("kcat")
def kcat_and_the_commands_read_each_other(rig):
    lines = "".join(f"key {n}:value:{n}\n" for n in range(1000))
    for topic in "to-kcat", "from-kcat", "dumped":
        rig.create(topic)
    run(rig, "topic", "produce", "to-kcat", "-K:", "-H", "h=1", stdin=lines)
    assert rig.kcat("-C", "-t", "to-kcat", "-e", "-K:") == lines
    rig.kcat("-P", "-t", "from-kcat", "-K:", "-z", "snappy", stdin=lines)
    assert run(rig, "topic", "consume", "from-kcat", "-K:") == lines
    dump = rig.kcat("-C", "-t", "to-kcat", "-e", "-J")
    run(rig, "topic", "produce", "dumped", "--format=jsonl", stdin=dump)
    assert consume(rig, "dumped") == consume(rig, "to-kcat")


def aborted_and_open_transactions_are_hidden_by_the_broker_and_on_its_disk(rig):
    rig.create("paid")
    writer = producer(rig, transactional_id="payer", transaction_timeout_ms=900_000)
    writer.init_transactions(TIMEOUT_SECONDS)
    commit, abort = writer.commit_transaction, writer.abort_transaction
    for value, end in ("a", commit), ("aborted", abort), ("b", commit), ("open", writer.flush):
        writer.begin_transaction()
        writer.produce("paid", value)
        assert writer.flush(TIMEOUT_SECONDS) == 0
        end(TIMEOUT_SECONDS)
    everything, uncommitted = ["a", "aborted", "b", "open"], "--isolation=read_uncommitted"
    assert values(consume(rig, "paid")) == values(consume(rig, "paid", "--last=2")) == ["a", "b"]
    assert values(consume(rig, "paid", uncommitted)) == everything
    rig.stop(1, signal.SIGTERM)
    stored = ["topics/paid/0", f"--data-dir={rig.data(1)}"]
    assert [it["value"] for it in rig.run("log", "read", *stored)] == ["a", "b"]
    assert [it["value"] for it in rig.run("log", "read", *stored, uncommitted)] == everything
    [summary] = rig.run("log", "export", *stored, "paid.txt")
    assert (summary["records"], summary["missing"]) == (2, 0), summary
    rig.single()
    abort(TIMEOUT_SECONDS)


def a_log_is_forwarded_once_through_kills(rig):
    rig.create("events")
    rig.run("log", "create", "events", LOG)
    forward, stop = ["log", "forward", "events", LOG, "--broker", rig.address()], threading.Event()

    def start_writer():
        [partition] = rig.run("log", "describe", "events", LOG)
        writer = start("writer", "log", "append", "events", LOG, stdin=subprocess.PIPE)
        # Recovery may keep more than `describe` shows, so the test compares with the log.
        keep_writing(writer, count(partition["flushed"]), stop)
        return writer

    def await_progress():
        goal = rig.run("log", "describe", "events", LOG)[0]["flushed"]
        until("the forwarders to advance", lambda: (rig.run(*forward, "--status")[0]["position"] or 0) > goal)
        assert all(it.poll() is None for it in running.values()), "a process has exited"

    with processes(rig) as start:
        running = {"writer": start_writer(), "forwarder": start("forwarder", *forward)}
        victims = VICTIMS * (rig.kills // len(VICTIMS))
        rig.choose.shuffle(victims)
        for victim in victims:
            await_progress()
            if victim == "second forwarder" and victim not in running:
                running[victim] = start(victim, *forward)
            # A forwarder exits if it cannot reach the broker as it starts. It prints a line once it has.
            if victim == "broker":
                logs = [rig.folder / f"{name}.log" for name in running if name != "writer"]
                until("the forwarders to start", lambda logs=logs: all(log.stat().st_size for log in logs))
            time.sleep(rig.choose.uniform(0, 0.1))
            if victim == "broker":
                rig.restart_all()
                continue
            running[victim].kill()
            running[victim].wait()
            (rig.folder / f"{victim}.log").rename(rig.folder / f"{victim}-{running[victim].pid}.log")
            running[victim] = start_writer() if victim == "writer" else start(victim, *forward)
        await_progress()
        stop.set()
        assert running["writer"].wait(TIMEOUT_SECONDS) == 0
        logged = rig.run("log", "read", "events", LOG)
        want = [(it["key"], it["value"], [], it["timestamp_ms"]) for it in logged]
        found = until("the last record", lambda: len(found := read(rig, "events")) >= len(want) and found)
    assert found == want, f"{len(found)} of {len(want)} records"
    aborted = len(consume(rig, "events", "--isolation=read_uncommitted")) - len(want)
    report(f"{len(want)} records forwarded, {aborted} aborted; kills: {dict(Counter(victims))}")


def the_commands_follow_a_leader_whose_node_was_their_only_address(rig):
    rig.create("moved")
    rig.create("events")
    rig.run("log", "create", "events", LOG)
    leader, stop = rig.leader("moved"), threading.Event()
    rig.place("events", [leader, *(node for node in rig.running if node != leader)])
    connect, output = ["--broker", rig.address(leader), "--timeout=2min"], rig.folder / "consumed"

    # `read` would not return: librdkafka reports a partition's end only after a fetch without records.
    def forwarded():
        [status] = rig.run("log", "forward", "events", LOG, "--status", "--broker", rig.bootstrap())
        return status["position"] or 0

    def await_more():
        size, position = output.stat().st_size, forwarded()
        until("more records", lambda: output.stat().st_size > size and forwarded() > position)

    with processes(rig) as start, open(output, "wb") as consumed:
        start("consumer", "topic", "consume", "moved", "-f", *connect, stdout=consumed)
        start("forwarder", "log", "forward", "events", LOG, *connect)
        writers = [start("producer", "topic", "produce", "moved", "--json", *connect, stdin=subprocess.PIPE,
                         stdout=subprocess.PIPE),
                   start("writer", "log", "append", "events", LOG, stdin=subprocess.PIPE)]
        for writer in writers:
            keep_writing(writer, count(), stop)
        await_more()
        rig.stop(leader)
        rig.await_fencing()
        await_more()
        stop.set()
        assert [writer.wait(TIMEOUT_SECONDS) for writer in writers] == [0, 0]
        want = [str(number) for number in range(json.load(writers[0].stdout)["records"])]
        assert values(read(rig, "moved")) == want
        until("the consumer's last record", lambda: output.read_text().split() == want)
        logged = [it["value"] for it in rig.run("log", "read", "events", LOG)]
        until("the forwarder's last record", lambda: values(read(rig, "events")) == logged)


def the_forwarder_notices_what_an_unclean_election_has_lost(rig):
    """One route is idle in a running forwarder, and the other starts after the election."""
    def append(numbers):
        for topic in topics:
            rig.run("log", "append", topic, "--create", LOG, *map(str, numbers))
        run(rig, "log", "forward", "restarted", "--once", LOG)
        until("the running forwarder", lambda: len(consume(rig, "idle")) == numbers.stop)

    topics = ["idle", "restarted"]
    for topic in topics:
        rig.create(topic, "min.insync.replicas=1", on=[1, 2])
        rig.run("log", "create", topic, LOG)
    with processes(rig) as start:
        running = start("forwarder", "log", "forward", "idle", LOG, "--broker", rig.bootstrap())
        append(range(10))
        # The follower gets the start of a transaction, and never its marker.
        cut_off = producer(rig, transactional_id="thalweg-forward-restarted-0")
        cut_off.init_transactions(TIMEOUT_SECONDS)
        cut_off.begin_transaction()
        cut_off.produce("restarted", "10")
        assert cut_off.flush(TIMEOUT_SECONDS) == 0
        rig.stop(2)
        rig.await_fencing()
        append(range(10, 60))
        append(range(60, 110))
        rig.stop(1)
        rig.start(2)
        rig.await_fencing()
        rig.ask("cluster", "elect", "--unclean")
        assert running.wait(TIMEOUT_SECONDS) == 1
    others = ["other"] * 200
    run(rig, "topic", "produce", "restarted", *others)
    done = rig.attempt("log", "forward", "restarted", "--once", LOG, "--broker", rig.bootstrap())
    assert done.returncode == 1, done
    said = [(rig.folder / "forwarder.log").read_text(), done.stderr]
    for topic, text, between in zip(topics, said, [[], others], strict=True):
        assert "has lost the offsets 10..110 of the log" in text, text
        rig.run(*shlex.split(text.split("`")[-2])[1:])
        assert values(read(rig, topic)) == [*map(str, range(10)), *between, *map(str, range(10, 110))]


def an_offline_partition_does_not_stop_the_others(rig):
    rig.create_with_flags("split", "--partitions=2", "--replication-factor=1")
    for partition in "01":
        run(rig, "topic", "produce", "split", "-p", partition, "old", f"new {partition}")
    assert rig.leader("split", 0) != rig.leader("split", 1)
    rig.stop(rig.leader("split", 0))
    rig.await_fencing()
    connect = ["--broker", rig.bootstrap(), "--timeout=1d"]
    done = rig.attempt("topic", "trim", "split", "--before=1", "--yes", "--json", *connect)
    offline, trimmed = json.loads(done.stdout)["partitions"]
    assert offline["error"].startswith("was not trimmed: offline") and trimmed["dropped"] == 1, done
    assert done.returncode == 1 and "1 of 2 partitions were trimmed" in done.stderr, done
    done = rig.attempt("topic", "consume", "split", *connect)
    assert (done.returncode, done.stdout) == (1, "new 1\n") and "split-0: offline" in done.stderr, done


def set_up_kills(kills, seed, rig):
    rig.kills, rig.choose = kills, random.Random(seed)
    rig.single()


def main():
    arguments = options(__doc__)
    arguments.add_argument("--kills", type=int, help="during the forwarding: 20, or 200 with --full")
    arguments.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="of the kills")
    asked = arguments.parse_args()
    report(f"seed {asked.seed}")
    kills = asked.kills or (200 if asked.full else 20)
    suites = [
        Suite([a_log_is_forwarded_once_through_kills], partial(set_up_kills, kills, asked.seed), "single"),
        Suite([librdkafka_and_the_commands_agree_on_records_and_partitions,
               kcat_and_the_commands_read_each_other,
               aborted_and_open_transactions_are_hidden_by_the_broker_and_on_its_disk],
              Operated.single, "single"),
        Suite([the_commands_follow_a_leader_whose_node_was_their_only_address], Operated.form, "cluster"),
        Suite([the_forwarder_notices_what_an_unclean_election_has_lost], Operated.form, "cluster"),
        Suite([an_offline_partition_does_not_stop_the_others], Operated.form, "cluster"),
    ]
    with workspace() as folder:
        run_suites(asked, folder, suites, Operated, 2)


if __name__ == "__main__":
    main()
