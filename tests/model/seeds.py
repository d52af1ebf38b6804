"""Selects the seeds of a model test."""

import os


def chosen_seeds(default):
    """Return the seeds in ``CALLFS_MODEL_SEEDS``, which is ``SEED,...`` or ``FIRST:COUNT``, or else the default."""
    if not (chosen := os.environ.get("CALLFS_MODEL_SEEDS")):
        return default
    if ":" not in chosen:
        return [int(seed) for seed in chosen.split(",")]
    first, count = map(int, chosen.split(":"))
    return range(first, first + count)
