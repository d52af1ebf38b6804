"""
Releases what a credential that has ended still holds, so that it blocks nobody's work.

:meth:`Endings.has_ended` is the one rule, however a key or session ends:

============================  ==================================================================================
Held                          Released
============================  ==================================================================================
Write lock                    By :func:`release_leftovers`: before a change to an account is acknowledged, and
                              periodically, which covers expiry and crashes
Multipart or shared upload    The same
Upload on a node's disk       By that node: periodically, and before it admits another upload of the user
Name of an exclusive open     By the next open that wants the name
============================  ==================================================================================

SFTP connections, request bodies and copies check their own key while they run. A path's lock is held only during a
commit. Upload marks and deliveries affect only their own key. Retention and legal holds never end with a key.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress

from callfs.errors import Conflict, NotFound
from callfs.fs.context import FileContext
from callfs.fs.open_multipart import UnfinishedMultipart
from callfs.metadata.accounts import KEYS, SESSIONS, USERS, is_session, session_expiry
from callfs.metadata.commands import WriteRecords
from callfs.metadata.decisions.tree import lock_records
from callfs.metadata.features import Feature
from callfs.storage.context import microseconds

RESUME_SECONDS = 86_400
"""How long an upload outlasts the expiry of its credential, so that its user can sign in again and resume it."""


class Endings:
    """The state of credentials during one pass. Each is read once."""

    def __init__(self, context: FileContext) -> None:
        self._context = context
        self._known: dict[tuple[str, int], bool] = {}

    async def has_ended(self, key_id: str | None, grace_seconds: int = 0) -> bool:
        """
        Return whether a key or session has ended for all nodes.

        :param key_id: ``None`` for a key in the configuration, which cannot be told from its user's other ones.
        :param grace_seconds: the time for which one that has only expired or been replaced does not count.
        """
        if key_id is None:
            return False
        if (key_id, grace_seconds) not in self._known:
            self._known[key_id, grace_seconds] = await self._read(key_id, microseconds(grace_seconds))
        return self._known[key_id, grace_seconds]

    async def is_abandoned(self, key_id: str | None) -> bool:
        """Return whether to delete an unfinished upload, given the last credential that added to it."""
        if not self._context.metadata.supports(Feature.FORMAT_6):
            return False  # older nodes do not record that another key has continued it
        return await self.has_ended(key_id, RESUME_SECONDS) and not await self._context.is_rewound()

    async def _read(self, key_id: str, grace: int) -> bool:
        context = self._context
        if await context.users.credential(key_id) is not None:
            return False
        # A refusal by this node is no proof, because it also depends on the node's configuration and clock.
        stored = await (SESSIONS if is_session(key_id) else KEYS).read(context.metadata, key_id)
        if stored is None:
            if is_session(key_id) and grace and session_expiry(key_id) <= context.credential_time():
                return session_expiry(key_id) + grace <= context.earliest()  # any sign-in deletes such records
            return True
        key, user = stored.value, await USERS.read(context.metadata, stored.value.user)
        if user is None or user.value.id != key.user_id or user.value.is_disabled:
            return True
        if key.replaced_at is not None and grace:
            return key.replaced_at + grace <= context.earliest()
        return key.session_epoch not in (None, user.value.session_epoch) or key.is_expired(
            context.earliest() - grace
        )


async def release_leftovers(context: FileContext, only: Collection[str] | None = None) -> None:
    """
    Delete the locks and the stored uploads of ended credentials. All nodes may do so concurrently.

    :param only: the record keys of the users, keys and sessions to check, or ``None`` for all.
    """

    def is_selected(user: str, key_id: str | None) -> bool:
        kind = SESSIONS if is_session(key_id) else KEYS
        return only is None or USERS.prefix + user in only or f"{kind.prefix}{key_id}" in only

    metadata, endings = context.metadata, Endings(context)
    if not metadata.supports(Feature.FORMAT_6):
        return
    async for lock in lock_records.LOCKS_BY_PATH.read_all(metadata):
        if is_selected(lock.value.user, lock.value.key_id) and await endings.has_ended(lock.value.key_id):
            writes = tuple(lock_records.delete([lock]))
            with suppress(Conflict):  # it was released, or another key has refreshed it
                await metadata.apply(WriteRecords(at=context.now(), lock="expired locks", writes=writes))
    for upload in await context.usage.uploads.all(metadata):
        if is_selected(upload.uploader.user, upload.last_key_id) and await endings.is_abandoned(upload.last_key_id):
            with suppress(NotFound):
                await UnfinishedMultipart(context).abort(upload.id)
