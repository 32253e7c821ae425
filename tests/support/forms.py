"""A test can have three forms, which differ in how many cases they try.

- The short form is the default. It tries a few cases, and always the same ones.
- The full form (`pytest --full`) tries every scenario, such as each kind of fault, byte or disk operation.
- The long form (`pytest --long`) repeats the scenarios with more seeds, rounds and data, and with longer faults.

    @pytest.mark.parametrize("model", size(MODELS[:1], MODELS))
    for seed in range(size(5, 20, long=200)): ...
"""

import re
from functools import cache

is_full = False
is_long = False
"""conftest.py sets both before pytest imports the test modules. The long form is also full."""


def size(short, full, *, long=None):
    """Return the value for the current form. Pass `long` in the test's own file, where `has_long_form` finds it."""
    if is_long and long is not None:
        return long
    return full if is_full else short


@cache
def has_long_form(path):
    """Return whether a test file passes `long` to `size`. Many such calls happen only while a test runs."""
    return bool(re.search(r"\blong=", path.read_text()))
