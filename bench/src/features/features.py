"""Python's side of `thalweg bench features`. It runs one trial, and prints its figure, in ns or bytes.

The arguments are the task as JSON, the input's path, an empty folder and, unless the values are padded
numbers, a file with a value on each line. Record n is in partition n % partitions.
"""

import asyncio
import importlib
import json
import os
import shutil
import signal
import sys
from collections.abc import Callable, Iterable
from datetime import datetime, timedelta, timezone
from functools import cache, partial
from itertools import islice
from pathlib import Path
from time import perf_counter_ns, sleep
from typing import Any

TASK, INPUT, SCRATCH = json.loads(sys.argv[1]), Path(sys.argv[2]), Path(sys.argv[3])
RECORDS: int = TASK["records"]
FIRST_MS: int = TASK["first_timestamp_ms"]
PADDING: bytes = b"x" * (TASK["value_bytes"] - 8)
LINES = Path(sys.argv[4]).read_bytes() if sys.argv[4:] else b""
EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)
module = importlib.import_module(TASK["module"])

#: Records begin with their offset, and have their value at this index.
VALUE = 3
Records = Iterable[Any]


def value(number: int) -> bytes:
    if not LINES:
        return b"%08x" % number + PADDING
    start = number * (len(PADDING) + 9)
    return LINES[start:start + len(PADDING) + 8]


def check(found: object, expected: object) -> None:
    if found != expected:
        sys.exit("got wrong records")


def timed(work: Callable[[], Any]) -> tuple[Any, int]:
    begin = perf_counter_ns()
    return work(), perf_counter_ns() - begin


def sync(path: Path) -> None:
    with path.open("rb") as file:
        os.fsync(file.fileno())


class Log:
    def __init__(self, path: Path, is_view: bool = False) -> None:
        self.log = module.open(path, read_only=is_view, settings=None if is_view else TASK["settings"])
        self.all = [self.log.partition(f"p{n}", create=not is_view) for n in range(TASK["partitions"])]
        self.first, self.close = self.all[0], self.log.close
        self.trim, self.backup = self.first.trim, self.log.backup

    @staticmethod
    def restore(backup: Path, path: Path) -> None:
        module.restore(backup, path)

    def appends(self, kind: str) -> Callable[[int, list[bytes]], object]:
        first, loop = self.first, cache(asyncio.new_event_loop)

        async def in_flight(values: list[bytes]) -> None:
            await asyncio.gather(*map(first.append_async, values))

        def stream(_: int, values: list[bytes]) -> None:
            with first.appender() as appender:
                for each in values:
                    appender.append(each)

        calls: dict[str, Callable[[int, list[bytes]], object]] = {
            "One": lambda _, values: first.append(*values),
            "Batch": lambda _, values: first.append(*values),
            "Conditional": lambda at, values: first.append(*values, expected_offset=at),
            "Atomic": lambda _, values: self.log.append_atomic(dict(zip(self.all, values, strict=False))),
            "InFlight": lambda _, values: loop().run_until_complete(in_flight(values)),
            "Appender": stream,
        }
        return calls[kind]

    def reads(self, kind: str, count: int) -> Callable[[int], Records]:
        first = self.first
        calls: dict[str, Callable[[int], Records]] = {
            "Get": lambda at: [first.get(at)],
            "Last": lambda _: first.last(count),
            "FirstByOffset": lambda at: islice(first.read(at), 1),
            "FirstByTime": lambda at: islice(first.read(EPOCH + timedelta(milliseconds=FIRST_MS + at)), 1),
            "Bounded": lambda at: first.read(at, until=at + count),
            "Backward": lambda at: first.read(at + count, until=at, reverse=True),
        }
        return calls[kind]

    def scans(self) -> Iterable[Records]:
        return (partition.read() for partition in self.all)


class Database:
    """One table, with the settings of the SQLite that Rust and C are compared with."""

    def __init__(self, path: Path, is_view: bool = False) -> None:
        self.database = module.connect(path)
        self.all, self.close, self.execute = [self.database], self.database.close, self.database.execute
        if not is_view:
            self.execute("PRAGMA journal_mode = WAL")
            self.execute("PRAGMA synchronous = FULL")
            self.execute("CREATE TABLE IF NOT EXISTS log (id INTEGER PRIMARY KEY, timestamp, key, value)")

    @staticmethod
    def restore(backup: Path, path: Path) -> None:
        sync(shutil.copyfile(backup, path))

    def appends(self, _: str) -> Callable[[int, list[bytes]], object]:
        def insert(at: int, values: list[bytes]) -> None:
            with self.database:
                statement = f"INSERT INTO log VALUES (?1, {FIRST_MS} + ?1, NULL, ?2)"
                self.database.executemany(statement, enumerate(values, at))

        return insert

    def reads(self, kind: str, count: int) -> Callable[[int], Records]:
        bounded = f"SELECT * FROM log WHERE id >= ?1 AND id < ?1 + {count}"
        query = {
            "Get": "SELECT * FROM log WHERE id = ?",
            "Last": "SELECT * FROM (SELECT * FROM log ORDER BY id DESC LIMIT ?) ORDER BY id",
            "FirstByOffset": "SELECT * FROM log WHERE id >= ? LIMIT 1",
            "FirstByTime": f"SELECT * FROM log WHERE timestamp >= {FIRST_MS} + ? ORDER BY timestamp LIMIT 1",
            "Bounded": bounded,
            "Backward": f"{bounded} ORDER BY id DESC",
        }[kind]
        return lambda at: self.execute(query, (count if kind == "Last" else at,))

    def scans(self) -> Iterable[Records]:
        return [self.execute("SELECT * FROM log")]

    def trim(self, before: int) -> None:
        with self.database:
            self.execute("DELETE FROM log WHERE id < ?", (before,))

    def backup(self, path: Path) -> None:
        self.execute("VACUUM INTO ?", (str(path),))
        sync(path)


Store: Any = Log if TASK["module"] == "thalweg" else Database


def open_input() -> Any:
    if not INPUT.exists():
        database = Database(INPUT)
        database.appends("Batch")(0, [*map(value, range(RECORDS))])
        database.execute("CREATE INDEX by_time ON log (timestamp)")
        database.close()
    return Store(INPUT)


def count_and_last(records: Records) -> tuple[int, tuple[int, bytes] | None]:
    count, record = 0, None
    for count, record in enumerate(records, 1):  # noqa: B007
        pass
    return count, record and (record[0], record[VALUE])


def read_all(store: Any, start: int, end: int) -> int:
    """Returns the time of reading all partitions, and checks the count and the last record of each."""
    found, ns = timed(lambda: [*map(count_and_last, store.scans())])
    step = len(store.all)
    numbers = (range(start + partition, end, step) for partition in range(step))
    check(found, [(len(it), (it[-1] // step, value(it[-1])) if it else None) for it in numbers])
    store.close()
    return ns


def open_for_appends() -> tuple[Any, Callable[[], object]]:
    """Returns the store, and a function that appends all records."""
    store, (step, records) = Store(INPUT), TASK["counts"]
    call, values = store.appends(TASK["kind"]), [*map(value, range(records))]
    chunks = [(at, values[at:at + step]) for at in range(0, records, step)]
    return store, lambda: [call(*chunk) for chunk in chunks]


def append() -> float:
    (store, append_all), records = open_for_appends(), int(TASK["counts"][1])
    _, ns = timed(append_all)
    read_all(store, 0, records)
    return ns / records


def repeat_append() -> float:
    (store, append_all), total, ns = open_for_appends(), 0, 0
    while ns < TASK["seconds"] * 1e9:
        total, ns = total + RECORDS, ns + timed(append_all)[1]
    check(store.first.get(total - 1).value, value(RECORDS - 1))
    store.close()
    return ns / total


def check_lookup(records: list[Any], at: int, count: int, is_backward: bool = False) -> None:
    expected = [(offset, value(offset)) for offset in range(at, at + count)]
    check([(record[0], record[VALUE]) for record in records], expected[::-1] if is_backward else expected)


def lookup() -> float:
    store, total, calls = open_input(), 0, 0
    read = store.reads(TASK["kind"], TASK["count"])
    for calls, at in enumerate(TASK["starts"], 1):  # noqa: B007
        begin = perf_counter_ns()
        records = [*read(at)]
        total += perf_counter_ns() - begin
        check_lookup(records, at, TASK["count"], TASK["kind"] == "Backward")
        if total > TASK["seconds"] * 1e9:
            break
    store.close()
    return total / calls


def scan() -> float:
    return read_all(open_input(), 0, RECORDS) / RECORDS


def named() -> float:
    def read() -> Any:
        with module.open_named_reader(INPUT, "p0", SCRATCH / "positions", "bench", follow=False) as reader:
            for count, record in enumerate(reader, 1):  # noqa: B007
                reader.store(record.offset + 1)
        return count, record.value

    found, ns = timed(read)
    check(found, (RECORDS, value(RECORDS - 1)))
    return ns / RECORDS


def subscription() -> float:
    def read() -> Any:
        cursor = store.first.subscription("bench")
        return count_and_last(cursor.read()), cursor.checkpoint(RECORDS)

    store = open_input()
    (found, _), ns = timed(read)
    check(found, (RECORDS, (RECORDS - 1, value(RECORDS - 1))))
    store.close()
    return ns / RECORDS


def open_log(is_view: bool = False) -> float:
    def read() -> Any:
        store = Store(INPUT, is_view)
        return store, [*store.reads("Last", 10)(0)]

    writer = open_input()
    if not is_view:
        writer.close()
    (store, records), ns = timed(read)
    check_lookup(records, RECORDS - 10, 10)
    store.close()
    writer.close()
    return ns


def open_view() -> float:
    return open_log(is_view=True)


def trim() -> float:
    store = open_input()
    _, ns = timed(lambda: store.trim(RECORDS // 2))
    read_all(store, RECORDS // 2, RECORDS)
    return ns


def backup_and_restore() -> tuple[int, int]:
    store, copy, restored = open_input(), SCRATCH / "backup", SCRATCH / "out"
    _, backup_ns = timed(lambda: store.backup(copy))
    store.close()
    _, restore_ns = timed(lambda: Store.restore(copy, restored))
    read_all(Store(restored), 0, RECORDS)
    return backup_ns, restore_ns


def backup() -> float:
    return backup_and_restore()[0] / RECORDS


def restore() -> float:
    return backup_and_restore()[1] / RECORDS


def written_bytes() -> int:
    return int(Path("/proc/self/io").read_text().partition("\nwrite_bytes:")[2].split()[0])


def run_small(first: int, end: int, is_killed: bool = False) -> dict[str, int]:
    """Opens the log, appends these records one at a time, and closes it. Returns the metrics."""
    before, begin = written_bytes(), perf_counter_ns()
    store = Store(INPUT)
    call = store.appends("One")
    call(first, [value(first)])
    found = {"Create": perf_counter_ns() - begin, "Written": written_bytes() - before}
    if is_killed:
        os.kill(os.getpid(), signal.SIGKILL)
    times = sorted(timed(partial(call, at, [value(at)]))[1] for at in range(first + 1, end)) or [0]
    found |= {"P99": times[len(times) * 99 // 100], "Close": timed(store.close)[1]}
    return found | {"Disk": sum(it.stat().st_blocks * 512 for it in SCRATCH.rglob("*") if it.is_file())}


def small() -> float:
    metric, end = TASK["metric"], RECORDS
    if metric not in ("Restart", "Recover"):
        found = run_small(0, end)
    elif child := os.fork():
        check(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), -signal.SIGKILL)
        sleep(0.2 if metric == "Recover" else 0)
    else:
        run_small(0, end, is_killed=True)
    if metric in ("Reopen", "Restart", "Recover"):
        found, metric, end = run_small(end, end + 1), "Create", end + 1
    read_all(Store(INPUT), 0, end)
    return found[metric]


def paced() -> float:
    TASK["settings"]["group.linger_us"] = TASK["paced"]["linger_us"]
    store, before = Log(INPUT), written_bytes()
    with store.first.appender() as appender:
        for number in range(RECORDS):
            sleep(0.001)
            appender.append(value(number))
        ns, written = timed(appender.flush)[1], written_bytes() - before
    read_all(store, 0, RECORDS)
    return ns if TASK["paced"]["times_flush"] else written


def follow() -> None:
    for record in module.open_reader(INPUT, "p0", RECORDS - 1):
        sys.stdout.buffer.write(record.value + b"\n")
        sys.stdout.flush()


def arrow() -> float:
    """From an open log, or from an IPC file with the same columns."""
    pyarrow = importlib.import_module("pyarrow")
    # The first table makes pyarrow load further modules.
    pyarrow.table({"warm": [1]})
    if Store is Log:
        store = open_input()
        table, ns = timed(lambda: pyarrow.table(store.first))
        store.close()
    else:
        if not INPUT.exists():
            write_ipc_file(pyarrow)
        table, ns = timed(lambda: pyarrow.ipc.open_file(pyarrow.OSFile(str(INPUT))).read_all())
    last = table.slice(RECORDS - 1).to_pylist()
    check([(it["offset"], it["value"]) for it in last], [(RECORDS - 1, value(RECORDS - 1))])
    return ns / RECORDS


def write_ipc_file(pyarrow: Any) -> None:
    header = pyarrow.struct([("name", pyarrow.binary()), ("value", pyarrow.binary())])
    table = pyarrow.table({
        "offset": range(RECORDS),
        "timestamp": pyarrow.array(range(FIRST_MS, FIRST_MS + RECORDS), pyarrow.timestamp("ms", "UTC")),
        "key": pyarrow.nulls(RECORDS, pyarrow.binary()),
        "value": [*map(value, range(RECORDS))],
        "headers": pyarrow.array([[]] * RECORDS, pyarrow.list_(header)),
    })
    with pyarrow.ipc.new_file(str(INPUT), table.schema) as writer:
        writer.write_table(table)


def load() -> float:
    with INPUT.open() as lines:
        found, ns = timed(lambda: [json.loads(line)["value"] for line in lines])
    check((len(found), found[-1].encode()), (RECORDS, value(RECORDS - 1)))
    return ns / RECORDS


def dump() -> float:
    def line(number: int) -> str:
        fields = {"offset": number, "timestamp": FIRST_MS + number, "key": None, "value": values[number]}
        return encode({**fields, "headers": []}) + "\n"

    values = [value(number).decode() for number in range(RECORDS)]
    encode = json.JSONEncoder(separators=(",", ":")).encode
    with (SCRATCH / "out").open("w") as out:
        _, ns = timed(lambda: out.writelines(map(line, range(RECORDS))))
    check((SCRATCH / "out").read_bytes(), INPUT.read_bytes())
    return ns / RECORDS


print(globals()[TASK["work"]]())
