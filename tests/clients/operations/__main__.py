"""An operator's procedures on a cluster, with real processes and real clients.

The tests of a suite share a cluster, which is healthy when each starts. Several suites run at a time.
"""

from harness.operated import Operated
from harness.runner import Suite, options, run_suites, workspace
from operations import administration, commands, orchestrator, peers, racks, recovery

SUITES = [*administration.SUITES, *recovery.SUITES, *commands.SUITES, *orchestrator.SUITES, *peers.SUITES,
          *racks.SUITES, Suite([administration.cluster_dev_serves_and_ends_with_its_children])]

if __name__ == "__main__":
    asked = options(__doc__).parse_args()
    with workspace() as folder:
        run_suites(asked, folder, SUITES, Operated, together=5)
