#!/usr/bin/env python3
"""Generates the references of commands, settings and metrics from the binary and the settings' rustdoc.

It fails if a page in docs/reference is stale. With --write, it rewrites the page instead.

A page marks each generated table with `<!-- generated: KIND PATTERN... -->` and `<!-- end -->`. A setting or
a metric goes into the first table that has a matching pattern, and must match one.
"""

import argparse
import difflib
import re
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from fnmatch import fnmatchcase
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests/compat"))

import command_help  # noqa: E402
import metric_rows  # noqa: E402
import setting_rows  # noqa: E402
from markdown_table import table  # noqa: E402
from rig import Cluster  # noqa: E402

Rows = Mapping[str, Sequence[str]]


def fill(page: str, kind: str, render: Callable[[list[str]], str]) -> str:
    """Replaces the page's blocks of one kind with what `render` makes of their patterns."""
    block = re.compile(rf"(<!-- generated: {kind}\b(.*?)-->\n).*?(<!-- end -->)", re.S)
    return block.sub(lambda found: found[1] + render(found[2].split()) + found[3], page)


def distribute(page: str, kind: str, header: Sequence[str], rows: Rows) -> str:
    """Puts each row into exactly one table."""
    left = dict(rows)

    def render(patterns: list[str]) -> str:
        taken = []
        for pattern in patterns:
            names = [name for name in left if fnmatchcase(name, pattern)]
            if not names:
                raise SystemExit(f"the pattern {pattern} matches none of the remaining {kind}")
            taken += [[f"`{name}`", *left.pop(name)] for name in names]
        return table(header, taken)

    page = fill(page, kind, render)
    if left:
        raise SystemExit(f"add a pattern for these {kind} to their page: {', '.join(left)}")
    return page


def commands(page: str, rig: Cluster) -> str:
    return fill(page, "commands", lambda _: command_help.sections(rig))


def settings(page: str, rig: Cluster) -> str:
    rows = setting_rows.observe(rig, ROOT)

    def summary(keys: list[str]) -> str:
        brief = [[f"`{key}`", rows[key].default, re.split(r"(?<=\.) ", rows[key].meaning)[0]] for key in keys]
        return table(["Setting", "Default", "Meaning"], brief)

    page = fill(page, "summary", summary)
    return distribute(page, "settings", ["Setting", "Default", "Range", "Meaning"], rows)


def metrics(page: str, rig: Cluster) -> str:
    return distribute(page, "metrics", ["Metric", "Type", "Labels", "Meaning"], metric_rows.observe(rig))


PAGES = {"commands": commands, "settings": settings, "metrics": metrics}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("binary", type=Path, help="a build of this source tree")
    parser.add_argument("--write", action="store_true", help="rewrite the stale pages")
    parser.add_argument("--only", choices=PAGES, help="generate only this page")
    asked = parser.parse_args()
    is_stale = False
    for name in [asked.only] if asked.only else PAGES:
        path = Path(f"docs/reference/{name}.md")
        old = (ROOT / path).read_text()
        with tempfile.TemporaryDirectory() as folder, Cluster(str(asked.binary.resolve()), folder) as rig:
            new = PAGES[name](old, rig)
        if asked.write:
            (ROOT / path).write_text(new)
        elif new != old:
            is_stale = True
            sys.stdout.writelines(difflib.unified_diff(old.splitlines(True), new.splitlines(True), n=0))
            print(f"{path} is stale: run `tests/reference/generate.py --write {asked.binary}`")
    return int(is_stale)


if __name__ == "__main__":
    sys.exit(main())
