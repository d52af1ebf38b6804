"""
Decides which installation of a store owns a backup directory or a repository; see :mod:`callfs.offline.lineage`.

Every backup carries the claim of its installation, and the highest claim wins. A takeover is thus atomic with the
successor's first backup, and needs neither a clock nor a deletion.
"""

from collections.abc import Collection
from dataclasses import dataclass, field

from callfs.offline.lineage import ORIGINAL, Lineage


@dataclass(frozen=True, order=True)
class Claim:
    """
    An installation's right to continue the backups of a store.

    :param term: the serial number of the backup with which it took over, or 0 before any takeover.
    :param installation: its ID, which also decides between simultaneous takeovers.
    :param replaces: all earlier owners and their ancestors, which stay known after their backups have expired.
    """

    term: int = 0
    installation: str = ORIGINAL
    replaces: frozenset[str] = field(default=frozenset(), compare=False)


def installations_in(claims: Collection[Claim]) -> set[str]:
    """Return the installations that some claims name."""
    return {ORIGINAL}.union(*({each.installation, *each.replaces} for each in claims))


def claim_for(sender: Lineage, term: int, replaced: Collection[Claim]) -> Claim:
    """Return the claim of an installation that owns the backups."""
    return Claim(term, sender.id, frozenset(installations_in(replaced).union(sender.ancestors) - {sender.id}))
