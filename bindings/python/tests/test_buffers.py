"""Arrays and other buffers as values, keys and headers."""

import array
import ctypes
from ctypes import c_char, c_char_p, c_int

import numpy
from case import Case
from thalweg import NewRecord


def structure(*kinds, base=ctypes.Structure, **more):
    # The names are the codes of objects and pointers in a buffer's format.
    return type("Row", (base,), {"_fields_": list(zip("OPz", kinds, strict=False)), **more})


def places(data):
    yield data
    yield NewRecord(data)
    yield NewRecord("v", key=data)
    yield NewRecord("v", headers={"h": data})
    yield NewRecord("v", headers=[(data, "v")])


class Buffers(Case):
    def test_memory_that_is_not_the_data_is_refused(self):
        events = self.open()
        objects = numpy.array(["paid", "sent"], dtype=object)
        mixed = numpy.zeros(2, [("a", "i4"), ("nested", [("o", "O")]), ("b", "i4")])
        refused = {
            "addresses": [
                *(objects, objects[::-1], memoryview(objects), memoryview(objects).cast("B")),
                *(mixed, mixed[0], mixed[["a", "b"]], objects.astype(numpy.dtypes.StringDType())),
                *(c_char_p(b"a"), ctypes.c_wchar_p("a"), ctypes.c_void_p(1), ctypes.py_object("a")),
                *(ctypes.pointer(c_int()), ctypes.CFUNCTYPE(None)(), (c_char_p * 2)()),
                structure(c_int, ctypes.POINTER(c_int))(),
                structure(c_int, c_char_p, _pack_=1, _layout_="ms")(),
                structure(c_int, c_char_p, base=ctypes.Union)(),
                (structure(c_int, base=structure(c_char_p)) * 2)(),
            ],
            "not UTF-8": [numpy.array(["paid"]), numpy.array("paid"), ctypes.create_unicode_buffer("a")],
            "a single": [
                *(numpy.int64(3), numpy.uint8(3), numpy.float64(3), numpy.complex64(3), numpy.True_),
                *(numpy.array(3), numpy.datetime64("2020"), numpy.timedelta64(1, "s"), c_int(3)),
            ],
            "mask": [numpy.ma.array([1, 2], mask=[False, True])],
        }
        for words, kinds in refused.items():
            for number, data in enumerate(kinds):
                for record in places(data):
                    with self.subTest(words=words, number=number):
                        self.assertRaisesRegex(TypeError, words, events.append, "before", record)
        self.assertRaisesRegex(TypeError, "pairs", events.append, NewRecord("v", headers=("id", "42")))
        self.assertEqual(events.describe().end_offset, 0)

    def test_plain_data_is_stored_in_row_major_order(self):
        events = self.open()
        matrix = numpy.arange(6, dtype="i2").reshape(2, 3)
        rows = numpy.ones(2, [("O", "i4"), ("P", "c16"), ("symbol", "S4"), ("mask", "u1")])
        arrays = [matrix, matrix.T, matrix[:, ::2], matrix[:0], matrix * 1j, numpy.ma.array(matrix)]
        arrays += [rows, rows[0], rows.view(numpy.recarray), numpy.array([b"ab"]), array.array("d", [1])]
        plain = [structure(c_int, c_char * 3)(1, b"ab"), structure(c_char, c_int, _pack_=1, _layout_="ms")()]
        plain += [ctypes.create_string_buffer(b"ab"), c_char(b"a")]
        kept = [(it, it.tobytes()) for it in arrays] + [(it, bytes(it)) for it in plain]
        for data, want in [*kept, (numpy.str_("é"), "é".encode()), (numpy.bytes_(b"a"), b"a")]:
            record = next(events.read(events.append(NewRecord(data, data, [(data, data)]))))
            self.assertEqual((record.value, record.key, record.headers), (want, want, [(want, want)]))
