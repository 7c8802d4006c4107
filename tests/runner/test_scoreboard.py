"""The scoreboard refuses what has not been counted."""

import contextlib
import io
import json
import sys
import tempfile
import unittest
from pathlib import Path

from parts import PARTS, PASSED

sys.path.append(str(Path(__file__).parents[1]))
import scoreboard  # noqa: E402


def lines(count):
    figures = [it.split(": ") for row in scoreboard.ROWS for it in scoreboard.FIGURE.findall(row.how_often)]
    return "".join(json.dumps({"method": name, "counted": {what: count}}) + "\n" for name, what in figures)


class Scoreboard(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.file = self.folder / "soak"
        self.output = self.enterContext(contextlib.redirect_stdout(io.StringIO()))
        self.file.write_text(lines(500))
        for part in PARTS:
            (self.folder / part).mkdir()
            (self.folder / part / PASSED).touch()
            (self.folder / part / "scoreboard").write_text(lines(500))

    def test_the_lines_of_a_part_are_added_up(self):
        (self.folder / "banks/scoreboard").write_text(lines(500) * 3)
        table = scoreboard.table(self.folder, self.file)
        self.assertIn("1,500 transfers", table)
        self.assertNotIn("{", table)

    def test_a_failed_part_loses_its_row_and_the_others_are_written(self):
        before = scoreboard.table(self.folder, self.file)
        (self.folder / "banks" / PASSED).unlink()
        table = scoreboard.table(self.folder, self.file, before)
        [changed] = set(table.splitlines()) - set(before.splitlines())
        self.assertIn("Bank transfers", changed)
        self.assertIn(scoreboard.NO_RESULT, changed)

    def test_a_row_without_results_is_kept_only_within_a_release(self):
        before = scoreboard.table(self.folder, self.file)
        self.file.unlink()
        self.assertEqual(scoreboard.table(self.folder, self.file, before), before)
        table = scoreboard.table(self.folder, self.file, before.replace(scoreboard.VERSION, "0.1.0"))
        self.assertEqual(table.count(scoreboard.NO_RESULT), 1)
        self.assertNotIn("500 minutes", table)

    def test_a_missing_or_zero_count_is_refused(self):
        for file in self.file, self.folder / "banks/scoreboard":
            for text in "", lines(0):
                file.write_text(text)
                self.assertRaisesRegex(SystemExit, f"in {file}", scoreboard.table, self.folder, self.file)

    def test_a_run_fails_on_a_zero_count(self):
        for part in PARTS:
            scoreboard.check(self.file, part)
        self.file.write_text(lines(0))
        for part in {row.part for row in scoreboard.ROWS if row.part}:
            self.assertRaises(SystemExit, scoreboard.check, self.file, part)

    def test_a_missing_count_fails_unless_its_test_can_be_skipped(self):
        self.file.write_text("")
        self.assertRaises(SystemExit, scoreboard.check, self.file, "seeds")
        scoreboard.check(self.file, "crash")
        self.assertIn("!! NOT RUN", self.output.getvalue())
