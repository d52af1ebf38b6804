"""Commits changes to accounts, so that every process honors a change once it is acknowledged."""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Literal

import msgspec
from twisted.internet.task import deferLater

from callfs.account_rules import is_numbered
from callfs.errors import (
    AuthenticationFailed,
    CallFSError,
    Conflict,
    NotFound,
    PermissionDenied,
    ServiceUnavailable,
)
from callfs.fs.context import FileContext
from callfs.fs.leftovers import release_locks
from callfs.fs.users import TRUST_SECONDS
from callfs.metadata.accounts import (
    FORMER_KEYS,
    IDENTITIES,
    KEYS,
    REVISION_NAME,
    REVISIONS,
    SESSIONS,
    USERS,
    FormerKey,
    User,
    is_name,
    is_session,
)
from callfs.metadata.commands import WriteRecords
from callfs.metadata.records import DropRecords, RecordKind, SetRecord, key_range
from callfs.model import INTERNAL_USER, Principal
from callfs.runtime.recovering import recovering

Write = SetRecord | DropRecords

SETTLE_SECONDS = TRUST_SECONDS + 0.2
"""The time after a commit by which no process trusts what it cached before."""

CALLER: ContextVar[Principal | None] = ContextVar("callfs_caller", default=None)
"""The sender of the current request, whose credentials must still be valid when a change is committed."""

_MAX_ATTEMPTS = 200


@dataclass(frozen=True)
class Change[R]:
    """
    The writes of one atomic change, and the result for its caller.

    :param invalidates: whether a process may have cached something that the change makes untrue.
    :param revision: the result of :func:`read_revision` from before the plan's reads, if the plan depends on the
        absence of a record. A compare-and-set alone would miss that the record was created and removed meanwhile.
    """

    result: R
    writes: Sequence[Write] = ()
    invalidates: bool = True
    revision: SetRecord | None = None


@dataclass(frozen=True)
class Account:
    """
    A user as read for a change.

    :param data: the stored record, or ``None`` for a user in the configuration who has none yet.
    :param at: the time of the change.
    """

    name: str
    user: User
    data: bytes | None
    at: int

    def replace(self, new: User | None) -> Iterator[Write]:
        """Yield the writes that replace or delete the record, and those that the identity and keys then need."""
        if new is not None and new.groups != self.user.groups:
            joined_at = self.user.joined_at | dict.fromkeys(set(new.groups) - set(self.user.groups), self.at)
            new = msgspec.structs.replace(
                new, joined_at={each: joined_at[each] for each in new.groups if each in joined_at}
            )
        if new is not None and new.ssh_keys:
            ssh_keys = {fingerprint: key_id for fingerprint, key_id in new.ssh_keys.items() if key_id in new.keys}
            new = msgspec.structs.replace(new, ssh_keys=ssh_keys)
        yield SetRecord(USERS.prefix + self.name, self.data, None if new is None else msgspec.msgpack.encode(new))
        identity, keys = (None, ()) if new is None else (new.identity, new.keys)
        if identity != self.user.identity:
            if self.user.identity is not None:
                yield drop(IDENTITIES, self.user.identity.record_name)
            if identity is not None:
                yield IDENTITIES.create(identity.record_name, self.name)
        yield from (drop(KEYS, key_id) for key_id in self.user.keys if key_id not in keys)


def drop[R](kind: RecordKind[R], name: str) -> DropRecords:
    """Return the write that deletes a record, whatever its value."""
    return DropRecords(*key_range(kind.prefix + name))


async def read_revision(context: FileContext) -> SetRecord:
    """Return a write that changes nothing, and that conflicts with every later change that invalidates."""
    stored = await REVISIONS.read(context.metadata, REVISION_NAME)
    data = None if stored is None else stored.data
    return SetRecord(REVISIONS.prefix + REVISION_NAME, data, data)


def _revision_writes[R](context: FileContext, change: Change[R]) -> Sequence[Write]:
    if not change.invalidates:
        return () if change.revision is None else (change.revision,)
    new = REVISIONS.create(REVISION_NAME, context.token_bytes(16))
    if change.revision is None:
        return drop(REVISIONS, REVISION_NAME), new
    return (msgspec.structs.replace(new, old=change.revision.old),)


def blank_user(context: FileContext, name: str) -> User:
    """Return a new record without any settings."""
    configured_on = None if context.users.configured(name) is None else context.settings.instance_id
    return User(id=context.token_bytes(8).hex(), created_at=context.now(), configured_on=configured_on)


async def read_account(context: FileContext, name: str) -> Account:
    """
    Read a user for a change.

    :raises NotFound: the user does not exist.
    :raises Conflict: the name belongs both to a stored user and to a user in the configuration.
    """
    stored = await USERS.read(context.metadata, name) if is_name(name) else None
    if stored is not None and context.users.applies(name, stored.value):
        return Account(name, stored.value, stored.data, context.now())
    if name == INTERNAL_USER or context.users.configured(name) is None:
        raise no_such_user(name)
    if stored is not None:
        raise Conflict(f"{name} is both a stored user and a user in the configuration; remove one of them")
    return Account(name, blank_user(context, name), None, context.now())


async def _guard_caller(context: FileContext, writes: Sequence[Write]) -> Sequence[Write]:
    """
    Check the :data:`CALLER`, and return the write that makes a change conflict with the end of their credentials.

    A request is authenticated from a cache, so it could otherwise undo the change that ended them.

    :raises AuthenticationFailed: they have ended.
    :raises PermissionDenied: the caller has been demoted.
    """
    caller = CALLER.get()
    if caller is None or caller.key_id is None:
        return ()
    stored = await (SESSIONS if is_session(caller.key_id) else KEYS).read(context.metadata, caller.key_id)
    user = await context.users.record(caller.user)
    if (
        stored is None
        or user is None
        or user.is_disabled
        or (is_session(caller.key_id) and stored.value.session_epoch != user.session_epoch)
    ):
        raise AuthenticationFailed("the credentials are no longer valid")
    if caller.is_admin and not (context.users.configured(caller.user) or user).is_admin:
        raise PermissionDenied("you are no longer an administrator")
    is_written = any(isinstance(each, SetRecord) and each.key == stored.key for each in writes)
    return () if is_written else (stored.replace(stored.value),)


def _ended_records(writes: Sequence[Write]) -> set[str]:
    """Return the record keys of the deleted keys and sessions, and of the users who are signed out or disabled."""
    ended = set()
    for write in writes:
        if isinstance(write, DropRecords):
            if write.key is not None and write.key.startswith((KEYS.prefix, SESSIONS.prefix)):
                ended.add(write.key)
        elif write.key.startswith(USERS.prefix) and write.old is not None and write.new is not None:
            old, new = (msgspec.msgpack.decode(each, type=User) for each in (write.old, write.new))
            if new.is_disabled or new.session_epoch != old.session_epoch:
                ended.add(write.key)
    return ended


async def _keep_labels(context: FileContext, writes: Sequence[Write]) -> Sequence[Write]:
    """Return the writes that let the history name the keys and sessions that a change deletes."""
    kept: list[Write] = []
    for write in writes:
        for kind in (KEYS, SESSIONS):
            if isinstance(write, DropRecords) and write.start.startswith(kind.prefix):
                for each in kind.decode(await context.metadata.records(write.start, write.end)):
                    key = each.value
                    kept += FORMER_KEYS.put(each.name, FormerKey(key.user, key.user_id, key.label, context.now()))
    return kept


def no_such_user(name: str) -> NotFound:
    """Return the error for an unknown user."""
    return NotFound(f"there is no user {name[:64]}; 'callfs user list' shows all users")


def defined_in_configuration(name: str, verb: Literal["rotate", "remove"]) -> Conflict:
    """Return the error for a command of ``callfs user`` that needs a change of the configuration."""
    advice = f"run 'callfs user {verb}' on each node"
    if is_numbered(name):
        advice = f"{'replace' if verb == 'rotate' else verb} their key in auth.api_keys, and reload the service"
    return Conflict(f"{name} is defined in the configuration; {advice}")


@recovering  # a recovery begins with a sign-in and the revocation of a key
async def commit[R](context: FileContext, plan: Callable[[], Awaitable[Change[R]]], settle: bool = True) -> R:
    """
    Plan a change and commit it, planning again after a write conflict.

    :param settle: whether to return only once the change is in effect in every process. A change without writes
        waits too, because it may repeat one whose response was lost.
    """
    for _ in range(_MAX_ATTEMPTS):
        change = await plan()
        writes = tuple(change.writes)
        if writes:
            writes = (*await _guard_caller(context, writes), *writes, *await _keep_labels(context, writes))
            writes += tuple(_revision_writes(context, change))
        try:
            if writes:
                await context.metadata.apply(WriteRecords(at=context.now(), lock="accounts", writes=writes))
        except Conflict:
            continue
        if change.invalidates and settle:
            await deferLater(context.clock, SETTLE_SECONDS)
            if ended := _ended_records(writes):
                with suppress(CallFSError):  # the change holds, and a job repeats this
                    await release_locks(context, ended)
        return change.result
    raise ServiceUnavailable("too many concurrent changes to this account; try again")
