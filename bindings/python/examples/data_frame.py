"""Compares reading records into a data frame from Thalweg and from sqlite3, in alternating trials.

Each trial opens a closed log or database, and reads all of it. Both frames have the offset, the timestamp,
the key and the value; Thalweg's also has the headers. It needs pandas, polars and pyarrow.
"""

import argparse
import asyncio
import gc
import random
import sqlite3
import tempfile
import time
from collections.abc import Callable
from contextlib import closing
from importlib import import_module
from pathlib import Path
from statistics import median
from typing import Any

import thalweg

TARGET = 5
APPENDS_IN_FLIGHT = 1000
QUERY = "SELECT * FROM events"
# By name, so that the type check does not need them.
pandas, polars, pyarrow = map(import_module, ["pandas", "polars", "pyarrow"])

Row = tuple[int, int, bytes, bytes]
Load = Callable[[Any], Any]
#: How each library loads a reader, and a connection.
LIBRARIES: dict[str, tuple[Load, Load]] = {
    "pandas": (
        lambda reader: pyarrow.table(reader).to_pandas(types_mapper=pandas.ArrowDtype),
        lambda connection: pandas.read_sql_query(QUERY, connection),
    ),
    "polars": (polars.DataFrame, lambda connection: polars.read_database(QUERY, connection)),
}


def write_database(path: Path, rows: list[Row]) -> None:
    with closing(sqlite3.connect(path)) as connection, connection:
        columns = "offset INTEGER PRIMARY KEY, timestamp INTEGER, key BLOB, value BLOB"
        connection.execute(f"CREATE TABLE events ({columns})")
        connection.executemany("INSERT INTO events VALUES (?, ?, ?, ?)", rows)


async def write_log(path: Path, rows: list[Row], batch: int) -> None:
    with thalweg.open(path, settings={"commit.strategy": "dsync"}) as log:
        events, step = log.partition("events", create=True), batch * max(1, APPENDS_IN_FLIGHT // batch)
        for start in range(0, len(rows), step):
            part = rows[start:start + step]
            records = [thalweg.NewRecord(value, key, (), ms) for _, ms, key, value in part]
            batches = (records[at:at + batch] for at in range(0, len(records), batch))
            await asyncio.gather(*(events.append_async(*each) for each in batches))


def from_log(library: str, path: Path) -> Any:
    return LIBRARIES[library][0](thalweg.open_reader(path, "events", follow=False))


def from_database(library: str, path: Path) -> Any:
    with closing(sqlite3.connect(path)) as connection:
        return LIBRARIES[library][1](connection)


def milliseconds(read: Callable[[str, Path], Any], library: str, path: Path, last: Row) -> float:
    gc.collect()
    start = time.perf_counter()
    frame = read(library, path)
    elapsed = time.perf_counter() - start
    offset, _, key, value = last
    assert (len(frame), frame["key"][offset], frame["value"][offset]) == (offset + 1, key, value)
    return 1000 * elapsed


def summary(figures: list[float]) -> str:
    return f"{median(figures):.1f} ({min(figures):.1f} to {max(figures):.1f})"


def compare(library: str, database: Path, logs: dict[int, Path], last: Row, trials: int) -> None:
    times: dict[Path, list[float]] = {path: [] for path in [database, *logs.values()]}
    # The first round warms up, and is not counted.
    for _ in range(1 + trials):
        for path, figures in times.items():
            figures.append(milliseconds(from_database if path == database else from_log, library, path, last))
    print(f"{library} from sqlite3: {summary(times[database][1:])} ms")
    for batch, path in logs.items():
        ratios = [theirs / ours for theirs, ours in zip(times[database], times[path], strict=True)]
        result = f"{summary(times[path][1:])} ms, {summary(ratios[1:])} times as fast"
        print(f"{library} from Thalweg, appends of {batch}: {result}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--on", default=".", help="a folder on the device to measure")
    parser.add_argument("--records", type=int, default=1_000_000)
    parser.add_argument("--value-bytes", type=int, default=100)
    parser.add_argument("--batches", type=int, nargs="+", default=[1000, 10, 1], help="records per append")
    parser.add_argument("--trials", type=int, default=7)
    arguments = parser.parse_args()
    if min(arguments.records, arguments.value_bytes, arguments.trials, *arguments.batches) < 1:
        parser.error("every number must be at least 1")
    data, now = random.Random(0).randbytes, time.time_ns() // 1_000_000
    rows = [(n, now + n // 100, data(8), data(arguments.value_bytes)) for n in range(arguments.records)]
    with tempfile.TemporaryDirectory(dir=arguments.on) as folder:
        database, logs = Path(folder, "sqlite"), {it: Path(folder, str(it)) for it in arguments.batches}
        write_database(database, rows)
        for batch, path in logs.items():
            asyncio.run(write_log(path, rows, batch))
        # The garbage collector would visit them during the trials.
        del rows[:-1]
        print(f"Medians and ranges of {arguments.trials} trials; target: {TARGET} times as fast")
        for library in LIBRARIES:
            compare(library, database, logs, rows[-1], arguments.trials)


if __name__ == "__main__":
    main()
