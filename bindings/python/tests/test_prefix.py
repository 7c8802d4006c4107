"""One reader for many partitions."""

import ast
import asyncio
import subprocess
import sys
import threading

import thalweg
from case import QUIET, Case

#: It dies in the middle of its work. Each record holds the number of its partition's creation.
WRITER = """
import os, random, sys, thalweg
dice, log = random.Random(sys.argv[1]), thalweg.open("data", small=True)
for step in range(60):
    name = f"a/{dice.randrange(4)}"
    partition = log.partition(name, create=True)
    last = partition.last(1)
    if dice.random() < 0.15:
        log.delete(name)
    else:
        partition.append(last[0].value if last else f"{sys.argv[1]}.{step}")
log.partition("a/end", create=True).append("end")
os.kill(os.getpid(), 9)
"""

#: It dies after a few events, of which it has stored some.
READER = """
import os, random, sys, thalweg
dice = random.Random(sys.argv[1])
for event in (reader := thalweg.open_prefix_reader("data", "a/", "positions", "all")):
    first = event.records[0] if event.records else None
    os.write(1, f"{(event.partition, first and (first.offset, first.value, len(event.records)))}\\n".encode())
    if dice.random() < 0.5:
        reader.store()
    if dice.random() < 0.05 or event.partition == "a/end":
        os.kill(os.getpid(), 9)
"""


def lines(events):
    return [(event.partition, [record.value for record in event.records]) for event in events]


class Prefix(Case):
    def named(self, **options):
        return thalweg.open_prefix_reader(self.data, "a/", self.folder / "positions", "all", **options)

    def test_a_reader_resumes_and_reports_a_deletion(self):
        log = self.open().log
        log.partition("a/1", create=True).append("x", thalweg.NewRecord("y", "key", {"h": "v"}, 5))
        with self.named(follow=False) as reader:
            self.assertRaises(thalweg.LockedError, self.named)
            (event,) = reader
            self.assertEqual((event.partition, event.deleted), ("a/1", False))
            self.assertEqual(event.records[1], thalweg.Record(1, 5, b"key", b"y", [(b"h", b"v")]))
            reader.store()
            reader.sync()
        self.assertRaises(thalweg.ClosedError, reader.next)
        with self.named() as reader:
            self.assertRaises(TimeoutError, reader.next, 0.01)
            log.delete("a/1")
            log.partition("a/1", create=True).append("z")
            self.assertTrue(next(reader).deleted)
            self.assertEqual(lines([next(reader)]), [("a/1", [b"z"])])
        with self.assertRaisesRegex(thalweg.InvalidError, "needs both"):
            thalweg.open_prefix_reader(self.data, "", name="x")
        with thalweg.open_prefix_reader(self.data, "a/") as reader:
            self.assertRaisesRegex(thalweg.InvalidError, "no name", reader.store)

    def test_an_error_names_its_partition_and_a_seek_moves_only_that(self):
        log = self.open().log
        self.named().close()
        trimmed = log.partition("a/1", create=True)
        trimmed.append("x", "y")
        trimmed.trim(1)
        with self.named(follow=False) as reader:
            with self.assertRaises(thalweg.OutOfRangeError) as raised:
                reader.next()
            reader.seek(raised.exception.partition)
            self.assertEqual(lines(reader), [("a/1", [b"y"])])

    def test_a_store_covers_no_event_that_a_cancelled_wait_has_left(self):
        log = self.open().log

        async def follow(reader):
            waiting = asyncio.ensure_future(reader.__anext__())
            await asyncio.sleep(0)
            log.partition("a/1", create=True).append("x")
            self.assertEqual(lines([await waiting]), [("a/1", [b"x"])])
            log.partition("a/2", create=True).append("y")
            # As a wait that is cancelled just after its wake-up.
            while not reader._reading.poll(thalweg._native.Notifier(), 0):
                await asyncio.sleep(0.001)
            reader.store()
            await reader.close_async()

        asyncio.run(follow(self.named()))
        with self.named(follow=False) as reader:
            self.assertEqual(lines(reader), [("a/2", [b"y"])])

    def test_a_close_ends_a_wait(self):
        self.open()
        reader = self.named()
        closing = threading.Thread(target=reader.close)
        closing.start()
        self.assertRaises(thalweg.ClosedError, reader.next)
        closing.join()

    def test_a_projection_is_complete_when_the_reader_and_the_writer_are_killed(self):
        def start(program, seed):
            command = [sys.executable, "-c", QUIET + program, str(seed)]
            return subprocess.Popen(command, cwd=self.folder, stdout=subprocess.PIPE, text=True)

        def apply(name, batch):
            if batch is None:
                return projection.pop(name, None)
            offset, creation, count = batch
            known, end = projection.get(name, (creation, 0))
            self.assertTrue(known == creation and offset <= end, (name, batch, known, end))
            projection[name] = creation, max(end, offset + count)

        thalweg.open(self.data, small=True).close()
        projection = {}
        for seed in range(2):
            with start(WRITER, seed) as writer, start(READER, seed) as reader:
                for line in reader.stdout:
                    apply(*ast.literal_eval(line))
            self.assertEqual((writer.returncode, reader.returncode), (-9, -9))
        with self.named(follow=False) as reader:
            for name, records in reader:
                apply(name, (records[0].offset, records[0].value, len(records)) if records else None)
        with thalweg.open(self.data, small=True) as log:
            lasts = {name: log.partition(name).last(1) for name in log.partitions()}
        ends = {name: (last[0].value, last[0].offset + 1) for name, last in lasts.items() if last}
        self.assertEqual(projection, ends)
