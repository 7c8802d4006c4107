"""Upgrades a cluster of the previous release under load, one node at a time.

That release is built from the git history, unless --previous names its binary.
"""

import contextlib
import os
import signal
import subprocess
from functools import partial
from pathlib import Path

import wire
from bucket import minio
from harness.runner import TARGET, Suite, options, run_suites, workspace
from kills import compare
from load import PARTITIONS, Group, Producers, read_all
from rig import until
from transactions.bank import Bank
from transactions.deployment import Deployment, Writer

#: The commit of the previous release.
PREVIOUS = "a09432d2"


def build_release(release):
    folder = TARGET / "releases" / release
    folder.mkdir(parents=True, exist_ok=True)
    archive = subprocess.check_output(["git", "archive", release], cwd=Path(__file__).resolve().parents[3])
    subprocess.run(["tar", "-x"], input=archive, cwd=folder, check=True)
    subprocess.run(["cargo", "build", "--locked", "--package=thalweg-cli", "--bin=thalweg",
                    "--target-dir=target"], cwd=folder, check=True)
    return str(folder / "target/debug/thalweg")


class Mixed(Deployment):
    """Each node has its own binary. The previous release founds the cluster."""

    def found(self, previous):
        # Maintenance and garbage collection of both releases run beside the uploads.
        self.common += ["tier.check_interval_ms=1000", "tier.gc_grace_ms=3000", "tier.merge_fan_in=3"]
        self.previous, self.current, self.thalweg = previous, self.thalweg, previous
        self.deploy("cluster", kills=0)
        self.thalweg = self.current

    def replace(self, node, binary):
        self.stop(node, signal.SIGTERM)
        self.binaries[node] = binary
        self.start(node)
        self.healthy()

    def levels(self):
        statuses = [until("the status", partial(self.status, node)) for node in self.running]
        return {it["feature_level"] for it in statuses}


def administer(rig, step):
    """Each node creates a topic and deletes one that another has created. All nodes must see both."""
    for node in 1, 2, 3:
        rig.ask("topic", "create", f"step-{step}-{node}", f"--set=retention.ms={10**9 + step}", node=node)
        if step:
            rig.ask("topic", "delete", f"step-{step - 1}-{node % 3 + 1}", "--yes", node=node)
    rig.healthy()
    for address in map(rig.address, rig.running):
        topics = [it["topic"] for it in rig.run("topic", "list", "--broker", address)]
        found = {it: wire.topic_configs(address, it)["retention.ms"] for it in topics if "step-" in it}
        assert found == {f"step-{step}-{node}": str(10**9 + step) for node in rig.running}, found


def a_rolling_upgrade_loses_and_repeats_nothing(rig):
    rig.create_with_flags("load", f"--partitions={PARTITIONS}")
    producers, group = Producers(rig.every_address(), "load"), Group(rig.every_address(), "load")
    rig.cleanup.callback(producers.ending.set)
    # These two transactions stay open throughout.
    topics = rig.topics("spanning")
    committed, aborted = (Writer(rig, it, topics).send(it) for it in ("committed", "aborted"))
    # Node 1 goes back once, after all nodes have run the new version. The manual has it hold the level.
    hold = "cluster.feature_level_max=3"
    steps = [(1, rig.current, [hold]), (2, rig.current, []), (3, rig.current, []), (1, rig.previous, []),
             (1, rig.current, [])]
    with contextlib.closing(Bank(rig)) as bank:
        bank.advance()
        for step, (node, binary, settings) in enumerate(steps):
            producers.wait_for(500)
            assert rig.levels() == {3}, f"the level has changed before step {step}"
            rig.own[node] = [it for it in rig.own[node] if it != hold] + settings
            producers.demand(500)
            rig.replace(node, binary)
            administer(rig, step)
            bank.advance()
        until("the level has risen", lambda: rig.levels() == {4})
        with rig.without(2):
            producers.wait_for(500)
            bank.advance()
        bank.check()
    committed.commit()
    aborted.abort()
    for topic in topics:
        rig.await_stable(topic)
        rig.expect(topic, ["committed"])
    assert producers.end() == 0, producers.errors
    found = read_all(rig.bootstrap(), "load")
    group.end([len(values) for values in found])
    wrong = {**compare(producers, found), "skipped": group.skipped, "before a commit": group.behind}
    assert group.commits and not any(wrong.values()), wrong
    rig.check_goes_on()


if __name__ == "__main__":
    arguments = options(__doc__)
    arguments.add_argument("--previous", type=os.path.abspath, help="the binary of the previous release")
    asked = arguments.parse_args()
    set_up = partial(Mixed.found, previous=asked.previous or build_release(PREVIOUS))
    suite = Suite([a_rolling_upgrade_loses_and_repeats_nothing], set_up, PREVIOUS)
    with workspace() as folder, minio(asked.stores, folder, "a rolling upgrade on S3") as bucket:
        run_suites(asked, folder, [suite], partial(Mixed.with_store, bucket))
