"""How many examples property tests make: few and the same ones in ``make test``, many new ones in ``make fuzz``."""

import os

from hypothesis import settings

TIMES = int(os.environ.get("FUZZ", "0"))
"""How many times as many examples ``make fuzz`` wants; 0 without it."""

settings.register_profile("test", deadline=None, derandomize=True, database=None)
settings.register_profile("fuzz", deadline=None, max_examples=100 * max(TIMES, 1), print_blob=True)


def use_profile() -> None:
    """Choose what holds for tests that say nothing else, before any of them is imported."""
    settings.load_profile("fuzz" if TIMES else "test")


def examples(count: int) -> settings:
    """Make so many examples."""
    return settings(max_examples=count * max(TIMES, 1))
