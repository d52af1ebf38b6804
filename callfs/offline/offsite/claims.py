"""
Decides which installation of a store may write to a repository; see :mod:`callfs.offline.lineage`.

Every snapshot carries the claim of its sender, and the highest claim owns the store's snapshots. A takeover is thus
atomic with the successor's first snapshot, and needs neither a clock nor a deletion.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field

from callfs.offline.lineage import ORIGINAL, Lineage


@dataclass(frozen=True, order=True)
class Claim:
    """
    An installation's right to send and expire the snapshots of a store.

    :param term: the sequence number of the snapshot with which it took over, or 0 before any takeover.
    :param installation: its ID, which also decides between simultaneous takeovers.
    :param replaces: all earlier owners and their ancestors, which stay known after their snapshots have expired.
    """

    term: int = 0
    installation: str = ORIGINAL
    replaces: frozenset[str] = field(default=frozenset(), compare=False)


def claim_for(sender: Lineage, claims: Collection[Claim], next_term: int, is_forced: bool) -> Claim | None:
    """
    Return the claim of an installation's next snapshot, or ``None`` if it has been replaced.

    :param claims: those of the store's snapshots.
    :param is_forced: whether even a replaced installation takes over.
    """
    owner = max(claims, default=Claim())
    known = {ORIGINAL}.union(*({each.installation, *each.replaces} for each in claims))
    replaces = frozenset(known.union(sender.ancestors) - {sender.id})
    if owner.installation == sender.id:
        return Claim(owner.term, sender.id, replaces)
    if sender.id in known and not is_forced:
        return None
    return Claim(next_term, sender.id, replaces)
