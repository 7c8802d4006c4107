"""What the tests share."""

import importlib
import logging
import os
import re
import signal
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

import thalweg

CRATE = Path(__file__).resolve().parents[1]
EXAMPLES = Path(os.environ["THALWEG_EXAMPLES"])
#: Which warnings the engine gives depends on the kernel and the file system.
QUIET = "import logging; logging.getLogger('thalweg').addHandler(logging.NullHandler())\n"
logging.getLogger("thalweg").addHandler(logging.NullHandler())


def guide(heading):
    """The program under a heading of the guide."""
    text = (CRATE / "../../docs/embed/python.md").read_text()
    return re.search(f"# {heading}\n.*?```python\n(.*?)```", text, re.S)[1]


def unpacked(path):
    """A file's bytes, followed by the contents of its compressed units."""
    sys.path.append(str(CRATE / "../../tests/golden"))
    return importlib.import_module("units").unpacked(path.read_bytes())


def values(reader):
    return [record.value for record in reader]


class Case(unittest.TestCase):
    def setUp(self):
        # Only for a test that hangs.
        signal.alarm(600)
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder, self.data = Path(folder.name), Path(folder.name, "data")

    def open(self, **options):
        log = thalweg.open(self.data, small=True, **options)
        self.addCleanup(log.close)
        return log.partition("events", create=True)

    def python(self, program, code=0):
        command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", QUIET + program]
        ran = subprocess.run(command, cwd=self.folder, capture_output=True, text=True, check=False)
        self.assertEqual((ran.returncode, ran.stderr), (code, ""))
        return ran.stdout
