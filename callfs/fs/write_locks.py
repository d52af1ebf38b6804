"""WebDAV write locks: taking, refreshing, releasing and finding them, and deleting expired ones."""

import uuid
from contextlib import suppress

from msgspec import UNSET

from callfs.errors import Conflict
from callfs.fs.context import FileContext
from callfs.metadata.commands import Locked, LockPath, RefreshLock, UnlockPath, WriteLock, WriteRecords
from callfs.metadata.decisions.tree import lock_records
from callfs.metadata.decisions.tree.lock_records import LOCKS_BY_PATH
from callfs.metadata.decisions.tree.write_locks import covers
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import Principal
from callfs.paths import is_within
from callfs.storage.context import microseconds

_EXPIRY_BATCH_SIZE = 100


async def lock_path(
    context: FileContext,
    principal: Principal,
    path: str,
    seconds: float,
    exclusive: bool,
    deep: bool,
    owner: str,
    delivery: str | None = None,
) -> Locked:
    at = context.now()
    command = LockPath(
        at=at,
        principal=principal,
        path=path,
        token=uuid.UUID(bytes=context.token_bytes(16), version=4).urn,
        ends_at=at + microseconds(seconds),
        exclusive=exclusive,
        deep=deep,
        owner=owner,
        delivery=delivery or UNSET,
    )
    return await context.metadata.apply(command)


async def refresh_lock(
    context: FileContext, principal: Principal, path: str, tokens: tuple[str, ...], seconds: float
) -> Locked:
    at = context.now()
    command = RefreshLock(at=at, principal=principal, path=path, tokens=tokens, ends_at=at + microseconds(seconds))
    return await context.metadata.apply(command)


async def unlock_path(context: FileContext, principal: Principal, path: str, token: str) -> None:
    await context.metadata.apply(UnlockPath(at=context.now(), principal=principal, path=path, token=token))


async def locks_at(context: FileContext, path: str, below: bool = False) -> list[WriteLock]:
    """See :meth:`callfs.fs.filesystem.Filesystem.locks`."""
    metadata, at = context.metadata, context.now()
    chain = await metadata.get_chain(path)
    found: dict[str, WriteLock] = {}
    for prefix in lock_records.name_prefixes(chain, at, below and chain[-1].path == path):
        found |= {stored.value.token: stored.value async for stored in LOCKS_BY_PATH.read_all(metadata, prefix)}
    return [
        lock
        for lock in found.values()
        if lock.ends_at > at and (covers(lock, path) or (below and is_within(lock.path, path)))
    ]


async def delete_expired(metadata: IMetadataStore, at: int) -> None:
    """Delete the records of the locks that had expired by ``at``."""
    after = None
    while page := await LOCKS_BY_PATH.read_page(metadata, after=after, limit=_EXPIRY_BATCH_SIZE):
        after = page[-1].name
        if writes := tuple(lock_records.delete(lock for lock in page if lock.value.ends_at <= at)):
            with suppress(Conflict):  # another node or the lock's user was faster; the next run does the rest
                await metadata.apply(WriteRecords(at=at, lock="expired locks", writes=writes))
