"""Records, as they are appended and as they are read."""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from ._buffers import NotABufferError, to_bytes

Data = bytes | bytearray | memoryview | str
Fields = tuple[bytes | None, bytes | None, list[tuple[bytes, bytes | None]], int | None]


class Record(NamedTuple):
    """A stored record."""

    offset: int
    timestamp_ms: int
    key: bytes | None
    value: bytes | None
    headers: list[tuple[bytes, bytes | None]]


class NewRecord(NamedTuple):
    """A record to append. Text is stored as UTF-8, and the default timestamp is the present."""

    value: Data | None
    key: Data | None = None
    headers: Mapping[str, Data | None] | Iterable[tuple[Data, Data | None]] = ()
    timestamp_ms: int | None = None


Appendable = Data | NewRecord | Record


def _bytes(data: Data) -> bytes:
    if isinstance(data, bytes):
        return data
    if isinstance(data, str):
        return data.encode()
    return to_bytes(data)


def _optional(data: Data | None) -> bytes | None:
    return None if data is None else _bytes(data)


def _header(pair: tuple[Data, Data | None]) -> tuple[bytes, bytes | None]:
    # Text of two characters would unpack as a name and a value.
    if isinstance(pair, str):
        raise TypeError("headers are a mapping, or a list of (name, value) pairs")
    name, value = pair
    return _bytes(name), _optional(value)


def to_fields(record: Appendable) -> Fields:
    if not isinstance(record, (NewRecord, Record)):
        try:
            return _bytes(record), None, [], None
        except NotABufferError:
            if isinstance(record, Mapping) or not isinstance(record, Iterable):
                raise
            kind = type(record).__name__
            raise TypeError(f"a {kind} is not a record: to append several, write append(*records)") from None
    pairs = record.headers.items() if isinstance(record.headers, Mapping) else record.headers
    return _optional(record.value), _optional(record.key), [*map(_header, pairs)], record.timestamp_ms
