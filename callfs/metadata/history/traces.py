"""
Traces: the records of entries that left a path without leaving an item there.

A trace has no content. It tells a rollback what to move back, or what it cannot restore, and it lasts as long as an
item would have. Its entry has the form of an item, so that it is found and judged by the same rules.
"""

import enum
from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from callfs import paths
from callfs.metadata.history.items import HISTORY_PATH, Kind, Retained, index_name, retained_of, version_of
from callfs.metadata.history.lineage import stay_of
from callfs.metadata.history.periods import first_since, with_explicit_periods
from callfs.metadata.records import DropRecords, RecordKind, SetRecord, key_range
from callfs.metadata.system_attributes import PUBLIC, RETAINED, Trait, names_with
from callfs.model import HISTORY_ID, ROOT_INODE, ROOT_INODE_ID, Inode

_KEPT_ATTRIBUTES = names_with(Trait.KEPT_IN_TRACE)
NO_NAME = "?"
"""The name of an erased entry."""
SUMMARY_NAME = "\U0010ffff"
"""The name of a summary. It sorts last, so that a running scan finds either the merged traces or the summary."""


class Cause(enum.Enum):
    """Why there is no item. The values are stored."""

    MOVED = "moved"
    """The entry was renamed or moved, or its item was restored."""
    PURGED = "purged"
    """The item was destroyed before it expired, although no user asked for that."""
    ERASED = "erased"
    """A user deleted the entry or its item permanently. The trace omits its name, which may be confidential."""
    MERGED = "merged"
    """The trace is the summary of others, which took too much space; see :mod:`callfs.jobs.purge.trace_purge`."""


class Trace(msgspec.Struct, frozen=True, array_like=True):
    """
    :param at: when the entry was moved or destroyed. Its ``:retained`` attribute says when it left its path.
    :param entry: the inode as it was, without its content and its users' attributes.
    :param size: the size of a file. A summary has 1 if it includes an early purge, and otherwise 0.
    """

    cause: Cause
    at: int
    entry: Inode
    size: int = 0

    @property
    def is_loss(self) -> bool:
        """Whether it records an early purge, or is the summary of one."""
        return self.cause is Cause.PURGED or (self.cause is Cause.MERGED and self.size > 0)


TRACES = RecordKind("trace", Trace)
"""The traces, named like the items in :data:`callfs.metadata.history.items.BY_PATH`."""
TRACE_ENDS = RecordKind("trace-end", str)
"""The name of each trace, named by its expiry in 16 hex digits and its version."""


def add_trace(
    cause: Cause, at: int, inode: Inode, retained: Retained, size: int | None = None, keeps_acl: bool = False
) -> tuple[DropRecords | SetRecord, ...]:
    """
    Return the effects that record a trace.

    :param retained: where and when the inode left its path. The trace ends at its ``expires_at``.
    :param size: the size, if the inode has no blob.
    :param keeps_acl: whether to record a file's ACL, which its move ends.
    """
    headers = with_explicit_periods(inode).headers or {}
    if cause is Cause.ERASED:
        retained = replace(retained, path=paths.join(paths.parent(retained.path), NO_NAME))
    kept = {name: headers[name] for name in _KEPT_ATTRIBUTES if name in headers}
    if keeps_acl and PUBLIC in headers:
        kept[PUBLIC] = headers[PUBLIC]
    version = version_of(inode.id, retained.at)
    entry = replace(
        inode,
        path=paths.join(HISTORY_PATH, version),
        parent_id=HISTORY_ID,
        content_type=None,
        blob=None,
        headers=kept | {RETAINED: retained.encode()},
    )
    records = _records(Trace(cause, at, entry, inode.size if size is None else size))
    # An inode can leave twice within one tick of the clock.
    return (*(DropRecords(*key_range(record.key)) for record in records), *records)


def summarize(traces: Sequence[Trace], directory_id: str, new_id: str) -> Trace:
    """Return a nameless trace in a common ancestor of some traces, whose one period covers all of theirs."""
    entries, places = [each.entry for each in traces], []
    for each in map(retained_of, entries):
        depth = (ROOT_INODE_ID, *each.ancestor_ids).index(directory_id)
        path = paths.join(tuple(paths.ancestors(each.path))[depth], SUMMARY_NAME)
        closed = tuple(pair for pair in each.closed if pair[0] <= depth)
        ids = each.ancestor_ids[:depth]
        places.append(Retained(path, Kind.DELETED, each.at, each.user, each.expires_at, new_id, ids, closed))
    retained = replace(
        max(places, key=lambda each: each.path),  # the directory may have had several paths
        at=max(each.at for each in places),
        expires_at=max(each.expires_at for each in places),
    )
    entry = replace(
        ROOT_INODE,
        id=new_id,
        path=paths.join(HISTORY_PATH, version_of(new_id, retained.at)),
        parent_id=HISTORY_ID,
        owner=entries[-1].owner,
        created_at=min(min(each.created_at, stay_of(each).document_since, first_since(each)) for each in entries),
        headers={RETAINED: retained.encode()},
    )
    size = int(any(each.is_loss for each in traces))
    return Trace(Cause.MERGED, max(each.at for each in traces), entry, size)


def replace_traces(traces: Sequence[Trace], summary: Trace) -> tuple[DropRecords | SetRecord, ...]:
    """Return the effects that replace some traces with their summary."""
    return (*(DropRecords(*key_range(key)) for each in traces for key in trace_keys(each)), *_records(summary))


def trace_keys(trace: Trace) -> list[str]:
    """Return the keys of the records of a trace."""
    return [record.key for record in _records(trace)]


def _records(trace: Trace) -> tuple[SetRecord, SetRecord]:
    retained, version = retained_of(trace.entry), paths.name(trace.entry.path)
    name = index_name(retained.path, version)
    return TRACES.create(name, trace), TRACE_ENDS.create(f"{retained.expires_at:016x}{version}", name)
