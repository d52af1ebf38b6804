"""The changes that were in a Raft log at an upgrade, and that the new version has refused."""

import msgspec

from callfs.metadata.records import RecordKind


class RefusedChanges(msgspec.Struct, frozen=True):
    """
    The refused changes of one upgrade. The record raises an alarm until an administrator acknowledges it.

    :param examples: descriptions of the first changes.
    :param directory: the directory that has the content of the refused writes, if there were any.
    """

    count: int
    examples: tuple[str, ...]
    directory: str | None


REFUSED_CHANGES = RecordKind("job/refused", RefusedChanges)
