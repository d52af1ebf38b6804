"""Tracks in-progress directory copies, so that a dead node's leftovers can be told from user directories."""

from callfs.metadata.commands import NoteCopy
from callfs.metadata.decisions.effects import Decision
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.records import RecordKind

COPY_LEASES = RecordKind("copy", int)
"""The time at which a copy counts as abandoned, by the ID of its temporary directory."""


def note_copy(command: NoteCopy, facts: Facts) -> Decision:
    """Decide :class:`NoteCopy`."""
    lease = COPY_LEASES.get(facts, command.inode_id)
    if lease is not None:
        return Decision(None, (lease.replace(command.ends_at) if command.ends_at else lease.delete(),))
    return Decision(None, (COPY_LEASES.create(command.inode_id, command.ends_at),) if command.ends_at else ())
