"""Single records, reads with an end or newest first, and atomic appends."""

import asyncio
from datetime import date, datetime, timezone

import thalweg
from case import Case, guide, values
from thalweg import NewRecord, Record


def offsets(records):
    return [record.offset for record in records]


def at(seconds):
    return datetime.fromtimestamp(seconds, timezone.utc)


class Lookups(Case):
    def both(self):
        """A writer's partition and a read-only one. The record at each offset has that time in seconds."""
        events = self.open()
        for first in range(0, 600, 300):
            events.append(*(NewRecord(str(n), "k", {"h": None}, n * 1000) for n in range(first, first + 300)))
        events.trim(5)
        log = thalweg.open(self.data, read_only=True)
        self.addCleanup(log.close)
        return events, log.partition("events")

    def test_a_compressed_partition_returns_the_same_records(self):
        with thalweg.open(self.data, small=True) as log:
            events = log.partition("events", create=True, settings={"compress": True})
            lines = [b"line %d of a log that says the same thing again" % n for n in range(1000)]
            events.append(*lines)
            self.assertLess(events.describe().bytes, 25_000)
        with thalweg.open(self.data, read_only=True) as log:
            events = log.partition("events")
            self.assertEqual([record.value for record in events.read()], lines)
            self.assertEqual(events.get(777).value, lines[777])

    def test_get_and_last(self):
        async def main(partition):
            return await partition.get_async(7), await partition.get_async(4), await partition.last_async(2)

        events, viewed = self.both()
        for partition in events, viewed:
            seventh = Record(7, 7000, b"k", b"7", [(b"h", None)])
            self.assertEqual([*map(partition.get, (7, 7, 4, 1 << 62))], [seventh, seventh, None, None])
            self.assertEqual(asyncio.run(main(partition)), (seventh, None, [*partition.read(598)]))
            self.assertEqual((partition.last(0), partition.last(1 << 40)), ([], [*partition.read()]))
            self.assertRaisesRegex(thalweg.InvalidError, "-1 is not an offset", partition.get, -1)
            self.assertRaisesRegex(thalweg.InvalidError, "-1 is not a count", partition.last, -1)
        self.assertEqual(viewed.get(events.append("new")).value, b"new")
        self.assertEqual([events.append("newer")], offsets(viewed.last(1)))
        for partition in viewed, events:
            partition.log.close()
            self.assertRaises(thalweg.ClosedError, partition.get, 7)
            self.assertRaises(thalweg.ClosedError, partition.last, 1)

    def test_a_range_of_times_has_its_late_records_and_survives_one_from_the_future(self) -> None:
        events = self.open()
        days = [datetime(2026, 3, day, 12) for day in (1, 31, 2, 3, 2, 1)]
        events.append(*(NewRecord("tick", timestamp_ms=int(it.timestamp()) * 1000) for it in days))
        times = datetime(2026, 3, 2), datetime(2026, 3, 3, 12)
        for start, end in times, (date(2026, 3, 2), date(2026, 3, 3)):
            self.assertEqual(offsets(events.read(start, until=end)), [2, 4])
            self.assertEqual(offsets(events.tail(start, until=end)), [2, 4])
            self.assertEqual(offsets(events.read(end, until=start, reverse=True)), [4, 2])
        self.assertEqual(offsets(events.read(date(2026, 3, 2))), [1, 2, 3, 4, 5])
        with self.assertWarnsRegex(UserWarning, "pass a datetime"):
            events.read(until=int(datetime.now().timestamp()) * 1000)

    def test_a_read_ends_at_an_offset_or_time_in_either_direction(self):
        async def collect(reader):
            return [record async for record in reader]

        for partition in self.both():
            for start, until, reverse, expected in [
                (None, None, False, range(5, 600)),
                (10, 320, False, range(10, 320)),
                (at(10), at(320), False, range(10, 320)),
                (590, 700, False, range(590, 600)),
                (20, 10, False, []),
                (None, None, True, range(599, 4, -1)),
                (320, 10, True, range(319, 9, -1)),
                (at(320), at(10), True, range(319, 9, -1)),
                (10, 20, True, []),
            ]:
                readers = [partition.read(start, until=until, reverse=reverse) for _ in range(2)]
                found = offsets(readers[0]), offsets(asyncio.run(collect(readers[1])))
                self.assertEqual(found, ([*expected], [*expected]), (start, until, reverse))
            self.assertRaises(thalweg.OutOfRangeError, list, partition.read(until=0, reverse=True))
            self.assertRaisesRegex(thalweg.InvalidError, "-1", partition.read, until=-1)
            batch = partition.read(reverse=True).next_batch()
            self.assertEqual(batch.end_offset, 600 - len(batch))

    def test_a_follower_waits_for_its_end(self):
        events = self.open()
        readers = [events.tail(0, until=2), thalweg.open_reader(self.data, "events", until=2)]
        events.append("a")
        for reader in readers:
            self.assertEqual(next(reader).value, b"a")
            self.assertRaises(TimeoutError, reader.next, 0)
        events.append("b", "c")
        self.assertEqual([*map(values, readers)], [[b"b"]] * 2)

    def test_the_guides_program_runs(self):
        self.assertEqual(self.python(guide("Look up records")), "b'paid' [1, 2]\n[0, 1] [2, 1, 0]\n")


class Atomic(Case):
    def partitions(self, **settings):
        log = self.open(settings={"shards": 2, **settings}).log
        return log, log.partition("events"), log.partition("other", create=True)

    def test_all_batches_are_stored_or_none(self):
        log, events, other = self.partitions()
        batches = {events: ["ab", NewRecord("c", "k")], other: "de"}
        self.assertEqual(log.append_atomic(batches), {events: 0, other: 0})
        with self.assertRaisesRegex(thalweg.ConflictError, '"other"') as caught:
            log.append_atomic(batches, expected_offsets={events: 2, log.partition("other"): 0})
        self.assertEqual((caught.exception.partition, caught.exception.actual_offset), ("other", 1))
        batches = {other: NewRecord("f"), events: b"g"}
        appending = log.append_atomic_async(batches, expected_offsets={other: 1})
        self.assertEqual(asyncio.run(appending), {other: 1, events: 2})
        foreign_log = self.enterContext(thalweg.open(self.folder / "foreign", small=True))
        foreign = foreign_log.partition("a", create=True)
        for kind, words, batches, expected in [
            (thalweg.InvalidError, "another log", {events: "x", foreign: "x"}, None),
            (thalweg.InvalidError, "'other' has an expected offset", {events: "x"}, {other: 2}),
            (thalweg.InvalidError, '"other".*empty', {events: "x", other: []}, None),
            (TypeError, "not str", {"events": "x"}, None),
            (TypeError, "int", {events: "x", other: [3]}, None),
        ]:
            self.assertRaisesRegex(kind, words, log.append_atomic, batches, expected_offsets=expected)
        self.assertEqual((values(events.read()), values(other.read())), ([b"ab", b"c", b"g"], [b"de", b"f"]))
        self.assertEqual(log.append_atomic({}), {})
        viewer = thalweg.open(self.data, read_only=True)
        self.assertRaisesRegex(thalweg.InvalidError, "read-only", viewer.append_atomic, {})

    def test_a_conflict_has_the_actual_offset(self):
        events = self.open()
        events.append("a", "b")
        with self.assertRaises(thalweg.ConflictError) as caught:
            events.append("c", expected_offset=0)
        self.assertEqual(events.append("c", expected_offset=caught.exception.actual_offset), 2)

    def test_a_cancelled_append_that_was_refused_fails_the_flushes_of_all_its_partitions(self):
        log, events, other = self.partitions(shards=1)
        other.configure({"compact": True})

        async def main():
            append = asyncio.create_task(log.append_atomic_async({events: "a", other: "no key"}))
            await asyncio.sleep(0)
            append.cancel()
            # The refusal may come before the cancellation.
            [result] = await asyncio.gather(append, return_exceptions=True)
            is_lost = isinstance(result, asyncio.CancelledError)
            mark = None
            for partition in (other, events) if is_lost else ():
                with self.assertRaises(thalweg.LostError):
                    await partition.flush_async()
                mark = (await partition.resume_async()).mark
            self.assertEqual((await events.flush_async(mark), await other.flush_async(mark)), (0, 0))

        asyncio.run(main())
