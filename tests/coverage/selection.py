"""The choice of the test files that cover the most branches per CPU second."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Measurement:
    """The cost of a test file, and the branches that it takes."""

    seconds: float
    branches: frozenset


def select(measurements, required, budget_seconds):
    """
    Return the names of the files to add to the required ones, best first.

    Each step takes the file that adds the most branches per second, among those that fit into the budget.
    """
    covered = set().union(*(measurements[name].branches for name in required))
    remaining = budget_seconds - sum(measurements[name].seconds for name in required)
    if remaining < 0:
        raise ValueError(f"the required files alone exceed the budget by {-remaining:.0f} s")
    gains = {name: each.branches - covered for name, each in sorted(measurements.items())}
    chosen = []
    while fitting := [name for name, gain in gains.items() if gain and measurements[name].seconds <= remaining]:
        best = max(fitting, key=lambda name: len(gains[name]) / measurements[name].seconds)
        chosen.append(best)
        remaining -= measurements[best].seconds
        gains = {name: gains[name] - gains[best] for name in fitting}
    return chosen
