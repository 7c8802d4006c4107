#!/usr/bin/env python3
"""Checks that the Python module still has the names and signatures in python-api.txt.

    bindings/python/tests/with-module target/debug tests/compat/python_api.py [--release]

New names and optional parameters pass. With --release, a passing check adds them to the list.
"""

import importlib
import inspect
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import listing
from listing import Fact

LIST = Path(__file__).resolve().with_name("python-api.txt")
PROTOCOLS = {"__enter__", "__exit__", "__iter__", "__next__", "__aiter__", "__anext__"}


def calls(function: Callable[..., Any]) -> Iterator[str]:
    """The ways in which a program may call a function."""
    yield "coroutine" if inspect.iscoroutinefunction(function) else "callable"
    required = []
    for position, it in enumerate(inspect.signature(function).parameters.values()):
        if it.kind in (it.VAR_POSITIONAL, it.VAR_KEYWORD):
            yield f"any arguments from {position}" if it.kind == it.VAR_POSITIONAL else "any keywords"
            continue
        if it.kind != it.KEYWORD_ONLY:
            yield f"argument {position} {it.name}"
        if it.kind != it.POSITIONAL_ONLY:
            yield f"keyword {it.name}"
        if it.default is it.empty:
            required.append(it.name)
        else:
            yield f"default {it.name}={it.default!r}"
    yield f"requires ({', '.join(required)})"


def facts(name: str, item: Any) -> Iterator[Fact]:
    if inspect.isfunction(item):
        yield from ((name, fact) for fact in calls(item))
    elif not inspect.isclass(item):
        yield name, type(item).__name__
    else:
        yield from ((name, f"subclass of {base.__name__}") for base in item.__mro__[1:])
        if hasattr(item, "_fields"):
            # Programs unpack a tuple, so a new field breaks them too.
            yield name, f"fields ({', '.join(item._fields)})"
            yield from ((name, fact) for fact in calls(item))
        for method, function in inspect.getmembers(item, inspect.isfunction):
            if method in PROTOCOLS or not method.startswith("_"):
                yield from facts(f"{name}.{method}", function)


def observe() -> Iterator[Fact]:
    module = importlib.import_module("thalweg")
    for name in module.__all__:
        yield from facts(f"thalweg.{name}", getattr(module, name))
    yield from (("thalweg.errors", name) for name in dir(module.errors) if not name.startswith("_"))
    with tempfile.TemporaryDirectory() as folder, module.open(folder, small=True) as log:
        partition = log.partition("events", create=True)
        for handle in log, partition, partition.subscription("billing"):
            names = (name for name in dir(handle) if not name.startswith("_"))
            yield from ((f"thalweg.{type(handle).__name__}", f"attribute {name}") for name in names)
        yield from (("thalweg.Log.metrics", f"key {name}") for name in log.metrics())
        yield from (("thalweg.PartitionInfo", f"setting {name}") for name in partition.describe().settings)


if __name__ == "__main__":
    sys.exit(listing.check("Python API", LIST, set(observe()), "--release" in sys.argv))
