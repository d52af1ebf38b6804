"""How many examples property tests make: few and the same ones in ``make test``, many new ones in ``make fuzz``."""

import os

from hypothesis import Phase, settings

TIMES = int(os.environ.get("FUZZ", "0"))
"""How many times as many examples ``make fuzz`` wants; 0 without it."""

_PHASES = [each for each in Phase if each is not Phase.explain]
"""That phase runs Git, which an unmarked test may not, and the refusal would hide the failing example."""

settings.register_profile("test", deadline=None, phases=_PHASES, derandomize=True, database=None)
settings.register_profile("fuzz", deadline=None, phases=_PHASES, max_examples=100 * max(TIMES, 1), print_blob=True)


def use_profile() -> None:
    """Choose what holds for tests that say nothing else, before any of them is imported."""
    settings.load_profile("fuzz" if TIMES else "test")


def examples(count: int) -> settings:
    """Make so many examples."""
    return settings(max_examples=count * max(TIMES, 1))
