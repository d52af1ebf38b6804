"""Pairwise selection, which reduces a product of parameters to a few of its cases."""

from itertools import combinations


def pairwise(cases, required=()):
    """
    Return a subset of the cases that has every pair of values that any case has. The choice is deterministic.

    :param cases: tuples of two or more hashable values, one for each dimension. Earlier cases are preferred.
    :param required: the cases to include in any event.
    """
    pairs = {case: set(combinations(enumerate(case), 2)) for case in cases}
    chosen = set(required)
    missing = set().union(*pairs.values()).difference(*(pairs[case] for case in chosen))
    while missing:
        best = max(pairs, key=lambda case: len(pairs[case] & missing))
        chosen.add(best)
        missing -= pairs[best]
    return chosen
