"""Unpacks the compressed units of docs/internals/format.md."""

import ctypes
import re
import struct

from fields import Fields, check, crc32c


def lz4_block(data: bytes) -> bytes:
    fields, out = Fields(data), bytearray()

    def length(nibble: int) -> int:
        total, more = nibble, nibble == 15
        while more:
            byte = fields.number("B")
            total, more = total + byte, byte == 255
        return total

    while True:
        token = fields.number("B")
        out += fields.take(length(token >> 4))
        if fields.at == len(data):
            return bytes(out)
        back = fields.number("H")
        check(0 < back <= len(out), "LZ4 match")
        for _ in range(length(token & 15) + 4):
            out.append(out[-back])


def lz4(data: bytes) -> bytes:
    fields, blocks, counts = Fields(data), [], []
    while fields.at < len(data):
        stored, size, records = fields.numbers("III")
        blocks.append(lz4_block(fields.take(stored)))
        check(len(blocks[-1]) == size, "length of an LZ4 block")
        counts.append(records)
    if counts != [0]:
        length, *_, span, count = Fields(blocks[0][4:]).numbers("IIIQII")
        check(length == sum(map(len, blocks)) and span == count == sum(counts), "records of LZ4 blocks")
        for block, records in zip([blocks[0][64:], *blocks[1:]], counts, strict=True):
            inside = Fields(block)
            for _ in range(records):
                inside.take(inside.uvarint())
            inside.end()
    return b"".join(blocks)


def zstd(data: bytes, size: int) -> bytes:
    decompress, out = ctypes.CDLL("libzstd.so.1").ZSTD_decompress, ctypes.create_string_buffer(size)
    decompress.restype = ctypes.c_size_t
    check(decompress(out, ctypes.c_size_t(size), data, ctypes.c_size_t(len(data))) == size, "zstd frame")
    return out.raw


def unpack(codec: int, body: bytes, size: int, offset: int) -> list[bytes]:
    """The batches in a unit's body, with their original headers. `offset` is the unit's first."""
    data = lz4(body[4:]) if codec == 1 else zstd(body[4:], size)
    check(len(data) == size, "unpacked length")
    fields, batches, base_ms = Fields(data), [], 0
    while fields.at < size:
        _, length, partition, epoch, skipped, span, count, later_ms, newest_ms = fields.numbers("IIIIQIIqq")
        check(length >= 64, "length of a batch in a unit")
        offset, base_ms = offset + skipped, (base_ms + later_ms) % 2**64
        max_ms = (base_ms + newest_ms) % 2**64
        covered = struct.pack("<IIIQIIQQ", length, partition, epoch, offset, span, count, base_ms, max_ms)
        covered += fields.take(length - 48)
        batches.append(struct.pack("<I", crc32c(covered)) + covered)
        offset += span
    check(body[:4] == struct.pack("<I", crc32c(b"".join(it[:4] for it in batches))), "unit digest")
    return batches


def unpacked(data: bytes) -> bytes:
    """A file or object, followed by the contents of every intact unit in it, for tests that search files."""
    found = [data]
    for at in (kind.start() - 48 for kind in re.finditer(b"\x03[\x01\x02]", data)):
        if at < 0 or at % 8 or at + 68 > len(data):
            continue
        crc, length, codec, size = struct.unpack_from("<II41xBI", data, at)
        is_plausible = 68 < length < size <= 64 << 20 and at + length <= len(data)
        if is_plausible and crc == crc32c(data[at + 4 : at + length]):
            body = data[at + 68 : at + length]
            found.append(lz4(body) if codec == 1 else zstd(body, size))
    return b"".join(found)
