"""A log with an object store, and its readers. tests/clients/device.py has outages, ownership and MinIO."""

import asyncio
import time
from datetime import datetime

import thalweg
from case import Case, values

VALUES = [bytes([n]) * 100_000 for n in range(40)]


class Tiering(Case):
    def open_tiered(self):
        """A partition whose first records are only in the store."""
        self.store, settings = self.folder / "a bucket?", {"segment.check_interval_ms": 10}
        log = thalweg.open(self.data, store=self.store, small=True, settings=settings)
        self.addCleanup(log.close)
        events = log.partition("events", create=True, settings={"tiered": True, "retention.bytes_max": 1})
        for second, value in enumerate(VALUES, 1_700_000_000):
            events.append(thalweg.NewRecord(value, timestamp_ms=second * 1000))
        asyncio.run(log.upload_async())
        while events.describe_store().local_start < 10:
            time.sleep(0.005)
        return events

    def test_every_reader_reaches_the_store(self):
        events = self.open_tiered()
        self.assertEqual(events.log.store_status()["partitions"], 1)
        status = events.log.store_status()
        self.assertLess(status["object_bytes"], status["unpacked_bytes"] / 10)
        events.trim(2)
        events.log.upload()
        start, end = (datetime.fromtimestamp(1_700_000_000 + n) for n in (3, 6))
        with thalweg.open(self.data, read_only=True) as view, thalweg.open_archive(self.store) as archive:
            for log in events.log, view, archive:
                partition = log.partition("events")
                self.assertEqual((log.partitions(), partition.describe()[:2]), (["events"], (2, 40)))
                self.assertEqual(partition.describe_store().uploaded_end, 40)
                self.assertTrue(values(partition.read()) == VALUES[2:])
                self.assertTrue(values(partition.read(reverse=True)) == VALUES[:1:-1])
                self.assertEqual([it.offset for it in partition.read(start, until=end)], [3, 4, 5])
                self.assertEqual((partition.get(1), partition.get(2).offset), (None, 2))
                self.assertRaises(thalweg.OutOfRangeError, lambda it=partition: next(it.read(1)))
        program = """if True:
            import thalweg
            print(next(thalweg.open_reader("data", "events")).offset)
            print(next(thalweg.open_named_reader("data", "events", "positions", "one")).offset)
            print(next(thalweg.open_prefix_reader("data", "")).records[0].offset)"""
        self.assertEqual(self.python(program), "2\n" * 3)

    def test_an_archive_follows_uploads_and_ends_with_its_close(self):
        events = self.open_tiered()
        with thalweg.open_archive(self.store) as archive:
            stored = archive.partition("events")
            reader = stored.tail(40)
            events.append("new")
            events.log.upload()
            self.assertEqual((stored.get(40).value, next(reader).value), (b"new", b"new"))
            for call in archive.upload, archive.metrics, stored.subscription("s").position:
                self.assertRaises(thalweg.InvalidError, call)
            self.assertRaises(thalweg.InvalidError, stored.append, "no")
        for call in reader.next, archive.partitions, stored.describe:
            self.assertRaises(thalweg.ClosedError, call)

    def test_a_store_that_has_moved_needs_its_new_place(self):
        (log := self.open_tiered().log).close()
        self.assertRaises(thalweg.ClosedError, log.partition, "new", create=True, settings={"tiered": True})
        moved = self.store.rename(self.folder / "moved")
        with thalweg.open(self.data, read_only=True) as log:
            self.assertEqual(log.partitions(), ["events"])
            self.assertRaisesRegex(thalweg.StorageError, "a bucket", log.partition("events").get, 0)
        for read_only in True, False:
            with thalweg.open(self.data, store=moved, small=True, read_only=read_only) as log:
                self.assertEqual(next(log.partition("events").read()).offset, 0)

    def test_retention_in_all_removes_records_from_the_store(self):
        events = self.open_tiered()
        events.append("last")
        events.log.upload()
        events.configure({"store_retention.bytes_max": 1})
        events.log.maintain_store()
        with thalweg.open_archive(self.store) as archive:
            self.assertEqual(values(archive.partition("events").read()), [b"last"])

    def test_a_partition_that_is_older_than_the_store_is_undecided(self):
        store = self.folder / "store"
        with thalweg.open(self.data, small=True) as log:
            log.partition("events", create=True).append("earlier")
        with thalweg.open(self.data, store=store, small=True) as log:
            events = log.partition("events")
            with self.assertRaisesRegex(thalweg.InvalidError, 'undecided whether to upload "events"'):
                log.upload()
            with self.assertRaisesRegex(thalweg.InvalidError, "must state `tiered`"):
                events.configure({"retention.age_max_ms": 1000})
            events.configure({"tiered": True})
        with thalweg.open_archive(store) as archive:
            self.assertEqual(values(archive.partition("events").read()), [b"earlier"])

    def test_bad_input_is_refused(self):
        log = self.open().log
        for message, call in [
            ("no object store", log.upload),
            ("no object store", log.store_status),
            ("create=True", lambda: log.partition("events", settings={"tiered": True})),
            ("no object store", lambda: log.partition("other", create=True, settings={"tiered": True})),
            ("no object store", lambda: log.partition("events").configure({"tiered": True})),
            ("no such setting", lambda: log.partition("other", create=True, settings={"tierd": True})),
            ("path of a directory", lambda: thalweg.open(self.folder / "new", store="s3:/bucket")),
        ]:
            self.assertRaisesRegex(thalweg.InvalidError, message, call)
        self.assertEqual((log.partitions(), [*self.folder.iterdir()]), (["events"], [self.data]))
        self.assertRaises(thalweg.NotFoundError, thalweg.open_archive, self.folder)

    def test_the_exit_uploads_and_a_forked_child_opens_its_own_readers(self):
        self.open_tiered().log.close()
        program = """if True:
            import os, sys, thalweg
            log, archive = thalweg.open("data", small=True), thalweg.open_archive("a bucket?")
            reader = thalweg.open_reader("data", "events")
            next(reader)
            if os.fork() == 0:
                for call in log.upload, log.store_status, archive.partitions, reader.next:
                    try:
                        call()
                    except thalweg.ClosedError:
                        print("closed")
                print(next(thalweg.open_reader("data", "events")).offset)
                print(thalweg.open_archive("a bucket?").partitions())
                sys.exit()
            print(os.wait()[1], log.partition("events").append("last"))"""
        self.assertEqual(self.python(program), "closed\n" * 4 + "0\n['events']\n0 40\n")
        self.assertEqual(values(thalweg.open_archive(self.store).partition("events").last(1)), [b"last"])

    def test_ctrl_c_ends_the_waits_for_a_store_that_does_not_answer(self):
        self.open_tiered().log.close()
        program = """if True:
            import os, signal, socket, threading, thalweg
            os.environ.update(AWS_ACCESS_KEY_ID="id", AWS_SECRET_ACCESS_KEY="secret")

            def interrupt(server):
                connections.append(server.accept())
                os.kill(os.getpid(), signal.SIGINT)

            def partition(url):
                return thalweg.open("data", store=url, read_only=True).partition("events")

            connections, calls = [], [thalweg.open_archive, lambda url: partition(url).get(0)]
            calls += [lambda url: partition(url).describe(), lambda url: next(partition(url).read(0))]
            for call in calls:
                connections.append(server := socket.create_server(("127.0.0.1", 0)))
                try:
                    threading.Thread(target=interrupt, args=[server]).start()
                    call(f"s3://bucket/log?endpoint=http://127.0.0.1:{server.getsockname()[1]}")
                except KeyboardInterrupt:
                    print("interrupted")"""
        self.assertEqual(self.python(program), "interrupted\n" * 4)
