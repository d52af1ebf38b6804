"""
The guard against resuming that nodes before format 5 have in place of :mod:`callfs.metadata.upload_marks`.

Each user has a record of their latest replacements. It is written during a rolling upgrade, and is checked
afterward too, because the upgrade itself interrupts uploads.
"""

from contextlib import suppress

from callfs.errors import CallFSError, Conflict
from callfs.fs.context import FileContext
from callfs.metadata.commands import WriteRecords
from callfs.metadata.records import RecordKind
from callfs.model import Inode
from callfs.storage.context import microseconds

REPLACEMENTS = RecordKind("replacing", dict[str, int])
"""The start of each replacement, oldest first, by the state of the file. A record is named after its user."""

REMEMBER_SECONDS = 86_400
_MAX_ENTRIES = 64
_MAX_ATTEMPTS = 8


def _key(inode: Inode) -> str:
    return f"{inode.id} {inode.content_id} {inode.ctime}"


async def note_replacement(context: FileContext, user: str, inode: Inode) -> None:
    """Record that a user has started to replace a file. The upload does not depend on this succeeding."""
    with suppress(CallFSError):
        for _ in range(_MAX_ATTEMPTS):
            stored, now = await REPLACEMENTS.read(context.metadata, user), context.now()
            others = [each for each in ({} if stored is None else stored.value).items() if each[0] != _key(inode)]
            value = dict([*others, (_key(inode), now)][-_MAX_ENTRIES:])
            write = REPLACEMENTS.create(user, value) if stored is None else stored.replace(value)
            with suppress(Conflict):
                await context.metadata.apply(WriteRecords(at=now, lock=f"replacing {user}", writes=(write,)))
                return


async def check_not_resuming(context: FileContext, user: str, inode: Inode) -> None:
    """Raise :class:`Conflict` if the user has recently started to replace a file's content, and not finished."""
    stored = await REPLACEMENTS.read(context.metadata, user)
    started_at = None if stored is None else stored.value.get(_key(inode))
    if started_at is not None and context.now() < started_at + microseconds(REMEMBER_SECONDS):
        raise Conflict(
            f"an earlier upload to {inode.path} was interrupted, and the file still has its old content; upload it "
            "from the start instead of resuming"
        )
