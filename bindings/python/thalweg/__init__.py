"""A durable log: `open` a data directory, or read one from any process with `open_reader`."""

from ._log import BackupProgress, Log, Partition, PartitionInfo, Subscription, open, restore
from ._native import __version__
from ._reader import Batch, NamedReader, Reader, attach, open_named_reader, open_reader
from ._records import NewRecord, Record
from .errors import (
    ClosedError,
    ConflictError,
    Error,
    FullError,
    InternalError,
    InvalidError,
    LockedError,
    LostError,
    NotFoundError,
    OutOfRangeError,
    StorageError,
    UnavailableError,
)

__all__ = [
    "BackupProgress",
    "Batch",
    "ClosedError",
    "ConflictError",
    "Error",
    "FullError",
    "InternalError",
    "InvalidError",
    "LockedError",
    "Log",
    "LostError",
    "NamedReader",
    "NewRecord",
    "NotFoundError",
    "OutOfRangeError",
    "Partition",
    "PartitionInfo",
    "Reader",
    "Record",
    "StorageError",
    "Subscription",
    "UnavailableError",
    "__version__",
    "attach",
    "open",
    "open_named_reader",
    "open_reader",
    "restore",
]
