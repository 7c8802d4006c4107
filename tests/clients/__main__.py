"""Runs a suite of this folder, which is the root of all their imports.

    target/clients/venv/bin/python3 tests/clients SUITE --thalweg BINARY [--full] [--only TEXT]

SUITE is a folder that has a __main__.py, such as `modes`, or a script without its suffix, such as
`failover/hosts`. docs/internals/testing.md lists them, and each has its own --help.
"""

import runpy
import sys

if len(sys.argv) < 2 or sys.argv[1].startswith("-"):
    sys.exit(__doc__)
del sys.argv[0]
runpy.run_module(sys.argv[0].replace("/", "."), run_name="__main__")
