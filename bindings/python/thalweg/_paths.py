"""Paths as the native module takes them."""

import os


def to_path(path: str | os.PathLike[str]) -> str:
    """Expands a leading `~`, as the commands do.

    A path that exists as it is written stays: an earlier release may have created a log there, and opening
    another one would look like data loss.
    """
    text = os.fspath(path)
    expanded = os.path.expanduser(text)
    return text if expanded == text or os.path.lexists(text) else expanded
