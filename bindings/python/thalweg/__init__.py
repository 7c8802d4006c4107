"""A durable log: `open` a data directory, or `attach` to one that another process writes."""

from ._log import Log, Partition, PartitionInfo, Subscription, open
from ._native import __version__
from ._reader import Reader, attach
from ._records import NewRecord, Record
from .errors import (
    ClosedError,
    ConflictError,
    Error,
    FullError,
    InternalError,
    InvalidError,
    LockedError,
    NotFoundError,
    OutOfRangeError,
    StorageError,
)

__all__ = [
    "ClosedError",
    "ConflictError",
    "Error",
    "FullError",
    "InternalError",
    "InvalidError",
    "LockedError",
    "Log",
    "NewRecord",
    "NotFoundError",
    "OutOfRangeError",
    "Partition",
    "PartitionInfo",
    "Reader",
    "Record",
    "StorageError",
    "Subscription",
    "__version__",
    "attach",
    "open",
]
