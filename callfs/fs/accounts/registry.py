"""Adds, lists, changes and removes users. Any node can do this."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from msgspec.structs import replace

from callfs.errors import Conflict
from callfs.fs.accounts.display_names import DisplayNames
from callfs.fs.accounts.groups import Groups
from callfs.fs.accounts.homes import HOMES, create_home
from callfs.fs.accounts.invitations import Invitations
from callfs.fs.accounts.keys import Keys, first_key
from callfs.fs.accounts.last_use import LastUse
from callfs.fs.accounts.namesakes import check_unused, inheritance_warning, removal_warning
from callfs.fs.accounts.second_factors import SecondFactors
from callfs.fs.accounts.sessions import Sessions
from callfs.fs.accounts.writer import (
    Account,
    Change,
    Write,
    blank_user,
    commit,
    defined_in_configuration,
    no_such_user,
    read_account,
    read_revision,
)
from callfs.fs.context import FileContext
from callfs.fs.history_allowance import grace_writes
from callfs.fs.open_multipart import UnfinishedMultipart
from callfs.grants import USER
from callfs.metadata.accounts import IDENTITIES, KEYS, REMOVED_USERS, USERS, Identity, User, check_name, is_name
from callfs.metadata.configured_users import CONFIGURED_USERS
from callfs.metadata.decisions.tree import lock_records
from callfs.metadata.records import Stored


@dataclass(frozen=True)
class NewUser:
    """
    A user who was just added.

    :param token: the user's first key, if one was requested.
    :param home: the path of the home directory, or ``None`` if ``warning`` says why there is none.
    :param warning: also says what the user inherits from an earlier one of the same name.
    """

    user: User
    token: str | None
    home: str | None
    warning: str | None


class Accounts:
    """
    The management of users. The caller checks permissions.

    :param revoke_links: revokes all links of a user, or raises.
    :param on_removed: called after a user was removed.
    :ivar groups: the management of groups.
    :ivar keys: the management of keys and sessions.
    """

    def __init__(
        self,
        context: FileContext,
        revoke_links: Callable[[str], Awaitable[None]],
        on_removed: Callable[[], None],
    ) -> None:
        self._context = context
        self._revoke_links = revoke_links
        self._on_removed = on_removed
        self.groups = Groups(context)
        self.keys = Keys(context)
        self.last_use = LastUse(context)
        self.sessions = Sessions(context, self.keys)
        self.second_factors = SecondFactors(context)
        self.invitations = Invitations(context)
        self.display_names = DisplayNames(context)

    async def get(self, name: str) -> User:
        """Return a user's record. Raises the errors of :func:`callfs.fs.accounts.writer.read_account`."""
        return (await read_account(self._context, name)).user

    async def ensure_record(self, name: str) -> User:
        """Return a user's record, and store a blank one for a user in the configuration who has none."""

        async def plan() -> Change[User]:
            account = await read_account(self._context, name)
            writes = tuple(account.replace(account.user)) if account.data is None else ()
            return Change(account.user, writes, invalidates=False)

        return await commit(self._context, plan)

    async def all(self) -> dict[str, User]:
        """Return the records of all users by name. A user in the configuration who has none gets a blank one."""
        context = self._context
        found = {each.user: blank_user(context, each.user) for each in context.users.with_api_keys()}
        async for stored in USERS.read_all(context.metadata):
            if context.users.applies(stored.name, stored.value):
                found[stored.name] = stored.value
        return dict(sorted(found.items()))

    async def find(self, identity: Identity) -> str | None:
        """Return the name of the user who has this identity."""
        stored = await IDENTITIES.read(self._context.metadata, identity.record_name)
        return None if stored is None else stored.value

    async def add(
        self,
        name: str,
        settings: Callable[[User], User] = lambda user: user,
        with_key: bool = True,
        may_reuse: bool = False,
    ) -> NewUser:
        """
        Add a stored user and create their home directory.

        :param settings: returns the new record, given a blank one.
        :param may_reuse: whether the user may inherit what an earlier user left under the name.
        :raises callfs.errors.BadRequest: the name is malformed or reserved.
        :raises Conflict: the name or the identity is taken, or the name was used before.
        """
        context = self._context
        check_name("user", name)

        async def plan() -> Change[tuple[User, str | None]]:
            revision = await read_revision(context)
            old = await USERS.read(context.metadata, name)
            if context.users.configured(name) is not None or (old is not None and old.value.configured_on is None):
                raise Conflict(f"user {name} already exists; 'callfs user rotate {name}' generates a new key")
            if not may_reuse:
                await check_unused(context, USER + name)
            # A user who was removed from the configuration has left these behind.
            await self._revoke_links(name)
            blank = blank_user(context, name)
            now = context.now()
            account = Account(name, blank, None, now) if old is None else Account(name, old.value, old.data, now)
            new = first_key(context, name, blank)
            user = replace(settings(blank), keys=(new.id,) if with_key else ())
            await self._check(account, user)
            if user.identity is not None and await context.metadata.get(f"{HOMES}/{name}") is not None:
                raise Conflict(f"{HOMES}/{name} exists")  # nobody would see the warning about a missing home
            writes = (*account.replace(user), *(KEYS.create(each, new.key) for each in user.keys))
            token = new.token if with_key else None
            return Change((user, token), writes, invalidates=old is not None, revision=revision)

        inherited = await inheritance_warning(context, USER + name) if may_reuse else None
        user, token = await commit(context, plan)
        home, problem = await create_home(context, name)
        return NewUser(user, token, home, "; ".join(filter(None, (problem, inherited))) or None)

    async def change(self, name: str, change: Callable[[User], User]) -> User:
        """
        Change a user's record, and return it once the change is in effect everywhere.

        :param change: returns the new record, given the current one. It may be called more than once.
        :raises callfs.errors.NotFound: the user does not exist.
        :raises Conflict: the identity is taken, or the change needs a stored user.
        """

        async def plan() -> Change[User]:
            account = await read_account(self._context, name)
            user = change(account.user)
            if user.configured_on is not None and (user.is_admin or user.is_disabled or user.is_restricted):
                raise Conflict(
                    f"{name} is defined in the configuration, which alone decides their role; "
                    "only their groups, quota and keys can be changed here"
                )
            await self._check(account, user)
            is_stored = user == account.user and account.data is not None
            grace = await grace_writes(self._context, name, account.user.quota, user.quota)
            return Change(user, () if is_stored else (*account.replace(user), *grace))

        return await commit(self._context, plan)

    async def remove(self, name: str) -> str | None:
        """
        Remove a stored user with their keys, memberships, links, locks and uploads. Files and grants stay.

        If this fails midway, the user is left disabled. A user who has left this node's configuration, and is
        therefore only suspended, can be removed too.

        :return: a warning about what stays with the name, if anything does.
        :raises callfs.errors.NotFound: the user does not exist.
        :raises Conflict: the user is in the configuration.
        """
        if await self._is_suspended(name):
            await self.forget_configured(name)
            return await removal_warning(self._context, USER + name)

        async def disable() -> Change[str]:
            stored = await self._read(name)
            if stored is not None and stored.value.configured_on is None:
                disabled = replace(stored.value, is_disabled=True, invitation=None)
                return Change(stored.value.id, (stored.replace(disabled),))
            if self._context.users.configured(name) is None:
                raise no_such_user(name)
            raise defined_in_configuration(name, "remove")

        user_id = await commit(self._context, disable)
        warning = await removal_warning(self._context, USER + name)
        # The links and locks under this name are those of the user in the configuration, if there is one.
        if self._context.users.configured(name) is None:
            await self._revoke_links(name)
            await self._release_locks(name)
            await UnfinishedMultipart(self._context).remove_of_user(name)
        await self._delete(name, lambda user: user.id == user_id)
        self._on_removed()
        return warning

    async def suspend_configured(self, name: str) -> None:
        """Release the locks of a user whom no node's configuration has any longer. Everything else stays."""
        if not await self._context.users.is_stored(name):
            await self._release_locks(name)

    async def forget_configured(self, name: str) -> None:
        """Delete the record, keys, links, locks and uploads of a user who has left the configuration."""
        # The name may only have hidden a stored user.
        if not await self._context.users.is_stored(name):
            await self._revoke_links(name)
            await self._release_locks(name)
            await UnfinishedMultipart(self._context).remove_of_user(name)
            await self._delete(name, lambda user: user.configured_on is not None)

    async def _is_suspended(self, name: str) -> bool:
        """Return whether a name is that of a user whom only an earlier configuration, or another node's, has."""
        if not is_name(name) or self._context.users.configured(name) is not None:
            return False
        if (stored := await self._read(name)) is not None:
            return stored.value.configured_on is not None
        return await CONFIGURED_USERS.read(self._context.metadata, name) is not None

    async def _read(self, name: str) -> Stored[User] | None:
        return await USERS.read(self._context.metadata, name) if is_name(name) else None

    async def _delete(self, name: str, is_meant: Callable[[User], bool]) -> None:
        async def plan() -> Change[None]:
            stored = await self._read(name)
            writes: list[Write] = []
            if stored is not None and is_meant(stored.value):
                writes += Account(name, stored.value, stored.data, self._context.now()).replace(None)
            if is_name(name) and await REMOVED_USERS.read(self._context.metadata, name) is None:
                writes.append(REMOVED_USERS.create(name, self._context.now()))
            return Change(None, writes)

        await commit(self._context, plan, settle=False)

    async def _release_locks(self, name: str) -> None:
        async def plan() -> Change[None]:
            locks = await lock_records.read_locks_of_user(self._context.metadata, name)
            return Change(None, tuple(lock_records.delete(locks)), invalidates=False)

        await commit(self._context, plan)

    async def _check(self, account: Account, new: User) -> None:
        if new.is_admin and new.is_restricted:
            raise Conflict("an administrator cannot be restricted; choose one of the two")
        if new.identity is not None and (owner := await self.find(new.identity)) not in (None, account.name):
            raise Conflict(f"this identity already belongs to the user {owner}")
