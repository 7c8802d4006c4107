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
        self.file.write_text(lines(500))
        for part in PARTS:
            (self.folder / part).mkdir()
            (self.folder / part / PASSED).touch()
            (self.folder / part / "scoreboard").write_text(lines(500))

    def test_the_parts_of_a_row_are_added_up(self):
        table = scoreboard.table(self.folder, self.file)
        self.assertIn("1,500 transfers", table)
        self.assertNotIn("{", table)

    def test_a_failed_part_is_refused(self):
        (self.folder / "packages" / PASSED).unlink()
        self.assertRaisesRegex(SystemExit, "failed.*packages", scoreboard.table, self.folder, self.file)

    def test_a_row_without_results_is_kept_only_within_a_release(self):
        before = scoreboard.table(self.folder, self.file)
        self.file.unlink()
        self.assertEqual(scoreboard.table(self.folder, self.file, before), before)
        table = scoreboard.table(self.folder, self.file, before.replace(scoreboard.VERSION, "0.1.0"))
        self.assertEqual(table.count(scoreboard.NO_RESULT), 1)
        self.assertNotIn("500 minutes", table)

    def test_a_missing_or_zero_count_is_refused(self):
        for file in self.file, self.folder / "bank-single/scoreboard":
            for text in "", lines(0):
                file.write_text(text)
                self.assertRaisesRegex(SystemExit, f"in {file}", scoreboard.table, self.folder, self.file)

    def test_a_run_fails_on_a_zero_count(self):
        scoreboard.check(self.file, PARTS)
        self.file.write_text(lines(0))
        for part in {part for row in scoreboard.ROWS for part in row.parts}:
            self.assertRaises(SystemExit, scoreboard.check, self.file, [part])

    def test_a_missing_count_fails_unless_its_test_can_be_skipped(self):
        self.file.write_text("")
        self.assertRaises(SystemExit, scoreboard.check, self.file, ["seeds"])
        with contextlib.redirect_stdout(io.StringIO()) as output:
            scoreboard.check(self.file, ["crash"])
        self.assertIn("!! NOT RUN", output.getvalue())
