"""Hybrid and diskless topics on MinIO or else in a directory, with real processes and real clients.

The tests assert safety. The times that they print depend on the build and the machine, and are not checked.
"""

from functools import partial

from bucket import minio
from harness.operated import Operated
from harness.runner import options, run_suites, workspace
from modes import cluster, single, spreading, stateless, store_faults

SUITES = [*cluster.SUITES, *store_faults.SUITES, *stateless.SUITES, *single.SUITES,
          *spreading.SUITES]

if __name__ == "__main__":
    asked = options(__doc__).parse_args()
    with workspace() as folder, minio(asked.stores, folder, "storage modes on S3") as bucket:
        run_suites(asked, folder, SUITES, partial(Operated.with_store, bucket), together=5)
