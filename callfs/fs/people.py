"""Decides which other users and groups a principal may learn of."""

from collections.abc import Callable, Sequence

from callfs import paths
from callfs.errors import FileNotFound, NotADirectory, PermissionDenied
from callfs.fs.access import access_to, require_level
from callfs.fs.accounts.homes import HOMES
from callfs.fs.context import FileContext
from callfs.fs.grants import Grants
from callfs.fs.listing import open_listing
from callfs.grants import ANYONE, USER, settings_of
from callfs.metadata.accounts import USERS
from callfs.model import Level, Principal

SubjectFilter = Callable[[str, Sequence[str]], bool]
"""A test for a subject, given the subject's groups."""


class People:
    """The users and groups as a principal sees them."""

    def __init__(self, context: FileContext) -> None:
        self._context = context
        self._grants = Grants(context)

    async def offered_for(self, principal: Principal, path: str, is_named: bool = False) -> SubjectFilter:
        """
        Return the test for the subjects to offer for a new grant on a path.

        :param is_named: whether the principal has typed the name. A manager can grant to any name that they know.
        :raises PermissionDenied: the principal cannot change the grants of the path.
        """
        if (is_member := await self._grants.member_filter(principal, path)) is not None:
            return is_member
        await require_level(self._context, principal, path, Level.MANAGE)
        if is_named:
            return lambda _subject, _groups: True
        known = await self._grants.associates(principal)
        if not _sees_all(principal):
            known |= await self._grantees(principal)
        return _offered_to_manager(principal, known)

    async def _grantees(self, principal: Principal) -> set[str]:
        """Return the subjects with a grant anywhere in the directories that the principal manages."""
        shared = await self._grants.shared_with(principal)
        managed = [each.inode for each in shared if each.level >= Level.MANAGE]
        found = await self._grants.below(principal, managed)
        return {subject for each in found for subject in settings_of(each.inode).grants} - {ANYONE}

    async def display_names(self, principal: Principal) -> dict[str, str]:
        """
        Return the display names of the users whose user names the principal can already list.

        These are the principal's associates, and the users offered for a grant on their home, except for those
        whom only the slow :meth:`_grantees` finds. A principal who manages no home gets the users whose homes they
        can see instead.
        """
        context = self._context
        named = {
            stored.name: stored.value
            async for stored in USERS.read_all(context.metadata)
            if stored.value.display_name and context.users.applies(stored.name, stored.value)
        }
        if principal.is_admin or not named:
            return {name: user.display_name for name, user in named.items()}
        known = await self._grants.associates(principal)
        if await self._manages_home(principal):
            is_offered = _offered_to_manager(principal, known)
            others = {
                name
                for name, user in named.items()
                if not user.is_disabled and is_offered(USER + name, user.groups)
            }
        else:
            others = await self._visible_homes(principal)
        return {name: user.display_name for name, user in named.items() if USER + name in known or name in others}

    async def _manages_home(self, principal: Principal) -> bool:
        home = f"{HOMES}/{principal.user}"
        access = await access_to(self._context.metadata, principal, home)
        return access.inode.path == home and access.level_at(home) >= Level.MANAGE

    async def _visible_homes(self, principal: Principal) -> set[str]:
        try:
            listing = await open_listing(self._context, principal, HOMES, recursive=False)
            return {
                each.owner
                async for page in listing.pages()
                for each in page.entries
                if each.owner == paths.name(each.path)
            }
        except FileNotFound, NotADirectory, PermissionDenied:
            return set()


def _sees_all(principal: Principal) -> bool:
    return principal.is_admin or not (principal.is_restricted or principal.is_limited)


def _offered_to_manager(principal: Principal, known: set[str]) -> SubjectFilter:
    sees_all = _sees_all(principal)
    return lambda subject, groups: sees_all or subject in known or not set(groups).isdisjoint(principal.groups)
