"""
Releases what a credential that has ended still holds, so that it blocks nobody's work.

:meth:`Endings.has_ended` is the one rule, however a key or session ends:

============================  ==================================================================================
Held                          Released
============================  ==================================================================================
Write lock                    By :func:`release_locks`: before a change to an account is acknowledged, and
                              periodically, which covers expiry and crashes
Unfinished upload             Only once a quota, a limit or a disk needs its place. Until then, its user can
                              resume it with another credential, as after a key rotation.
Name of an exclusive open     By the next open that wants the name
============================  ==================================================================================

SFTP connections, request bodies and copies check their own key while they run. A path's lock is held only during a
commit. Upload marks and deliveries affect only their own key. Retention and legal holds never end with a key.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable
from contextlib import suppress
from typing import NamedTuple

from callfs import paths
from callfs.errors import Conflict, NotFound, QuotaExceeded, RateLimited
from callfs.fs.context import FileContext
from callfs.fs.open_multipart import UnfinishedMultipart
from callfs.fs.upload_limits import Uploader
from callfs.fs.usage.open_uploads import UploadSummary
from callfs.metadata.accounts import KEYS, SESSIONS, USERS, is_session
from callfs.metadata.commands import WriteRecords
from callfs.metadata.decisions.tree import lock_records
from callfs.model import Principal

_MAX_ROUNDS = 4
"""The number of times that one admission makes room. Other requests can keep changing its refusal."""


class Endings:
    """The state of credentials during one pass. Each is read once."""

    def __init__(self, context: FileContext) -> None:
        self._context = context
        self._known: dict[str, bool] = {}

    async def has_ended(self, key_id: str | None) -> bool:
        """
        Return whether a key or session has ended for all nodes.

        :param key_id: ``None`` for a key in the configuration, which cannot be told from its user's other ones.
        """
        if key_id is None:
            return False
        if key_id not in self._known:
            self._known[key_id] = await self._read(key_id)
        return self._known[key_id]

    async def is_abandoned(self, key_id: str | None) -> bool:
        """Return whether an unfinished upload must make way, given the last credential that added to it."""
        return await self.has_ended(key_id) and not await self._context.is_rewound()

    async def _read(self, key_id: str) -> bool:
        context = self._context
        if await context.users.credential(key_id) is not None:
            return False
        # A refusal by this node is no proof, because it also depends on the node's configuration and clock.
        stored = await (SESSIONS if is_session(key_id) else KEYS).read(context.metadata, key_id)
        if stored is None:
            return True
        key, user = stored.value, await USERS.read(context.metadata, stored.value.user)
        if user is None or user.value.id != key.user_id or user.value.is_disabled:
            return True
        return key.session_epoch not in (None, user.value.session_epoch) or key.is_expired(context.earliest())


async def release_locks(context: FileContext, only: Collection[str] | None = None) -> None:
    """
    Delete the locks of ended credentials. All nodes may do so concurrently.

    :param only: the record keys of the users, keys and sessions to check, or ``None`` for all.
    """

    def is_selected(user: str, key_id: str | None) -> bool:
        kind = SESSIONS if is_session(key_id) else KEYS
        return only is None or USERS.prefix + user in only or f"{kind.prefix}{key_id}" in only

    metadata, endings = context.metadata, Endings(context)
    async for lock in lock_records.LOCKS_BY_PATH.read_all(metadata):
        if is_selected(lock.value.user, lock.value.key_id) and await endings.has_ended(lock.value.key_id):
            writes = tuple(lock_records.delete([lock]))
            with suppress(Conflict):  # it was released, or another key has refreshed it
                await metadata.apply(WriteRecords(at=context.now(), lock="expired locks", writes=writes))


class Claim(NamedTuple):
    """What an unfinished upload counts against a refused request."""

    id: str
    path: str
    size: int
    last_key_id: str | None


def refusing_directory(refusal: QuotaExceeded | RateLimited) -> str:
    """Return the directory that contains all uploads which can cause a refusal."""
    return (isinstance(refusal, QuotaExceeded) and refusal.excess and refusal.excess[0]) or paths.ROOT


async def in_the_way(
    context: FileContext,
    refusal: QuotaExceeded | RateLimited,
    claims: Iterable[Claim],
    superseded: Collection[str] = (),
) -> list[str]:
    """
    Return the IDs of enough abandoned uploads to end a refusal, or none if all of them would not suffice.

    :param superseded: the IDs of further uploads that count as abandoned; see :mod:`callfs.fs.uploads.superseded`.
    """
    if (excess := refusal.excess if isinstance(refusal, QuotaExceeded) else ("", "files", 1)) is None:
        return []
    (directory, unit, missing), endings, found = excess, Endings(context), []
    for claim in claims:
        weight = claim.size if unit == "bytes" else 1
        counts = weight and (not directory or paths.is_within(claim.path, directory))
        if counts and (claim.id in superseded or await endings.is_abandoned(claim.last_key_id)):
            found.append(claim.id)
            if (missing := missing - weight) <= 0:
                return found
    return []


async def make_room(
    context: FileContext,
    refusal: QuotaExceeded | RateLimited,
    principal: Principal,
    continued_id: str = "",
    is_new_shared: bool = False,
    superseded: Collection[str] = (),
) -> bool:
    """
    Abort the abandoned stored uploads that cause a refusal, and return whether there were any.

    :param continued_id: the upload to which a part was to be added. It shares a directory's quota with all others.
    :param is_new_shared: whether a shared upload was refused. The declared sizes of its user's other ones count.
    :param superseded: see :func:`in_the_way`.
    """
    is_of_directory = isinstance(refusal, QuotaExceeded) and bool(refusal.excess and refusal.excess[0])
    claims, of_everyone = [], is_of_directory and bool(continued_id)
    is_of_root = of_everyone and refusing_directory(refusal) == paths.ROOT
    # The root's sum includes the uploads of former buckets, if a crash has prevented their removal.
    if is_of_root and await UnfinishedMultipart(context).remove_orphans():
        return True  # the next refusal tells what is still missing
    for upload in await _suspects(context, refusal, principal, of_everyone, superseded):
        is_own = upload.uploader.user == principal.user
        is_reserved = is_new_shared and is_own and upload.is_shared
        if upload.id != continued_id and (is_reserved or (continued_id if is_of_directory else is_own)):
            size = upload.claimed_bytes if is_reserved else upload.parts.bytes
            claims.append(Claim(upload.id, upload.path, size, upload.last_key_id))
    for upload_id in (found := await in_the_way(context, refusal, claims, superseded)):
        with suppress(NotFound):
            await UnfinishedMultipart(context).abort(upload_id)
    return bool(found)


async def _suspects(
    context: FileContext,
    refusal: QuotaExceeded | RateLimited,
    principal: Principal,
    of_everyone: bool,
    superseded: Collection[str],
) -> list[UploadSummary]:
    """Return the stored uploads that may both cause a refusal and have to make way, oldest first."""
    metadata, uploads = context.metadata, context.usage.uploads
    if isinstance(refusal, RateLimited):
        return sorted(await uploads.of(metadata, Uploader.of(principal)))
    user, endings = None if of_everyone else principal.user, Endings(context)
    found: dict[str, UploadSummary] = {}
    for index, place in await uploads.indexes_of(metadata, refusing_directory(refusal)):
        abandoned = await index.maybe_abandoned(place, user, endings.is_abandoned)
        found |= {each.id: each for each in (*abandoned, *map(index.get, superseded)) if each is not None}
    return sorted(found.values())


async def with_room[R](
    context: FileContext,
    admit: Callable[[], Awaitable[R]],
    principal: Principal,
    continued_id: str = "",
    is_new_shared: bool = False,
) -> R:
    """Run an admission check, and call :func:`make_room` if a quota or limit refuses."""
    return await admit_making_room(
        admit, lambda refusal: make_room(context, refusal, principal, continued_id, is_new_shared)
    )


async def admit_making_room[R](
    admit: Callable[[], Awaitable[R]], remove: Callable[[QuotaExceeded | RateLimited], Awaitable[bool]]
) -> R:
    """
    Run an admission check until it passes, or repeats a refusal for which nothing could be removed.

    Finding nothing to remove does not confirm a refusal, because a parallel request may have just made room.

    :param remove: removes uploads that cause a refusal, and returns whether there were any.
    """
    fruitless: list[tuple[str, str, int] | None] = []
    for _ in range(_MAX_ROUNDS):
        try:
            return await admit()
        except (QuotaExceeded, RateLimited) as refusal:
            excess = refusal.excess if isinstance(refusal, QuotaExceeded) else None
            if excess in fruitless:
                raise
            fruitless = [] if await remove(refusal) else [excess]
    return await admit()
