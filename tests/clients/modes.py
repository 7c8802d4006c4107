"""Hybrid and diskless topics on MinIO or else in a directory, with real processes and real clients.

    target/clients/venv/bin/python3 tests/clients/modes.py --thalweg BINARY [--full] [--only TEXT]

The tests assert safety. The times that they print depend on the build and the machine, and are not checked.
This file runs them; they are in the modules `modes_*` that it imports.
"""

from functools import partial

import modes_cluster
import modes_faults
import modes_single
import modes_spreading
import modes_stateless
from bucket import minio
from operated import Operated
from runner import options, run_suites, workspace

SUITES = [*modes_cluster.SUITES, *modes_faults.SUITES, *modes_stateless.SUITES, *modes_single.SUITES,
          *modes_spreading.SUITES]

if __name__ == "__main__":
    asked = options(__doc__).parse_args()
    with workspace() as folder, minio(asked.stores, folder, "storage modes on S3") as bucket:
        run_suites(asked, folder, SUITES, partial(Operated.with_store, bucket), together=5)
