"""Has the builds for x86-64 and aarch64 continue each other's data, and form one cluster.

`tests/release/arm/run` builds the one for aarch64, and calls this.
"""

import itertools
import os
from functools import partial

from harness.runner import Suite, needs, options, run_suites, workspace
from rig import MODES, Cluster

#: The broker decompresses each batch to validate it.
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
RECORDS_PER_BATCH = 100
#: More than one WAL file holds, so that the log has a segment.
LOG_LINES, LOG_CONFIG = 6000, "[wal]\nfile_bytes = 4194304\n[commit]\nstrategy = 'dsync'\n"


class Mixed(Cluster):
    def __init__(self, emulated, thalweg, folder):
        super().__init__(thalweg, folder)
        self.builds = {"x86-64": thalweg, "aarch64": emulated}
        self.use_directory()
        self.produced = {}

    def turns(self):
        """Each build gets the data of the other one."""
        for name in "aarch64", "x86-64", "aarch64":
            self.thalweg = self.builds[name]
            yield name

    def produce(self, topic, label):
        for codec in CODECS:
            lines = "".join(f"{label} {codec} {number}\n" for number in range(RECORDS_PER_BATCH))
            self.kcat("-P", "-t", topic, "-p0", "-z", codec, "-Xenable.idempotence=true", stdin=lines)
            self.produced[topic] = self.produced.get(topic, "") + lines

    def check_topics(self):
        for topic, lines in self.produced.items():
            found = self.kcat("-C", "-t", topic, "-p0", "-obeginning", "-e", "-Xcheck.crcs=true")
            assert found == lines, f"{topic} has other records"


def each_build_continues_the_log_of_the_other(rig):
    (rig.folder / "log.toml").write_text(LOG_CONFIG)
    log, written = ["--config=log.toml", "--data-dir=log"], ""
    for name in rig.turns():
        lines = "".join(f"{name} {number} {'x' * 1000}\n" for number in range(LOG_LINES))
        (rig.folder / "lines").write_text(lines)
        rig.run("log", "import", *log, "lines", "lines")
        written += lines
        assert rig.attempt("log", "export", *log, "lines", "-").stdout == written, f"{name} reads other lines"
        assert rig.run("verify", *log)[0]["segments"], "the log has no segment"


@needs("kcat")
def each_build_continues_the_killed_broker_of_the_other(rig):
    for name in rig.turns():
        rig.single()
        rig.check_topics()
        for mode in MODES:
            if mode not in rig.produced:
                rig.ask("topic", "create", mode, f"--set=storage.mode={mode}")
            rig.produce(mode, name)
        # The group resumes at the offset that the other build has stored.
        read = rig.kcat("-G", "readers", "-e", "-Xauto.offset.reset=earliest", "local").splitlines()
        assert read == rig.produced["local"].splitlines()[-RECORDS_PER_BATCH * len(CODECS):], name
        rig.check_topics()
        rig.stop(1)
        rig.run("verify", "--data-dir", str(rig.data(1)))


@needs("kcat")
def both_builds_replicate_to_each_other_over_tls(rig):
    rig.binaries = {2: rig.builds["aarch64"], 3: rig.builds["aarch64"]}
    rig.use_tls()
    rig.form()
    # A cluster spreads the leaders of its topics.
    for number in itertools.count():
        rig.ask("topic", "create", f"topic-{number}")
        rig.produce(f"topic-{number}", "before")
        if {rig.leader(topic) in rig.binaries for topic in rig.produced} == {False, True}:
            break
        assert number < 10, "one architecture leads all topics"
    for node in 1, 2:
        rig.stop(node)
        for topic in rig.produced:
            rig.produce(topic, f"without {node}")
        rig.check_topics()
        rig.start(node)
        rig.healthy()
    rig.check_topics()


def main():
    arguments = options(__doc__)
    arguments.add_argument("--emulated", required=True, type=os.path.abspath,
                           help="a script that runs the build for aarch64")
    asked = arguments.parse_args()
    tests = [both_builds_replicate_to_each_other_over_tls,
             each_build_continues_the_killed_broker_of_the_other, each_build_continues_the_log_of_the_other]
    with workspace() as folder:
        run_suites(asked, folder, [Suite([test]) for test in tests], partial(Mixed, asked.emulated), 2)


if __name__ == "__main__":
    main()
