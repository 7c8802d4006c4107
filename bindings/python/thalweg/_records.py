"""Records, as they are appended and as they are read."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple, Protocol, cast

from ._buffers import NotABufferError, to_bytes


class _Buffer(Protocol):
    def __buffer__(self, flags: int, /) -> memoryview: ...


class _Array(Protocol):
    """NumPy declares `__buffer__` only from Python 3.12 on."""

    @property
    def __array_interface__(self) -> Any: ...


Data = bytes | bytearray | memoryview | str | _Buffer | _Array
Headers = Mapping[str, Data | None] | Mapping[bytes, Data | None] | Iterable[tuple[Data, Data | None]]
Fields = tuple[bytes | None, bytes | None, list[tuple[bytes, bytes | None]], int | None]


class Record(NamedTuple):
    """A stored record."""

    offset: int
    timestamp_ms: int
    key: bytes | None
    value: bytes | None
    headers: list[tuple[bytes, bytes | None]]


#: As `Record._make`, without a Python frame.
to_record: Callable[[Any], Record] = partial(tuple.__new__, Record)


class NewRecord(NamedTuple):
    """A record to append. Text is stored as UTF-8, and the default timestamp is the present."""

    value: Data | None
    key: Data | None = None
    headers: Headers = ()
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


def to_batch(records: Appendable | Sequence[Appendable]) -> list[Fields]:
    """A list or tuple holds several records. Text, bytes and arrays are sequences too, but each is one."""
    if isinstance(records, (list, tuple)) and not isinstance(records, (NewRecord, Record)):
        return [*map(to_fields, records)]
    return [to_fields(cast(Appendable, records))]


def from_arguments(
    value: Appendable | None, key: Data | None, headers: Headers | None, timestamp_ms: int | None
) -> Fields:
    """The record of an appender's `append`."""
    if key is None and headers is None and timestamp_ms is None:
        if value is None:
            raise TypeError("a record holds bytes or str, not None: for a tombstone, give its key")
        return to_fields(value)
    if isinstance(value, (NewRecord, Record)):
        raise TypeError(f"a {type(value).__name__} has its own key, headers and timestamp: append it alone")
    return to_fields(NewRecord(value, key, () if headers is None else headers, timestamp_ms))
