"""Quorum calculations for votes and log indexes."""

import enum
from collections.abc import Collection, Mapping, Sequence


class Outcome(enum.Enum):
    """The state of an election."""

    PENDING = "pending"
    WON = "won"
    LOST = "lost"


def majority(count: int) -> int:
    """Return the smallest number that is more than half of ``count``."""
    return count // 2 + 1


def quorum_index(values: Sequence[int]) -> int:
    """Return the largest value that a majority has reached, given one value per voter, or 0 if there are none."""
    if not values:
        return 0
    return sorted(values, reverse=True)[majority(len(values)) - 1]


def tally(voters: Collection[str], votes: Mapping[str, bool]) -> Outcome:
    """
    Count the votes and return the election's outcome.

    :param votes: the responses received so far. Responses from non-voters are ignored.
    """
    needed = majority(len(voters))
    granted = sum(votes.get(voter, False) for voter in voters)
    refused = sum(not votes.get(voter, True) for voter in voters)
    if voters and granted >= needed:
        return Outcome.WON
    return Outcome.LOST if len(voters) - refused < needed else Outcome.PENDING
