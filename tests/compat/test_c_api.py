"""Changes a released header, and checks which changes the C API check reports as breaks."""

import unittest

import c_api

HEADER = (c_api.RELEASED / "e0d8571/thalweg.h").read_text()


class Changes(unittest.TestCase):
    def missing(self, old, new):
        self.assertIn(old, HEADER)
        return set(c_api.declarations(HEADER)) - set(c_api.declarations(HEADER.replace(old, new)))

    def test_additions_and_other_parameter_names_pass(self):
        self.assertFalse(self.missing("= -8,", "= -8, THALWEG_STATUS_NEW = -9,"))
        self.assertFalse(self.missing("} ThalwegBytes;", "} ThalwegBytes; void thalweg_new(void);"))
        self.assertFalse(self.missing("int timeout_ms", "int wait_ms"))

    def test_other_values_layouts_and_signatures_are_breaks(self):
        for old, new in [
            ("THALWEG_SMALL 1", "THALWEG_SMALL 8"),
            ("= -8,", "= -9,"),
            ("size_t len;", "size_t len; int flags;"),
            ("int timeout_ms", "int64_t timeout_ms"),
            ("thalweg_error_message(void)", "thalweg_error(void)"),
        ]:
            self.assertEqual(len(self.missing(old, new)), 1, new)
