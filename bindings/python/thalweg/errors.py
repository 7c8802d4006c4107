"""The exceptions. The native module finds each by the name of its status in the C API."""


class Error(Exception):
    """The base of the log's exceptions."""


class InvalidError(Error, ValueError):
    """An argument or a setting is wrong. Nothing was changed."""


class NotFoundError(Error, LookupError):
    """There is no such partition, or no process shares the log."""


class LockedError(Error):
    """The data directory is open elsewhere, or another reader has that name."""


class FullError(Error):
    """The disk or a queue is full. Nothing was stored, and a retry may succeed."""


class LostError(Error):
    """An append that was cancelled or interrupted was refused. Call `resume`, and append it again."""


class OutOfRangeError(Error, LookupError):
    """The offset was trimmed, or lies beyond the end."""


class ConflictError(Error):
    """The partition does not end at the expected offset, or a position is not its own. Nothing was stored."""


class ClosedError(Error):
    """The log is closed, has stopped, or was inherited through fork. An append may or may not be stored."""


class StorageError(Error):
    """A file cannot be read or written, or is corrupt."""


class UnavailableError(StorageError):
    """A read has failed for a reason that may pass, such as a lack of file descriptors.

    Retry it with a new reader.
    """


class InternalError(Error):
    """A bug in Thalweg."""
