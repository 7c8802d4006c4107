"""The contract of all readers, in short. remote/tests/readers/ has the whole."""

import ctypes
import os
from datetime import UTC, datetime

import thalweg
from case import Case, values


def offsets(reader):
    return [record.offset for record in reader]


def moment(seconds):
    return datetime.fromtimestamp(seconds, UTC)


class Contract(Case):
    def each_kind(self, compact=False):
        """A new partition for each kind of reader, and a function that opens one at its earliest record."""
        log = thalweg.open(self.data, small=True)
        self.addCleanup(log.close)
        positions = self.folder / "positions"

        def own(it, follow, **until):
            return it.tail("earliest", **until) if follow else it.read(**until)

        def subscription(it, follow, **until):
            return (it.subscription("s").tail if follow else it.subscription("s").read)(**until)

        def shared(it, **options):
            return thalweg.open_reader(self.data, it.name, **options)

        def named(it, **options):
            return thalweg.open_named_reader(self.data, it.name, positions, it.name, **options)

        for kind in own, subscription, shared, named:
            partition = log.partition(kind.__name__, create=True, settings={"compact": compact})
            yield partition, lambda it=partition, kind=kind, **options: kind(it, **options)

    def test_it_seeks_tries_and_times_out(self):
        for partition, open_reader in self.each_kind():
            partition.append("a", "b", "c")
            with open_reader(follow=True) as reader:
                self.assertEqual(offsets(iter(reader.try_next, None)), [0, 1, 2])
                self.assertRaises(TimeoutError, reader.next, 0.001)
                reader.seek(1)
                self.assertEqual(reader.next().value, b"b")
                reader.seek("latest")
                self.assertIsNone(reader.try_next())
                partition.append("d")
                self.assertEqual(reader.next(60).value, b"d")

    def test_it_ends_beside_a_busy_writer(self):
        for partition, open_reader in self.each_kind():
            for _ in range(30):
                partition.append("old")
            with open_reader(follow=False) as reader:
                self.assertEqual([partition.append("new") > record.offset for record in reader], [True] * 30)

    def test_it_returns_a_range_of_times_unless_it_stores_its_position(self):
        for partition, open_reader in self.each_kind():
            partition.append(*(thalweg.NewRecord("x", timestamp_ms=it * 1000) for it in [1, 99, 2, 3, 2]))
            if partition.name in ("subscription", "named"):
                self.assertRaises(thalweg.InvalidError, open_reader, follow=False, until=moment(3))
            else:
                self.assertEqual(offsets(open_reader(follow=True, until=moment(3))), [0, 2, 4])
            with open_reader(follow=True, until=2) as reader:
                self.assertEqual(offsets(reader), [0, 1])

    def test_it_fails_after_a_missed_tombstone_until_it_seeks(self):
        for partition, open_reader in self.each_kind(compact=True):
            partition.append(thalweg.NewRecord("Main Street", key="alice"))
            with open_reader(follow=True) as reader:
                self.assertEqual(reader.next().key, b"alice")
                partition.append(thalweg.NewRecord(None, key="alice"))
                partition.append(thalweg.NewRecord("High Street", key="bob"))
                partition.log.erase(compact=True)
                with self.assertRaisesRegex(thalweg.OutOfRangeError, "dropped tombstones"):
                    reader.next(60)
                reader.seek(1)
                self.assertIn(reader.next().offset, (1, 2))

    def test_a_subscription_that_has_missed_a_tombstone_does_not_open(self):
        with thalweg.open(self.data, small=True) as log:
            users = log.partition("users", create=True, settings={"compact": True})
            users.subscription("cache").checkpoint(users.append(thalweg.NewRecord("1", key="alice")) + 1)
            users.append(thalweg.NewRecord(None, key="alice"), thalweg.NewRecord("2", key="bob"))
            log.erase(compact=True)
            self.assertRaises(thalweg.OutOfRangeError, users.subscription("cache").read)
        with thalweg.open(self.data, read_only=True) as log:
            self.assertRaises(thalweg.OutOfRangeError, log.partition("users").subscription("cache").read)
            self.assertEqual(values(log.partition("users").subscription("new").read()), [b"2"])

    def test_a_named_reader_goes_on_after_a_restore_that_lost_only_later_records(self):
        def open_reader():
            return thalweg.open_named_reader(self.data, "jobs", self.folder / "names", "worker", follow=False)

        with thalweg.open(self.data, small=True) as log:
            jobs = log.partition("jobs", create=True)
            jobs.append("a")
            jobs.append("b")
            log.backup(self.folder / "backup")
            jobs.append("lost")
            with open_reader() as reader:
                reader.store(offsets(reader)[0] + 1)
        os.rename(self.data, self.folder / "old")
        thalweg.restore(self.folder / "backup", self.data)
        thalweg.open(self.data, small=True).close()
        with open_reader() as reader:
            self.assertEqual(values(reader), [b"b"])

    def test_a_second_arrow_scan_is_complete_or_fails(self):
        for partition, open_reader in self.each_kind():
            partition.append("a", "b", "c")
            with open_reader(follow=False, until=2) as reader:
                self.assertEqual(scan(reader), 2)
                self.assertEqual(scan(reader), None if partition.name in ("subscription", "named") else 2)
            with open_reader(follow=False) as reader:
                reader.next()
                self.assertEqual([scan(reader), scan(reader)], [2, None])


def scan(source):
    """The number of rows in an Arrow stream, or None if it fails. It needs no Arrow library."""
    capsule, pointer_of = source.__arrow_c_stream__(), ctypes.pythonapi.PyCapsule_GetPointer
    pointer_of.restype, pointer_of.argtypes = ctypes.c_void_p, [ctypes.py_object, ctypes.c_char_p]
    stream = pointer_of(capsule, b"arrow_array_stream")
    call = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_void_p)
    get_next, rows = call((ctypes.c_void_p * 2).from_address(stream)[1]), 0
    while True:
        # An ArrowArray has ten words. The first is its length, and the ninth releases it.
        array = (ctypes.c_uint64 * 10)()
        if get_next(stream, array):
            return None
        if not array[8]:
            return rows
        rows += array[0]
        ctypes.CFUNCTYPE(None, ctypes.c_void_p)(array[8])(array)
