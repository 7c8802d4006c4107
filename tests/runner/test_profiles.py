"""Checks the build profiles, without compiling."""

import tomllib
import unittest
from pathlib import Path


class Profiles(unittest.TestCase):
    def test_release_and_dist_fully_optimise_every_package(self) -> None:
        profiles = tomllib.loads((Path(__file__).parents[2] / "Cargo.toml").read_text())["profile"]
        self.assertEqual(profiles["dist"]["inherits"], "release")
        levels: dict[str, int | str] = {}
        for profile in profiles["release"], profiles["dist"]:
            tables = {"the default": profile, **profile.get("package", {})}
            levels |= {name: table["opt-level"] for name, table in tables.items() if "opt-level" in table}
        lower = {name: level for name, level in levels.items() if level != 3}
        self.assertEqual(lower, {}, "move these to [profile.quick.package]")
