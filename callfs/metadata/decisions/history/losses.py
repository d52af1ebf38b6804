"""
The effects that record history that was destroyed before it expired; see :mod:`callfs.metadata.history.traces`.

An early purge leaves a trace for each entry. A permanent deletion leaves one without a name, and so does a purge
for a full metadata store. Nameless traces of like entries in one directory are merged, so that they take little
space.
"""

from collections.abc import Sequence
from itertools import pairwise

import msgspec
from msgspec.structs import replace

from callfs import paths
from callfs.grants import ACCESS_ATTRIBUTE
from callfs.metadata.commands import Purge, PurgeReason
from callfs.metadata.decisions.effects import Effect
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.history.retention import retained_at, retained_inside
from callfs.metadata.history.authors import Actor, Edit, edits_of, with_edits
from callfs.metadata.history.early_purges import EARLY_PURGES, LOST, REPORT_PERIOD, EarlyPurges
from callfs.metadata.history.items import (
    HISTORY_KINDS,
    ITEM_DEPTH,
    Kind,
    Retained,
    index_name,
    is_unfinished,
    retained_of,
)
from callfs.metadata.history.periods import with_explicit_periods, with_inherited_gaps
from callfs.metadata.history.policy import SECOND, rule_of
from callfs.metadata.history.traces import NO_NAME, TRACES, Cause, Trace, add_trace, trace_keys
from callfs.metadata.records import DropRecords, key_range
from callfs.metadata.system_attributes import RESTORED, RETAINED
from callfs.model import Inode

_MAX_CANDIDATES = 8
"""The number of a directory's newest nameless traces with which a new one can be merged."""
_MAX_PERIODS = 16
"""Beyond this, the shortest gaps between the periods of a merged trace are closed."""


def trace_removal(facts: Facts, at: int, actor: Actor, chain: Sequence[Inode]) -> list[Effect]:
    """Return the effects that record the permanent deletion of the last inode of a chain."""
    if not (keep := max(rule_of(chain, at).keep, rule_of(chain[:-1], at).keep)):
        return []
    nameless = _NamelessTraces(facts, Cause.ERASED, at)
    retained = retained_at(chain, Kind.DELETED, at, actor, at + keep * SECOND)
    nameless.add(with_inherited_gaps(chain[-1], chain[:-1]), retained)
    return nameless.effects()


def trace_purge(command: Purge, chains: Sequence[Sequence[Inode]], facts: Facts) -> list[Effect]:
    """Return the effects that record the unexpired entries among those at the ends of some hidden chains."""
    at, is_requested = command.at, command.reason is PurgeReason.REQUESTED
    chains = [chain for chain in chains if retained_of(chain[ITEM_DEPTH]).expires_at > at]
    chains = [chain for chain in chains if not is_unfinished(chain[ITEM_DEPTH])]  # no recovery would miss them
    effects: list[Effect] = []
    nameless = _NamelessTraces(facts, Cause.ERASED if is_requested else Cause.PURGED, at)
    for chain in chains:
        hidden = chain[ITEM_DEPTH:]
        inode, retained = with_inherited_gaps(hidden[-1], hidden[:-1]), retained_inside(hidden)
        if retained.kind not in HISTORY_KINDS:
            continue
        if is_requested or (command.shortage == "metadata" and not inode.is_directory):
            nameless.add(inode, retained)
        else:
            effects += add_trace(Cause.PURGED, at, inode, retained)
    return [*effects, *nameless.effects(), *(() if is_requested else _count(command, chains, facts))]


def _count(command: Purge, chains: Sequence[Sequence[Inode]], facts: Facts) -> list[Effect]:
    if not chains:
        return []
    at, name = command.at, LOST if command.reason is PurgeReason.LOST else command.shortage or "disk"
    stored = EARLY_PURGES.get(facts, name)
    old = EarlyPurges(at) if stored is None or stored.value.last_at + REPORT_PERIOD < at else stored.value
    files = [chain[-1] for chain in chains if not chain[-1].is_directory]
    size = sum(file.size for file in files)
    new = EarlyPurges(old.first_at, at, old.files + len(files), old.bytes + size)
    return [EARLY_PURGES.create(name, new) if stored is None else stored.replace(new)]


class _NamelessTraces:
    """The nameless traces that one command adds, merged with each other and with the stored ones."""

    def __init__(self, facts: Facts, cause: Cause, at: int) -> None:
        self._facts = facts
        self._cause = cause
        self._at = at
        self._traces: dict[object, Trace] = {}
        self._replaced: list[Effect] = []

    def add(self, inode: Inode, retained: Retained) -> None:
        """Add an entry that left its path as ``retained`` describes."""
        directory, bounds = paths.parent(retained.path), _bounds(with_explicit_periods(inode), retained)
        if retained.kind is not Kind.OVERWRITTEN and not rule_of(self._facts.chain(directory), self._at).overwrites:
            bounds[0] = min(bounds[0], inode.created_at)  # its earlier content has no item that would be missed
        is_own = _is_own_work(inode, retained)
        # Without a lineage and as a deleted entry, it cannot be connected to a file that still has the name.
        retained = replace(retained, path=paths.join(directory, NO_NAME), kind=Kind.DELETED, is_partial=False)
        grants = {name: value for name, value in (inode.headers or {}).items() if name == ACCESS_ATTRIBUTE}
        entry = replace(inode, blob=None, content_id=None, headers=grants | {RETAINED: retained.encode()})
        if is_own:
            entry = with_edits(entry, Edit(retained.actor, 0))
        key, size = _likeness(entry), inode.size
        if (other := self._traces.get(key) or self._take_stored(key, retained.path)) is not None:
            earlier, size = retained_of(other.entry), size + other.size
            bounds = _union(bounds, _bounds(other.entry, earlier))
            retained = replace(retained, at=bounds[-1], expires_at=max(retained.expires_at, earlier.expires_at))
        periods = msgspec.json.encode(bounds[:-1]).decode()
        headers = (entry.headers or {}) | {RETAINED: retained.encode(), RESTORED: periods}
        self._traces[key] = Trace(
            self._cause, self._at, replace(entry, created_at=bounds[0], headers=headers), size
        )

    def _take_stored(self, key: object, path: str) -> Trace | None:
        for stored in TRACES.scan(self._facts, index_name(path), _MAX_CANDIDATES):
            trace, retained = stored.value, retained_of(stored.value.entry)
            if trace.cause is self._cause and retained.expires_at > self._at and _likeness(trace.entry) == key:
                self._replaced += (stored.delete(), DropRecords(*key_range(trace_keys(trace)[1])))
                return trace
        return None

    def effects(self) -> list[Effect]:
        """Return the effects that store the traces."""
        effects = [*self._replaced]
        for each in self._traces.values():
            effects += add_trace(each.cause, each.at, each.entry, retained_of(each.entry), each.size)
        return effects


def _is_own_work(inode: Inode, retained: Retained) -> bool:
    """Return whether the actor that ended a content had written it, and took no earlier one away with it."""
    edits = edits_of(inode)
    if inode.is_directory or len(edits) != 1 or edits[0].actor != retained.actor:
        return False
    return not edits[0].age or inode.id != retained.file_id


def _likeness(entry: Inode) -> object:
    """Return everything that decides where a trace is found, who may see it, and whose rollback needs it."""
    retained, grants = retained_of(entry), (entry.headers or {}).get(ACCESS_ATTRIBUTE)
    place = retained.path, retained.ancestor_ids, retained.closed
    actors = (retained.actor, edits_of(entry)) if retained.credential else None
    return place, entry.type, entry.mode, entry.owner, grants, actors


def _bounds(inode: Inode, retained: Retained) -> list[int]:
    """Return the start and end of each period of an inode that has explicit ones."""
    return [*msgspec.json.decode((inode.headers or {})[RESTORED], type=list[int]), retained.at]


def _union(first: list[int], second: list[int]) -> list[int]:
    both, periods = first + second, list[list[int]]()
    for start, end in sorted(zip(both[::2], both[1::2], strict=True)):
        if periods and start <= periods[-1][1]:
            periods[-1][1] = max(periods[-1][1], end)
        else:
            periods.append([start, end])
    while len(periods) > _MAX_PERIODS:
        earlier, later = min(pairwise(periods), key=lambda pair: pair[1][0] - pair[0][1])
        periods.remove(later)
        earlier[1] = later[1]
    return [bound for period in periods for bound in period]
