#!/usr/bin/env python3
"""Checks that the C header and the shared library still have all that those of each release had.

    tests/compat/c_api.py FOLDER [--release NAME]

FOLDER is Cargo's target/debug, after a build of the tests.

Additions pass, except to a struct, whose size programs have compiled in. With --release, a passing check
stores the header and the library's symbols.
"""

import argparse
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import listing

ROOT = Path(__file__).resolve().parents[2]
HEADER = ROOT / "bindings/c/include/thalweg.h"
RELEASED = ROOT / "tests/golden/released"


def declarations(header: str) -> Iterator[str]:
    """Each macro, enumerator, type and function of a header, without comments and parameter names."""
    code = re.sub(r"/\*.*?\*/|//[^\n]*|#ifdef __cplusplus.*?#endif", "", header, flags=re.S)
    yield from (" ".join(macro.split()) for macro in re.findall(r"^#define .*", code, re.M))
    code = " ".join(re.sub(r"^#.*", "", code, flags=re.M).split())
    for declaration in map(str.strip, re.findall(r"((?:[^;{]|\{.*?\})+);", code)):
        if enum := re.fullmatch(r"typedef enum \{(.*?),? \} (\w+)", declaration):
            yield from (f"{enum[2]} {value.strip()}" for value in enum[1].split(","))
        else:
            yield re.sub(r"(?<=[ *])\w+(?=[,)])", "_", declaration)


def main() -> int:
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--release")
    arguments = parser.parse_args()
    builds = arguments.folder.glob("build/thalweg-c/*/out/libthalweg_c.so")
    library = max(builds, key=lambda it: it.stat().st_mtime)
    table = subprocess.check_output(["nm", "--dynamic", "--defined-only", library], text=True)
    symbols = sorted(re.findall(r" (thalweg_\w+)$", table, re.M))
    listed: set[listing.Fact] = set()
    for header in RELEASED.glob("*/thalweg.h"):
        listed |= {("header", each) for each in declarations(header.read_text())}
        listed |= {("library", each) for each in header.with_name("symbols.txt").read_text().split()}
    found = {("header", each) for each in declarations(HEADER.read_text())}
    found |= {("library", each) for each in symbols}
    code = listing.report("C API", listed, [f"{where}: {what}" for where, what in sorted(listed - found)])
    if code == 0 and arguments.release:
        shutil.copy(HEADER, RELEASED / arguments.release)
        (RELEASED / arguments.release / "symbols.txt").write_text("\n".join(symbols) + "\n")
    return code


if __name__ == "__main__":
    sys.exit(main())
