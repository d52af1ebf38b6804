"""The stored records of webhooks. Exports contain the webhooks, but not their progress or the lease."""

import msgspec

from callfs.fs.changes.filters import NO_FILTER, ChangeFilter
from callfs.metadata.commands import WriteRecords
from callfs.metadata.records import DropRecords, RecordKind, SetRecord
from callfs.model import ROOT_USER, Principal

READER = Principal(ROOT_USER, is_admin=True)
"""The principal whose view of the feed webhooks receive."""


class Hook(msgspec.Struct, frozen=True, kw_only=True):
    """
    A webhook. The name of its record is its ID.

    :param fingerprint: the fingerprint of the master secret that its signing secret is derived from.
    :param revision: incremented to make the delivering node start again without waiting for a retry.
    """

    id: str
    url: str
    path: str
    fingerprint: str
    created_by: str
    created_at: int
    is_disabled: bool = False
    revision: int = 0
    only: ChangeFilter = NO_FILTER


class Progress(msgspec.Struct, frozen=True):
    """
    How far a webhook has been delivered.

    :param cursor: every change up to this cursor has been delivered. Unrelated changes advance it periodically.
    :param error: why the last attempt failed, or ``None`` if it succeeded.
    :param reset_at: the time of a ``reset`` message that must be delivered before the next change.
    :param delivered_at: when the receiver last accepted a message other than a test.
    :param failing_since: the first failure of the current message. It is ``None`` without an error.
    """

    cursor: str
    error: str | None = None
    reset_at: int | None = None
    delivered_at: int | None = None
    failing_since: int | None = None

    def advanced_to(self, cursor: str) -> Progress:
        """Return the progress at another cursor, at which no message has been tried yet."""
        return Progress(cursor, delivered_at=self.delivered_at)


HOOKS = RecordKind("hook", Hook)
PROGRESS = RecordKind("job/webhook", Progress)


def write(at: int, name: str, *writes: SetRecord | DropRecords) -> WriteRecords:
    """Return the command that changes the records of the webhook with this name."""
    return WriteRecords(at=at, lock=f"webhook {name}", writes=writes)
