"""The exceptions. The native module finds each by the name of its status in the C API."""


class Error(Exception):
    """The base of the log's exceptions. `partition` names the partition that has failed, if it is known."""

    partition: str | None = None


class InvalidError(Error, ValueError):
    """An argument or a setting is wrong. Nothing was changed."""


class NotFoundError(Error, LookupError):
    """There is no such partition, or no process shares the log."""


class LockedError(Error):
    """The directory is open elsewhere, another reader has that name, or the partition has an appender.

    If several processes write, open the log with `shared=True` in all of them. A guest also gets this error
    for what only the owner can do.
    """


class FullError(Error):
    """The disk, a queue or an appender's buffer is full. Nothing was stored, and a retry may succeed."""


class LostError(Error):
    """An append that was cancelled or interrupted was refused.

    Call `resume`, append it again, and pass the result's `mark` to later flushes.
    """


class StoppedError(Error):
    """The log has refused an appender's record, as on a full disk, and stores none after it.

    `Appender.close` raises it too, and frees the partition. Open a new appender, and append the records from
    the offset `missing_from` again.
    """

    missing_from: int


class OutOfRangeError(Error, LookupError):
    """The offset was trimmed, or lies beyond the end."""


class ConflictError(Error):
    """The partition does not end at the expected offset, or a position is not its own. Nothing was stored.

    After an append, `actual_offset` is the end of the partition with the name `partition`.
    """

    actual_offset: int | None = None


class ClosedError(Error):
    """The log is closed, has stopped, or was inherited through fork. An append may or may not be stored."""


class OwnerLostError(Error):
    """The owner of a shared log was killed, has stopped or does not respond.

    The call may or may not have taken effect. The log stays open, and later calls go to the next owner.
    """


class StorageError(Error):
    """A file cannot be read or written, or is corrupt."""


class UnavailableError(StorageError):
    """A read or the object store has failed for a reason that may pass, such as an outage or a revoked key.

    Retry a read with a new reader.
    """


class NotOwnerError(StorageError):
    """The directory does not own its store: it is a copy or a restored backup, or the store was taken over.

    Call `Log.take_over_store` or `Log.give_up_store`.
    """


class InternalError(Error):
    """A bug in Thalweg."""
