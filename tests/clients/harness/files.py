"""Reads a log's files and objects for tests that search them."""

import importlib
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "golden"))


def unpacked(path):
    """A file's bytes, followed by the contents of its compressed units."""
    return importlib.import_module("units").unpacked(path.read_bytes())
