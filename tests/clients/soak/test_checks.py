"""Shows that the checks of the soak test can fail. The soak runs these tests first."""

import unittest

from soak.audit import ABORTED, ACKNOWLEDGED, IN_DOUBT, OPEN, Audit
from soak.trend import ACCELERATED, GROWS, LEVEL, MISSING, TOLERANCES, WARM_UP_MINUTES, thirds, verdict


class Trend(unittest.TestCase):
    def check(self, wanted, value, minutes=120, measure="anonymous memory (MB)", tolerances=ACCELERATED):
        points = [(it / 4, value(it / 4)) for it in range(4 * minutes)]
        parts = thirds(points, WARM_UP_MINUTES, 120)
        self.assertEqual(verdict(parts, *tolerances[measure]), wanted)

    def test_a_leak_fails_even_if_it_is_late_or_under_a_sawtooth(self):
        self.check(GROWS, lambda minute: 80 + minute / 10)
        self.check(GROWS, lambda minute: max(80, minute))
        self.check(GROWS, lambda minute: 80 + minute / 5 + 5 * (minute % 8))

    def test_a_sawtooth_passes(self):
        for period in range(2, 31):
            self.check(LEVEL, lambda minute, period=period: 80 + 50 * (minute % period) / period)

    def test_a_killed_node_is_judged_by_its_peaks_in_a_run_of_an_hour(self):
        for offset in range(8):
            for wanted, growth in (LEVEL, 0), (GROWS, 1):
                lives = [(it / 4, min(220, 50 + 30 * ((it / 4 + offset) % 8))) for it in range(240)]
                parts = thirds([(at, value + growth * at) for at, value in lives], WARM_UP_MINUTES, 60)
                self.assertEqual(verdict(parts, *TOLERANCES["anonymous memory (MB)"], True), wanted)

    def test_a_warm_up_a_step_and_a_spike_pass(self):
        self.check(LEVEL, lambda minute: 3 * min(minute, 30))
        self.check(LEVEL, lambda minute: 80 if minute < 60 else 120)
        self.check(LEVEL, lambda minute: 80 if minute < 115 else 500)

    def test_only_segments_may_rise_by_those_that_wait_for_a_merge(self):
        # The medians of the first and last third are an hour apart.
        for measure, hourly, wanted in [("segments", 59, LEVEL), ("segments", 61, GROWS),
                                        ("segment objects of cluster", 540, LEVEL),
                                        ("segment objects of cluster", 550, GROWS),
                                        ("files", 20, GROWS), ("bucket objects", 160, GROWS)]:
            self.check(wanted, lambda minute, hourly=hourly: 50 + hourly * minute / 60, measure=measure)

    def test_default_settings_allow_only_for_the_versions_of_the_manifests(self):
        self.check(LEVEL, lambda minute: 500 * minute / 60, measure="bucket objects", tolerances=TOLERANCES)
        self.check(GROWS, lambda minute: 520 * minute / 60, measure="bucket objects", tolerances=TOLERANCES)
        self.check(GROWS, lambda minute: 80 + minute / 10, tolerances=TOLERANCES)

    def test_a_series_that_ends_early_fails(self):
        self.check(MISSING, lambda _: 80, minutes=80)


class Records(unittest.TestCase):
    def audit(self, states, **reads):
        self.failures = []
        audit = Audit(reads, lambda what, _: self.failures.append(what))
        self.writes = [audit.begin(number, list(reads), state) for number, state in enumerate(states)]
        for partition, numbers in reads.items():
            for number in numbers:
                audit.read(partition, number)
        return audit

    def test_a_correct_history_passes_and_is_forgotten(self):
        audit = self.audit([ACKNOWLEDGED, ABORTED, IN_DOUBT, IN_DOUBT], a=[0, 3], b=[0, 3])
        self.assertEqual(self.failures, [])
        self.assertFalse(any(audit.unread.values()))

    def test_each_anomaly_is_reported(self):
        for word, states, numbers in [("lost", [ACKNOWLEDGED] * 2, [1]), ("repeated", [ACKNOWLEDGED], [0, 0]),
                                      ("reordered", [IN_DOUBT] * 2, [1, 0]), ("uncommitted", [OPEN], [0]),
                                      ("uncommitted", [ABORTED], [0])]:
            self.audit(states, a=numbers)
            self.assertIn(word, str(self.failures))
        self.audit([IN_DOUBT] * 2, a=[0, 1], b=[1])
        self.assertIn("in part", str(self.failures))

    def test_a_loss_is_found_before_the_acknowledgement_and_at_the_end(self):
        audit = self.audit([IN_DOUBT, ACKNOWLEDGED, ACKNOWLEDGED], a=[1])
        audit.update(self.writes[0], ACKNOWLEDGED)
        self.assertIn("lost", str(self.failures))
        self.assertEqual((audit.overdue(0), audit.overdue(3600)), (["a"], []))
