"""Bulk reads, with the libraries that consume them."""

import asyncio
import contextlib
import ctypes
import functools
import gc
import io
import operator
import os
import random
import signal
import time
import tracemalloc
from datetime import datetime, timezone

import duckdb
import pandas
import polars
import pyarrow
import thalweg
from case import Case, guide
from thalweg import NewRecord, Record

CONSUMERS = {
    "pyarrow": pyarrow.table,
    "polars": polars.DataFrame,
    "pandas": pandas.DataFrame.from_arrow,
    "DuckDB": lambda source: pyarrow.table(duckdb.sql("FROM source")),
}


def records_of(source):
    table = pyarrow.table(source)
    table.validate(full=True)
    # DuckDB converts them to microseconds.
    timestamps = table["timestamp"].cast(pyarrow.timestamp("ms", "UTC")).cast("int64")
    rows = table.set_column(1, "timestamp_ms", timestamps).to_pylist()
    return [Record(**row | {"headers": [(it["name"], it["value"]) for it in row["headers"]]}) for row in rows]


def fill(events):
    """Appends several read batches of records with null, empty and repeated fields, and returns them."""
    rng = random.Random(1)

    def data(size):
        return rng.choice([None, b"", rng.randbytes(rng.randrange(size))])

    def headers():
        return [(rng.choice([b"", b"a", b"\xff"]), data(30)) for _ in range(rng.randrange(4))]

    records = [Record(n, rng.randrange(1 << 41), data(30), data(20_000), headers()) for n in range(700)]
    for start in range(0, len(records), 13):
        events.append(*records[start:start + 13])
    return records


class Arrow(Case):
    def test_each_library_gets_every_field(self):
        events = self.open()
        records = fill(events)
        batch = events.read().next_batch()
        self.assertLess(len(batch), len(records))
        for name, consume in CONSUMERS.items():
            for source, expected in [
                (events, records),
                (events.read(5), records[5:]),
                (thalweg.open_reader(self.data, "events", 600, follow=False), records[600:]),
                (batch, records[:batch.end_offset]),
                (events.read("latest"), []),
            ]:
                self.assertTrue(records_of(consume(source)) == expected, (name, source))
        self.assertEqual(pyarrow.record_batch(batch).schema, pyarrow.schema(events))

    def test_a_scan_of_a_range_of_times_has_exactly_its_records(self) -> None:
        events = self.open()
        first_s, end_s = 500_000_000, 900_000_000
        wanted = [it for it in fill(events) if first_s * 1000 <= it.timestamp_ms < end_s * 1000]
        start, end = (datetime.fromtimestamp(it, timezone.utc) for it in (first_s, end_s))
        self.assertTrue(records_of(events.read(start, until=end)) == wanted)
        self.assertTrue(records_of(events.read(end, until=start, reverse=True)) == wanted[::-1])

    def test_a_long_stream_gives_aligned_buffers_that_outlive_it(self):
        events = self.open()
        values = [bytes([n]) * (250_001 + n) for n in range(84)]
        for value in values:
            events.append(NewRecord(value, b"k" * (len(value) % 3)))
        table = pyarrow.table(events)
        table.validate(full=True)
        keys, found = table["key"], table["value"]
        del table
        self.assertTrue(found.to_pylist() == values)
        self.assertEqual(keys.to_pylist(), [b"k" * (len(value) % 3) for value in values])
        self.assertEqual([buffer.address % 64 for buffer in found.chunks[-1].buffers()[1:]], [0, 0])

    def test_records_batches_and_streams_share_a_position(self):
        events = self.open()
        records, reader = fill(events), events.read()
        reader.__arrow_c_stream__()
        found = [next(reader), *records_of(reader.next_batch()), next(reader), *records_of(reader)]
        self.assertTrue(found == records)
        self.assertEqual((reader.next(), reader.next_batch()), (None, None))

    def test_an_error_is_not_taken_for_the_end(self):
        events = self.open()
        events.append("a", "b")
        events.trim(1)
        for consume in CONSUMERS.values():
            self.assertRaisesRegex(Exception, '"events"', consume, events.read(0))
        self.assertRaises(thalweg.OutOfRangeError, events.read(0).next_batch)
        self.assertRaisesRegex(thalweg.InvalidError, "no end", pyarrow.table, events.tail())

    def test_a_signal_ends_a_stream_only_if_its_handler_raises(self):
        def read(handler):
            signal.signal(signal.SIGUSR1, handler)
            stream = pyarrow.RecordBatchReader.from_stream(reader)
            # No bytecode runs between these calls, so only the stream can run the handler.
            send = functools.partial(ctypes.CDLL(None).kill, os.getpid(), signal.SIGUSR1)
            return [*map(operator.call, [functools.partial(time.sleep, 0.02), send, stream.read_all])][-1]

        events, seen = self.open(), []
        events.append("a", "b")
        self.addCleanup(signal.signal, signal.SIGUSR1, signal.SIG_DFL)
        reader = events.read()
        self.assertRaisesRegex(OSError, "interrupted by KeyboardInterrupt", read, signal.default_int_handler)
        self.assertEqual((len(read(lambda *_: seen.append("signal"))), seen), (2, ["signal"]))

    def test_a_tail_gives_batches_and_a_cancelled_wait_loses_none(self):
        async def follow(reader):
            self.assertRaises(TimeoutError, reader.next_batch, 0)
            with self.assertRaises(asyncio.TimeoutError):
                await asyncio.wait_for(reader.next_batch_async(), 0.01)
            batch, first = await asyncio.gather(reader.next_batch_async(), events.append_async("a", "b"))
            self.assertEqual((len(batch), batch.end_offset), (2, first + 2))

        events = self.open()
        asyncio.run(follow(events.tail()))
        asyncio.run(follow(thalweg.open_reader(self.data, "events", "latest")))

    def test_a_stream_keeps_its_log_open_and_a_column_outlives_both(self):
        events = thalweg.open(self.data, small=True).partition("events", create=True)
        events.append(NewRecord("a", "k"))
        events.__arrow_c_stream__()
        stream = pyarrow.RecordBatchReader.from_stream(events)
        del events
        gc.collect()
        keys = stream.read_all()["key"]
        del stream
        self.assertEqual((self.open().append("b"), keys.to_pylist()), (1, [b"k"]))

    def test_no_python_object_is_made_for_a_record(self):
        events, count = self.open(), 20_000
        events.append(*[b"ab"] * (count // 4))
        pyarrow.table(events)
        for _ in range(3):
            events.append(*[b"ab"] * (count // 4))
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        self.assertEqual(len(pyarrow.table(events)), count)
        self.assertLess(tracemalloc.get_traced_memory()[1], count)

    def test_the_module_imports_none_of_the_libraries(self):
        program = """if True:
            import sys, thalweg
            thalweg.open("data", small=True).partition("events", create=True).__arrow_c_stream__()
            print({"duckdb", "numpy", "pandas", "polars", "pyarrow"} & set(sys.modules))"""
        self.assertEqual(self.python(program), "set()\n")

    def test_the_guides_program_runs(self):
        # In this process, because the libraries take seconds to import.
        with contextlib.chdir(self.folder), contextlib.redirect_stdout(io.StringIO()) as output:
            exec(guide("Data frames"), {})
        self.assertEqual(output.getvalue(), "1000 100 1000\n[(10,)]\n")
