"""
Lets a key with the level ``append`` finish an upload that takes several requests.

A *delivery* begins when a session creates an entry that its key may not change. It ends with that session, after
:data:`FILE_SECONDS`, or when anybody else changes the entry. Until then, these steps are allowed:

============  =====================================  ===============================================
Step          The session that created the entry     Other sessions of the key, as in rclone's pool
============  =====================================  ===============================================
``FILL``      An empty file                          The same
``SET_TIME``  A file or directory                    The same
``LOCK``      A file                                 The same
``SET_MODE``  A file or directory                    Never
``RENAME``    A file, to a free name                 Only a file with a temporary name
``REMOVE``    A file with a temporary name           The same
============  =====================================  ===============================================

A rename puts a file in place, and only its attributes can be set afterward. No step therefore destroys content that
has arrived under its final name.

Other sessions may be on other nodes, so each delivery has a record. It is named by the entry's stamp, which the
command compares again; see :mod:`callfs.metadata.decisions.tree.deliveries`.
"""

import enum
import re
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from itertools import batched
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from callfs import paths
from callfs.errors import CallFSError, PermissionDenied
from callfs.fs.context import FileContext
from callfs.metadata.commands import MAX_RECORD_WRITES, WriteRecords
from callfs.metadata.decisions.tree.deliveries import MAX_EMPTY_TIME, stamp_of
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import DropRecords, RecordKind, SetRecord, key_range
from callfs.model import Inode, Principal
from callfs.storage.context import microseconds

FILE_SECONDS = 600
"""How long the delivery of a file lasts after its content was last written."""
DIRECTORY_SECONDS = 86_400
"""The same for a directory, whose attributes a client sets only after it has uploaded the whole tree."""
MAX_DELIVERIES = 1000
"""Maximum number of files, and of directories, that a session is delivering. A further one ends the oldest."""

_TEMPORARY_NAME = re.compile(r".*\.(filepart|partial|part|tmp)|\..+[.-][a-z0-9]{6}", re.IGNORECASE)
"""The second form is that of rsync and GIO."""


class Step(enum.Enum):
    """A request that continues an upload."""

    FILL = enum.auto()
    SET_TIME = enum.auto()
    LOCK = enum.auto()
    SET_MODE = enum.auto()
    RENAME = enum.auto()
    REMOVE = enum.auto()


class _Terms(msgspec.Struct, frozen=True):
    """The key to which a delivery belongs, and its progress."""

    user: str
    key_id: str | None
    expires_at: int
    is_renamed: bool = False


class _Delivery(NamedTuple):
    """A delivery as one session knows it."""

    stamp: str
    content_id: str | None
    terms: _Terms
    is_creator: bool


DELIVERIES = RecordKind("job/delivery", _Terms)


class Deliveries:
    """The deliveries of one session. A front end without sessions uses a new instance for each request."""

    def __init__(self, context: FileContext) -> None:
        self._context = context
        self._files: dict[str, _Delivery] = {}
        self._directories: dict[str, _Delivery] = {}
        """Both are keyed by inode ID, and ordered by the session's last change."""

    async def note(self, principal: Principal, inode: Inode, file_seconds: float = FILE_SECONDS) -> None:
        """Record that the session has created an entry that it may not change, or has published its content."""
        earlier = self._table_of(inode).get(inode.id)
        seconds = DIRECTORY_SECONDS if inode.is_directory else file_seconds
        is_renamed = earlier is not None and earlier.terms.is_renamed
        expires_at = self._context.now() + microseconds(seconds)
        if not inode.size:
            expires_at = min(expires_at, inode.created_at + MAX_EMPTY_TIME)
        terms = _Terms(principal.user, principal.key_id, expires_at, is_renamed)
        await self._keep(inode, terms, is_creator=earlier is None or earlier.is_creator)

    def own_stamp(self, file: Inode) -> str | None:
        """Return the stamp with which the session left a file. A handle that stays open can append with it."""
        delivery = self._files.get(file.id)
        if delivery is None or delivery.content_id != file.content_id:
            return None
        return delivery.stamp

    def note_write(self, file: Inode) -> None:
        """Prolong the delivery of a file that the session is still writing."""
        if (delivery := self._files.pop(file.id, None)) is not None:
            terms = replace(delivery.terms, expires_at=self._context.now() + microseconds(FILE_SECONDS))
            self._files[file.id] = delivery._replace(terms=terms)

    async def stamp_for(self, principal: Principal, path: str, step: Step) -> str | None:
        """Return the stamp with which the principal may take a step, if an entry's delivery allows it."""
        delivery = await self._allowing(principal, path, step)
        return None if delivery is None else delivery.stamp

    async def attempt[R: Inode | None](
        self, principal: Principal, path: str, step: Step, operation: Callable[[str | None], Awaitable[R]]
    ) -> R:
        """
        Run an operation. If the principal's level is too low, repeat it as a step of the entry's delivery.

        :param operation: takes the value for ``Preconditions.delivery``, and returns the entry if it remains.
        """
        try:
            return await operation(None)
        except PermissionDenied:
            if (delivery := await self._allowing(principal, path, step)) is None:
                raise
        result = await operation(delivery.stamp)
        if result is not None:
            terms = replace(delivery.terms, is_renamed=delivery.terms.is_renamed or step is Step.RENAME)
            await self._keep(result, terms, delivery.is_creator)
        return result

    async def end(self) -> None:
        """End the deliveries of the session."""
        for table in (self._files, self._directories):
            await _write(
                self._context.metadata, self._context.now(), [_drop(each.stamp) for each in table.values()]
            )
            table.clear()

    def _table_of(self, inode: Inode) -> dict[str, _Delivery]:
        return self._directories if inode.is_directory else self._files

    async def _allowing(self, principal: Principal, path: str, step: Step) -> _Delivery | None:
        inode = await self._context.metadata.get(path)
        if inode is None or (delivery := await self._find(principal, inode)) is None:
            return None
        return delivery if _allows(delivery, inode, step) else None

    async def _find(self, principal: Principal, inode: Inode) -> _Delivery | None:
        stamp, delivery = stamp_of(inode), self._table_of(inode).get(inode.id)
        if delivery is None or delivery.stamp != stamp:
            if (stored := await DELIVERIES.read(self._context.metadata, stamp)) is None:
                return None
            delivery = _Delivery(stamp, inode.content_id, stored.value, is_creator=False)
        terms = delivery.terms
        is_own = (terms.user, terms.key_id) == (principal.user, principal.key_id)
        if not is_own or self._context.now() >= terms.expires_at:
            return None
        return delivery

    async def _keep(self, inode: Inode, terms: _Terms, is_creator: bool) -> None:
        table, stamp = self._table_of(inode), stamp_of(inode)
        writes: list[SetRecord | DropRecords] = [*DELIVERIES.put(stamp, terms)]
        ended = table.pop(inode.id, None)
        if len(table) >= MAX_DELIVERIES:
            ended = table.pop(next(iter(table)))
        if ended is not None and ended.stamp != stamp:
            writes.append(_drop(ended.stamp))
        table[inode.id] = _Delivery(stamp, inode.content_id, terms, is_creator)
        await _write(self._context.metadata, self._context.now(), writes)


def _allows(delivery: _Delivery, inode: Inode, step: Step) -> bool:
    """Apply the table in the module's docstring."""
    if step is Step.SET_TIME:
        return True
    if step is Step.SET_MODE:
        return delivery.is_creator
    if inode.is_directory or delivery.terms.is_renamed:
        return False
    if step is Step.LOCK:
        return True
    if step is Step.FILL:
        return inode.size == 0
    if step is Step.RENAME and delivery.is_creator:
        return True
    return _TEMPORARY_NAME.fullmatch(paths.name(inode.path)) is not None


def _drop(stamp: str) -> DropRecords:
    return DropRecords(*key_range(DELIVERIES.prefix + stamp))


async def _write(metadata: IMetadataStore, at: int, writes: Sequence[SetRecord | DropRecords]) -> None:
    """Change records if possible. A missing one only refuses other sessions, and one that remains expires."""
    for batch in batched(writes, MAX_RECORD_WRITES, strict=False):
        with suppress(CallFSError):
            await metadata.apply(WriteRecords(at=at, lock=batch[0].key or DELIVERIES.prefix, writes=batch))


async def delete_expired_deliveries(metadata: IMetadataStore, earliest: int) -> None:
    """Delete the records that had expired at a time, and that no session has deleted at its end."""
    after = None
    while page := await DELIVERIES.read_page(metadata, after=after):
        after = page[-1].name
        await _write(metadata, earliest, [_drop(each.name) for each in page if each.value.expires_at < earliest])
