"""Exhaustive and randomized tests have a short form for `make test`, and a full form for `pytest --full`.

    for seed in range(size(5, 200)): ...
    @pytest.mark.parametrize("model", size(MODELS[:1], MODELS))
    @settings(max_examples=size(30, 300))

Both forms make the same assertions. The short form only tries fewer cases, and always the same ones.
"""

is_full = False
"""conftest.py sets this before pytest imports the test modules."""


def size(short, full):
    return full if is_full else short
