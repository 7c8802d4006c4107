"""Judges whether the samples of a soak test level off, and plots them beside the CSV file.

The exit status is 1 if a series grows.

The test takes samples every 15 s. It leaves out the first 30 minutes, and divides the rest into thirds. A
series *grows* if its median in the last third exceeds that in the first by the tolerance, and that in the
second by a quarter of the tolerance, and the same holds for its 10th percentile. A sawtooth or an early step
therefore passes. In a two-hour run, so does a leak of less than the tolerance per hour. A run of under 55
minutes is not judged.

A killed node's memory starts again every 8 minutes, so the test compares only its 90th percentile. All memory
counts without the caches of tiered storage, up to their size, because the replays take hours to fill them.
`thalweg_manifest_cached_bytes` says what they hold.

A latency sample covers about 450 records in 45 batches, so it shows a trend and is no benchmark. The plot
shows medians of adjacent samples, and the printed table has the peaks.

With default settings, memory is larger, and groups and transactional ids expire only after a week.
`--accelerated` makes caches fill and state expire within the first 30 minutes.

Some state outlasts the run and has no setting. Tombstones of deleted topics and groups stay on disk for a
day. A partition remembers an idle producer for a day, so the churn's producers write only to topics that are
deleted.

Two counts grow with the kills by design, so the test also plots them alone: the fencing objects that each
failover leaves in the bucket, and the unfinished segments that a kill leaves in the quarantine.
"""

import argparse
import csv
import os
import subprocess
import sys
from collections import defaultdict
from pathlib import Path
from statistics import median

TARGET = Path(os.environ.get("CARGO_TARGET_DIR", Path(__file__).resolve().parents[3] / "target")).resolve()
MATPLOTLIB = "3.10.3"
WARM_UP_MINUTES, JUDGED_MINUTES_MIN = 30, 55
#: With the default `merge_fan_in` of 16, so many segments of one lifetime, or runs of one partition, may wait
#: for a merge in each size tier. Retention removes them within the warm-up, except from compacted partitions.
WAITING = 16 - 1
#: Compacted partitions have two lifetimes, dirty and compacted. Their segments are small below 128 KiB, which
#: makes two size tiers of a factor of four, because 8 KiB is the smallest size. A node has one shard.
SEGMENTS_WAITING = 2 * 2 * WAITING
#: Each run may keep an object. A cluster has the metadata log and 16 partitions of groups. Two hours have at
#: most 720 uploads, 10 s apart, which fill two size tiers and leave at most two runs in the third.
OBJECTS_WAITING = (1 + 16) * (2 * WAITING + 2)
#: With `--accelerated`, a measure may rise by this share or by this amount, whichever is more.
ACCELERATED = {"anonymous memory (MB)": (0.05, 4), "resident memory (MB)": (0.05, 4), "descriptors": (0.1, 8),
               "threads": (0.1, 2), "files": (0.1, 10), "disk (MB)": (0.1, 20), "backups (MB)": (0.1, 60),
               "metric series": (0.1, 20), "bucket objects": (0.1, 150), "bucket (MB)": (0.1, 20),
               "segments": (0.1, SEGMENTS_WAITING), "segment objects of cluster": (0.1, OBJECTS_WAITING),
               "segment objects of single": (0.1, 150),
               "p99 of cluster (ms)": (1, 50), "p99 of single (ms)": (1, 50)}
#: Each of the two remote manifests keeps up to 256 versions, which take half an hour at the default interval.
TOLERANCES = {**ACCELERATED, "bucket objects": (0.1, 2 * 256)}
LEVEL, GROWS, MISSING = "level", "GROWS", "NO SAMPLES"
#: These grow with the kills, and the test limits them per kill.
PER_KILL = FENCES, QUARANTINE = "fences", "quarantine"
#: Node 1 is the first controller. Node 3 is never killed, because a restart hides leaks.
VICTIMS = [1, 2]
#: These series start again after each kill.
RESTARTING = {(f"{kind} memory (MB)", f"node {it}") for kind in ("anonymous", "resident") for it in VICTIMS}
PLOTTED_POINTS = 60


def read(path):
    """The minutes and values of each measure and subject."""
    measures = {measure: defaultdict(list) for measure in TOLERANCES}
    with open(path, newline="") as file:
        for row in csv.DictReader(file):
            measures[row["measure"]][row["subject"]].append((float(row["minute"]), float(row["value"])))
    return measures


def thirds(points, start, end):
    parts = [[], [], []]
    for minute, value in points:
        if minute > start:
            parts[min(2, int(3 * (minute - start) / (end - start)))].append(value)
    return parts


def verdict(parts, share, amount, is_restarting=False):
    """A leak raises the troughs too, unlike a sawtooth, and goes on in the last third, unlike a step.

    A third may hold little more than one life of a killed node, so only its peaks are sure to be alike.
    """
    def rises(first, second, third):
        tolerance = max(share * first, amount)
        return third - first > tolerance and third - second > tolerance / 4
    if not all(parts):
        return MISSING
    troughs = [sorted(part)[len(part) // 10] for part in parts]
    peaks = [sorted(part)[len(part) * 9 // 10] for part in parts]
    grows = rises(*peaks) if is_restarting else rises(*map(median, parts)) and rises(*troughs)
    return GROWS if grows else LEVEL


def judge(measures, is_accelerated):
    """Prints a table, and returns the series that do not level off."""
    end = max((points[-1][0] for subjects in measures.values() for points in subjects.values()), default=0)
    is_judged, wrong = end >= JUDGED_MINUTES_MIN, []
    tolerances = ACCELERATED if is_accelerated else TOLERANCES
    print("| Measure | Of | First third | Second | Last | Peak | Verdict |\n|---|---|--:|--:|--:|--:|---|")
    for measure, subjects in measures.items():
        for subject, points in sorted(subjects.items()) or [("all", [])]:
            parts = thirds(points, WARM_UP_MINUTES if is_judged else 0, end)
            found = "-"
            if is_judged and subject not in PER_KILL:
                found = verdict(parts, *tolerances[measure], (measure, subject) in RESTARTING)
            medians = " | ".join(f"{median(part):,.0f}" if part else "-" for part in parts)
            peak = max((value for _, value in points), default=0)
            print(f"| {measure} | {subject} | {medians} | {peak:,.0f} | {found} |")
            if found in (GROWS, MISSING):
                wrong.append(f"{measure}, {subject}")
    if not is_judged:
        print("!! NOT RUN: the check that resources level off (it needs a run of an hour)")
    return wrong


def install_matplotlib():
    folder = TARGET / f"matplotlib-{MATPLOTLIB}-{sys.implementation.cache_tag}"
    if not folder.exists():
        subprocess.run([sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check",
                        "--no-compile", "--target", folder, f"matplotlib=={MATPLOTLIB}"], check=True)
    return folder


def plot(measures, path):
    sys.path.insert(0, str(install_matplotlib()))
    from matplotlib import rcParams
    from matplotlib.figure import Figure

    rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "soak", "font.size": 9, "axes.spines.top": False,
                     "font.sans-serif": ["DejaVu Sans"], "axes.spines.right": False})
    figure, lines = Figure(figsize=(9, 10), layout="constrained"), {}
    panels = figure.subplots(5, 3, sharex=True).flat
    for axes, (measure, subjects) in zip(panels, measures.items(), strict=True):
        for subject, points in sorted(subjects.items()):
            step = max(1, round(len(points) / PLOTTED_POINTS))
            groups = [points[at:at + step] for at in range(0, len(points), step)]
            minutes, values = ([median(it[column] for it in group) for group in groups] for column in (0, 1))
            color = lines[subject].get_color() if subject in lines else f"C{len(lines)}"
            style = "--" if subject in PER_KILL else "-"
            lines[subject], = axes.plot(minutes, values, style, color=color, linewidth=1.2)
        axes.set(title=measure, ylim=(0, 1.1 * axes.get_ylim()[1]))
        axes.locator_params(nbins=4)
    figure.supxlabel("minutes")
    figure.legend(lines.values(), lines, loc="outside upper center", ncols=6, frameon=False)
    figure.savefig(path, metadata={"Date": None})
    # The plot goes into the documentation, where tidy.py refuses trailing blanks.
    path.write_text(path.read_text().replace(" \n", "\n"))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    task = parser.add_mutually_exclusive_group(required=True)
    task.add_argument("samples", nargs="?", type=Path, help="the CSV file of a run")
    task.add_argument("--install", action="store_true", help="only install matplotlib")
    parser.add_argument("--accelerated", action="store_true", help="the run had this flag")
    arguments = parser.parse_args()
    if arguments.install:
        install_matplotlib()
    else:
        growing = judge(samples := read(arguments.samples), arguments.accelerated)
        plot(samples, arguments.samples.with_suffix(".svg"))
        sys.exit(bool(growing))
