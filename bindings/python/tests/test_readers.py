"""Reading a log that another process writes."""

import os
import random
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import thalweg
from case import QUIET, Case, values

#: For each line of its input, it forks a writer, which prints its process id and every acknowledgement.
WRITERS = r"""if True:
    import os, sys, thalweg
    for run, line in enumerate(sys.stdin):
        if os.fork() == 0:
            log = thalweg.open("data", small=True, share_tail=line == "True\n")
            events = log.partition("events")
            os.write(1, b"%d\n" % os.getpid())
            for n in range(100):
                name = b"%d.%d" % (run, n)
                os.write(1, b"%d %s\n" % (events.append(thalweg.NewRecord(name * 3000, name)), name))
            sys.stdin.read()
            os._exit(1)
        assert os.wait()[1] == 9
        os.write(1, b"killed\n")"""


class Faults(Case):
    def test_the_url_of_a_store_is_not_taken_for_a_path(self):
        with self.assertRaisesRegex(Exception, "this is a store's URL"):
            thalweg.open_reader("s3://bucket/log", "events")

    def test_a_read_only_log_serves_the_shard_that_is_intact(self):
        with thalweg.open(self.data, small=True, settings={"shards": 2}) as log:
            for name in ["saved", "lost"]:
                log.partition(name, create=True).append(name)
        for path in self.data.glob("shard-1/MANIFEST-*"):
            path.unlink()
        with thalweg.open(self.data, read_only=True) as log:
            self.assertEqual(values(log.partition("saved").read()), [b"saved"])
            self.assertRaises(thalweg.StorageError, log.partition, "lost")
            self.assertRaises(thalweg.StorageError, log.partitions)

    def test_a_lack_of_descriptors_is_not_called_corruption(self):
        with thalweg.open(self.data, small=True) as log:
            for _ in range(200):
                log.partition("events", create=True).append(bytes(100_000))
        program = """if True:
            import resource, thalweg
            for read_only in [False, True]:
                with thalweg.open("data", small=True, read_only=read_only) as log:
                    reader = log.partition("events").read()
                    # With this limit, a file that the log closes meanwhile frees no usable descriptor.
                    resource.setrlimit(resource.RLIMIT_NOFILE, (3, 256))
                    try:
                        [*reader]
                    except thalweg.UnavailableError as error:
                        print("corrupt" in str(error))
                    resource.setrlimit(resource.RLIMIT_NOFILE, (256, 256))
                    print(len([*log.partition("events").read()]))"""
        self.assertEqual(self.python(program).split(), ["False", "200"] * 2)


class Kills(Case):
    def kill_writers(self, choices):
        """Returns the key of each acknowledged offset."""
        rng, lines = random.Random(1), []
        command, pipe = [sys.executable, "-c", QUIET + WRITERS], subprocess.PIPE
        with subprocess.Popen(command, cwd=self.folder, stdin=pipe, stdout=pipe, text=True) as writers:
            for _ in range(20):
                print(rng.choice(choices), file=writers.stdin, flush=True)
                pid = int(next(writers.stdout))
                lines += [next(writers.stdout) for _ in range(rng.randrange(30))]
                os.kill(pid, 9)
                lines += iter(writers.stdout.__next__, "killed\n")
        return [(int(offset), key.encode()) for offset, key in map(str.split, lines)]

    def check(self, *shares_tail):
        def follow():
            seen = []
            while (record := reader.next(120)).value != b"end":
                seen.append(record)
            return [*seen, record]

        self.open().log.close()
        reader = thalweg.open_reader(self.data, "events")
        with ThreadPoolExecutor() as pool:
            following = pool.submit(follow)
            acknowledged = self.kill_writers(shares_tail)
            events = self.open()
            events.append("end")
            seen = following.result()
        self.assertEqual([record.offset for record in seen], [*range(len(seen))])
        self.assertEqual([(offset, seen[offset].key) for offset, _ in acknowledged], acknowledged)
        self.assertTrue(seen == [*events.read()], "the reader returned a record that recovery dropped")

    def test_a_tail_gets_each_record_once_from_the_files(self):
        self.check(False)

    def test_a_tail_gets_each_record_once_from_a_shared_tail(self):
        self.check(True)

    def test_a_tail_gets_each_record_once_if_only_some_writers_share(self):
        self.check(False, True)


class Readers(Case):
    def test_a_writer_restarts_beside_a_read_only_log_without_its_settings(self):
        writer = """if True:
            import os, thalweg
            events = thalweg.open("data", small=True).partition("events", create=True)
            events.append("started")
            os._exit(0)"""
        self.python(writer)
        with thalweg.open(self.data, read_only=True) as log:
            events = log.partition("events")
            before, tail = events.read(), events.tail()
            self.python(writer)
            self.assertEqual((values(before), next(tail).offset), ([b"started"], 1))
            self.open().log.partition("new", create=True).append("a")
            self.assertEqual((log.partitions(), events.describe().end_offset), (["events", "new"], 2))
            self.assertEqual((values(log.partition("new").read()), log.metrics()["records"]), ([b"a"], 0))
            self.assertRaises(thalweg.NotFoundError, log.partition, "other")
            for call in lambda: events.trim(1), lambda: log.delete("new"), lambda: events.configure({}):
                self.assertRaisesRegex(thalweg.InvalidError, "read-only", call)
        for call in tail.next, events.read, events.describe, log.partitions:
            self.assertRaises(thalweg.ClosedError, call)

    def test_a_read_only_log_has_the_sizes_of_each_shard(self):
        def sizes(log):
            names = "shard", "partitions", "segments", "segment_bytes", "wal_files", "unsealed_bytes"
            return [{name: metrics[name] for name in names} for metrics in map(log.metrics, range(2))]

        with thalweg.open(self.data, small=True, settings={"shards": 2}) as writer:
            events = writer.partition("events", create=True)
            while not any(shard["segments"] for shard in sizes(writer)):
                events.append(bytes(100_000))
            events.append(b"unsealed")
        log = thalweg.open(self.data, read_only=True)
        self.assertEqual([shard["shard"] for shard in sizes(log)], [0, 1])
        [used] = [shard for shard in sizes(log) if shard["partitions"]]
        self.assertEqual(used["partitions"], 1)
        self.assertGreater(used["segment_bytes"], 100_000 * used["segments"])
        self.assertTrue(used["segments"] and used["wal_files"] and used["unsealed_bytes"], used)
        self.assertRaisesRegex(thalweg.InvalidError, "no shard 2", log.metrics, 2)
        self.open().log.partition("other", create=True)
        self.assertEqual(sum(shard["partitions"] for shard in sizes(log)), 2)

    def test_a_read_only_handle_does_not_move_to_a_new_partition_of_its_name(self):
        writer, log = self.open().log, thalweg.open(self.data, read_only=True)
        old = log.partition("events")
        writer.delete("events")
        writer.partition("events", create=True).append("new")
        self.assertRaises(thalweg.NotFoundError, old.read)
        self.assertEqual(values(log.partition("events").read()), [b"new"])
        self.assertRaises(thalweg.NotFoundError, old.describe)

    def test_a_read_only_log_shows_subscriptions_and_keeps_no_lock_for_them(self):
        events = self.open()
        events.append("a", "b")
        events.subscription("billing").checkpoint(1)
        events.log.close()
        billing = thalweg.open(self.data, read_only=True).partition("events").subscription("billing")
        self.assertEqual((billing.lag(), values(billing.read())), (1, [b"b"]))
        self.assertEqual(self.open().append("c"), 2)

    def test_a_reader_that_lags_behind_the_ring_gets_the_last_records(self):
        events = self.open(share_tail=True)
        attached, opened = thalweg.attach(self.data, "events"), thalweg.open_reader(self.data, "events")
        events.append("started")
        self.assertEqual(next(attached), next(opened))
        offsets = [events.append(bytes(100_000)) for _ in range(40)]
        events.log.close()
        for reader in attached, opened:
            self.assertEqual([next(reader).offset for _ in offsets], offsets)
        self.assertRaises(thalweg.ClosedError, attached.next)
        self.assertRaises(TimeoutError, opened.next, 0.01)
