"""Changes a function, and checks which changes the Python API check reports as breaks."""

import unittest

from python_api import calls

RELEASED = set(calls(lambda name, start=0, *, follow=True: None))


class Changes(unittest.TestCase):
    def test_optional_additions_pass(self):
        self.assertLessEqual(RELEASED, set(calls(lambda name, start=0, end=9, follow=True, *, new=1: None)))

    def test_other_names_orders_and_defaults_are_breaks(self):
        async def coroutine(name, start=0, *, follow=True):
            pass

        for changed in [
            coroutine,
            lambda topic, start=0, *, follow=True: None,
            lambda name, end=None, start=0, *, follow=True: None,
            lambda name, *, start=0, follow=True: None,
            lambda name, /, start=0, *, follow=True: None,
            lambda name, start=0, *, follow=False: None,
            lambda name, start=0, *, follow=True, new: None,
        ]:
            self.assertTrue(RELEASED - set(calls(changed)))
