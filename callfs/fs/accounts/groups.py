"""Creates, lists and removes groups, and changes their members."""

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from callfs.errors import BadRequest, Conflict, NotFound
from callfs.fs.accounts.namesakes import check_unused, inheritance_warning, removal_warning
from callfs.fs.accounts.writer import Change, Write, commit, read_account, read_revision
from callfs.fs.context import FileContext
from callfs.grants import GROUP
from callfs.metadata.accounts import GROUPS, MAX_GROUPS, USERS, Group, User, check_name, is_name, is_oidc_group
from callfs.metadata.records import Stored

MAX_MEMBERS_PER_CHANGE = 500


def with_groups(name: str, user: User, groups: Iterable[str]) -> User:
    """
    Return a user's record with exactly these groups.

    :raises Conflict: there are too many.
    """
    unique = tuple(sorted(set(groups)))
    if len(unique) > MAX_GROUPS:
        raise Conflict(f"{name} cannot be in more than {MAX_GROUPS} groups")
    return replace(user, groups=unique)


class Groups:
    """The management of groups. The caller checks that the user is an administrator."""

    def __init__(self, context: FileContext) -> None:
        self._context = context

    async def members(self) -> dict[str, list[str]]:
        """Return the members of every group, including the identity provider's groups that have any."""
        context = self._context
        groups: dict[str, list[str]] = {each.name: [] async for each in GROUPS.read_all(context.metadata)}
        async for stored in USERS.read_all(context.metadata):
            if context.users.applies(stored.name, stored.value):
                for group in stored.value.groups:
                    groups.setdefault(group, []).append(stored.name)
        return dict(sorted(groups.items()))

    async def add(self, name: str, users: Sequence[str], may_reuse: bool = False) -> str | None:
        """
        Add users to a group, creating it if needed. If one of them is unknown, nothing changes.

        :param may_reuse: whether a new group may inherit the grants of a removed one.
        :return: a warning if it does.
        :raises NotFound: a user does not exist.
        :raises Conflict: it would, but may not.
        """
        context = self._context
        _check_change(name, users)
        check_name("group", name)

        async def plan() -> Change[str | None]:
            revision = await read_revision(context)
            stored = await GROUPS.read(context.metadata, name)
            if stored is None and not may_reuse:
                await check_unused(context, GROUP + name)
            warning = await inheritance_warning(context, GROUP + name) if stored is None else None
            writes: list[Write] = [
                GROUPS.create(name, Group(context.now()))
                if stored is None
                else stored.replace(replace(stored.value, revision=stored.value.revision + 1))
            ]
            for user in dict.fromkeys(users):
                account = await read_account(context, user)
                writes += account.replace(with_groups(user, account.user, (*account.user.groups, name)))
            return Change(warning, writes, invalidates=bool(users), revision=revision if stored is None else None)

        return await commit(context, plan)

    async def remove_members(self, name: str, users: Sequence[str]) -> None:
        """
        Remove users from a group. Users who are not members are ignored.

        :raises NotFound: the group or a user does not exist.
        """
        _check_change(name, users)

        async def plan() -> Change[None]:
            await self._find(name)
            writes: list[Write] = []
            for user in dict.fromkeys(users):
                account = await read_account(self._context, user)
                writes += account.replace(_without(account.user, name))
            return Change(None, writes)

        await commit(self._context, plan)

    async def remove(self, name: str) -> str | None:
        """
        Remove a group and its memberships. Grants to the group stay.

        :return: a warning if there are any.
        :raises NotFound: the group does not exist.
        """
        _check_change(name, ())

        async def plan() -> Change[bool]:
            group, writes = await self._find(name), list[Write]()
            async for stored in USERS.read_all(self._context.metadata):
                if name in stored.value.groups:
                    writes.append(stored.replace(_without(stored.value, name)))
                    if len(writes) == MAX_MEMBERS_PER_CHANGE:
                        return Change(False, writes)
            return Change(True, (*writes, group.delete()))

        while not await commit(self._context, plan):
            pass
        return await removal_warning(self._context, GROUP + name)

    async def _find(self, name: str) -> Stored[Group]:
        stored = await GROUPS.read(self._context.metadata, name) if is_name(name) else None
        if stored is None:
            raise NotFound(f"there is no group {name[:64]}; 'callfs group list' shows all groups")
        return stored


def _without(user: User, group: str) -> User:
    return replace(user, groups=tuple(each for each in user.groups if each != group))


def _check_change(name: str, users: Sequence[str]) -> None:
    if is_oidc_group(name):
        raise BadRequest(f"the identity provider determines the members of {name}; change them there")
    if len(users) > MAX_MEMBERS_PER_CHANGE:
        raise BadRequest(f"one request can add or remove at most {MAX_MEMBERS_PER_CHANGE} members")
