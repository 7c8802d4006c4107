"""Named readers, and the guide's producer and consumer."""

import contextlib
import shutil
import subprocess
import sys

import thalweg
from case import CRATE, QUIET, Case, guide, values


class Positions(Case):
    def named(self, **options):
        positions = self.folder / "positions"
        return thalweg.open_named_reader(self.data, "events", positions, "счета/..", follow=False, **options)

    def test_a_name_has_one_reader_which_resumes_inside_a_batch(self):
        self.open().append("a", "b", "c")
        with self.named() as reader:
            reader.store(next(reader).offset + 1)
            reader.sync()
            self.assertRaisesRegex(thalweg.LockedError, "another reader", self.named)
            self.assertRaisesRegex(thalweg.InvalidError, "only reached 3", reader.store, 4)
            self.assertRaisesRegex(thalweg.InvalidError, "-1 is not an offset", reader.store, -1)
        reader.close()
        self.assertRaises(thalweg.ClosedError, reader.next)
        self.assertRaises(thalweg.ClosedError, reader.store, 2)
        with self.named(start="latest") as reader:
            self.assertEqual((reader.stored(), values(reader)), (1, [b"b", b"c"]))

    def test_a_restored_log_needs_a_reset(self):
        events = self.open()
        events.append("kept")
        events.log.backup(self.folder / "backup")
        events.append("lost")
        with self.named() as reader:
            reader.store(reader.next_batch().end_offset)
        events.log.close()
        shutil.rmtree(self.data)
        thalweg.restore(self.folder / "backup", self.data)
        self.open().append("new", "newer")
        self.assertRaisesRegex(thalweg.ConflictError, "restore.*reset the reader", self.named)
        self.named(start=1, reset=True).close()
        with self.named() as reader:
            self.assertEqual(values(reader), [b"new", b"newer"])


class Queue(Case):
    @contextlib.contextmanager
    def running(self, example):
        command = [sys.executable, "-c", QUIET + (CRATE / "examples" / example).read_text()]
        with subprocess.Popen(command, cwd=self.folder, stdout=subprocess.PIPE, text=True) as process:
            try:
                yield process
            finally:
                process.kill()

    def consume(self, lines, is_done):
        """Runs the consumer until `is_done`, and kills it. It may repeat the last of `lines`."""
        with self.running("consumer.py") as consumer:

            def take(line):
                if lines[-1:] != [line]:
                    self.assertEqual(int(line.split()[0]), len(lines))
                    lines.append(line)

            while not is_done():
                take(consumer.stdout.readline())
            consumer.kill()
            for line in consumer.stdout:
                if line.endswith("\n"):
                    take(line)

    def test_the_consumer_keeps_up_and_misses_nothing_when_either_is_killed(self):
        self.assertEqual(guide("Resume after a restart"), (CRATE / "examples/consumer.py").read_text())
        lines = []
        # The next writer frees the shared memory of a killed one.
        self.addCleanup(lambda: thalweg.open(self.folder / "queue", small=True).close())

        def end():
            with thalweg.open(self.folder / "queue", read_only=True) as log:
                return log.partition("jobs").describe().end_offset

        def has_caught_up():
            """The producers never pause, so only a consumer that is faster gets near their end."""
            nonlocal goal
            if len(lines) < goal:
                return False
            # The consumer stalls during `end`, so it must make up the whole lag before the next call.
            goal = end()
            return goal < len(lines) + 4000

        for _ in range(2):
            with self.running("producer.py") as producer:
                self.assertEqual(producer.stdout.readline(), "ready\n")
                goal = len(lines) + 5000
                self.consume(lines, has_caught_up)
        last = end()
        self.consume(lines, lambda: len(lines) == last)
        records = thalweg.open_reader(self.folder / "queue", "jobs", follow=False)
        self.assertEqual(lines, [f"{record.offset} {record.value}\n" for record in records])
