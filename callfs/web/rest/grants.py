"""The grants of directories: ``/v1/grants/{path}``, ``/v1/subjects/{path}`` and ``/v1/shared``."""

from collections.abc import Sequence
from typing import Annotated, Literal

from klein import Klein
from msgspec import Meta, Struct

from callfs import paths
from callfs.fs.filesystem import Filesystem
from callfs.fs.grants import Explanation
from callfs.fs.links.shared import ListedLink, link_id
from callfs.grants import ANYONE, GROUP, MAX_GRANTS_PER_DIRECTORY, USER, check_subject, parse_level, settings_of
from callfs.metadata.decisions.namespace.members import shares_as_owner
from callfs.model import ROOT_USER, Inode, InodeType, Level, LinkKind, Principal
from callfs.permissions import deepest_managed, is_copy_private
from callfs.sharing import intent_of_copy
from callfs.web.bodies import JsonBody
from callfs.web.messages import Request
from callfs.web.query import Parameter
from callfs.web.routing import Operation, route
from callfs.web.schemas import DateTime, LevelName, documented
from callfs.web.semantics.dates import rfc3339

_MAX_SUBJECTS = 2 * MAX_GRANTS_PER_DIRECTORY
_USER = Parameter("user", "Report this user's level instead of your own. It requires manage.")
_SHARED_WITH = Parameter("user", "List another user's directories. For administrators only.")
_LINKS = Parameter("links", "false: do not look up the links.", bool, default=True)
_COPY_TO = Parameter("copy_to", "Report whether a copy at this path would be private.")
_BELOW = Parameter("below", "Also list the grants of this subject, such as user:NAME, below the path.")
_NAME = Parameter("name", "Look up this name in any letter case, among all to whom you can grant access.")
_AnyLevel = Annotated[str, documented(enum=[level.label for level in Level])]


class GrantChange(JsonBody, frozen=True):
    """:param grants: the level of each subject. null revokes a grant. Other subjects are unchanged."""

    max_bytes = 32 * 1024

    grants: Annotated[dict[str, LevelName | None], Meta(min_length=1, max_length=_MAX_SUBJECTS)]


class _Private(Struct):
    path: str
    owner: str


class _Grant(Struct, omit_defaults=True):
    """
    :param subject: the grantee: user:NAME, group:NAME or anyone.
    :param directory: the directory that has the grant.
    :param blocked_by: the private entry that keeps the grant from reaching the path, except for its owner.
    :param source: present if a bucket policy or an ACL gives the access. A file's ACL has the file as directory.
    :param allows: the part of the level that the policy or the ACL gives.
    :param description: what the policy or the ACL lets anyone do.
    :param is_suspended: present if the public access block keeps clients without credentials out.
    """

    subject: str
    level: _AnyLevel
    directory: str
    blocked_by: _Private | None
    source: Literal["grant", "policy", "acl"] = "grant"
    allows: Literal["all", "download", "list"] = "all"
    description: str | None = None
    is_suspended: bool = False


class _GrantBelow(Struct):
    """:param may_revoke: whether you can revoke the grant."""

    directory: str
    level: _AnyLevel
    may_revoke: bool


class _Owner(Struct):
    """
    :param path: the entry that the user owns: the path itself, or a private directory above it.
    :param level: the user's level by all rules.
    """

    user: str
    path: str
    level: _AnyLevel


class _Link(Struct):
    """
    :param id: identifies the link for DELETE, or null unless you created it or manage its target.
    :param path: the target: the path itself, or a directory above it.
    """

    id: str | None
    path: str
    created_by: str
    kind: Literal["download", "upload"]
    expires_at: DateTime
    has_password: bool


class _SigningKey(Struct):
    """:param level: the highest level that the key's tokens can have on the path."""

    id: str
    user: str
    level: _AnyLevel


class Access(Struct, omit_defaults=True):
    """
    The access to a path.

    :param user: the user that level and reasons are about.
    :param reasons: the rules that raise or limit the level.
    :param has_access_as_other: whether the user needs no grant because the path is not private and they are not
        restricted. It is false for the owner and for administrators.
    :param owner_level: the level that ownership gives to the owner.
    :param others_level: the level of unrestricted users without a grant.
    :param links: the working links of all users that lead to the path, or null with links=false.
    :param copy_is_private: the answer to copy_to, or null without it.
    :param copy_intent: with copy_to, what the intent source means for that copy: keep, private, or source if it
        leaves a home or a share, and gets the readers of its destination.
    :param public_below: the descendants that have their own grant to anyone, if any. Absent with links=false.
    :param may_share: present if you lack manage, but own this private directory and may grant members up to write.
    :param signing_keys: the keys of all users whose tokens can reach the path, if any. Absent with links=false.
    :param grants_below: with below, that subject's grants on the descendants that you can read, if any.
    """

    path: str
    type: InodeType
    owner: str
    user: str
    level: _AnyLevel
    reasons: Sequence[str]
    has_access_as_other: bool
    owner_level: _AnyLevel
    others_level: _AnyLevel
    private: list[_Private]
    grants: list[_Grant]
    owners: list[_Owner]
    links: list[_Link] | None
    copy_is_private: bool | None
    public_below: Sequence[str] = ()
    may_share: bool = False
    copy_intent: str | None = None
    signing_keys: Sequence[_SigningKey] = ()
    grants_below: Sequence[_GrantBelow] = ()


class _SharedDirectory(Struct):
    """:param level: your level."""

    path: str
    owner: str
    level: _AnyLevel


class _Shared(Struct):
    """The directories, ordered by path."""

    items: list[_SharedDirectory]


class _Subjects(Struct, omit_defaults=True):
    """The names, sorted."""

    users: list[str]
    groups: list[str]
    display_names: dict[str, str] = {}


class GrantResource:
    """The routes that explain and change the access to a path."""

    router = Klein()
    runs_in_workers = True

    def __init__(self, filesystem: Filesystem) -> None:
        self._grants = filesystem.grants
        self._people = filesystem.people
        self._links = filesystem.links
        self._accounts = filesystem.accounts

    @route(router, "/v1/grants/{path}", parameters=(_USER, _LINKS, _COPY_TO, _BELOW))
    @Operation("explainAccess", "directories", errors=(400, 403, 404))
    async def explain(self, request: Request) -> Access:
        """Show who has access to a file or directory, and why."""
        found = await self._grants.explain(request.principal, request.path, _USER.of(request))
        copy = _COPY_TO.of(request)
        access = _describe(found, None if copy is None else is_copy_private(found.chain, paths.canonical(copy)))
        if copy is not None:
            access.copy_intent = intent_of_copy(found.chain, paths.canonical(copy)).value
        if (subject := _BELOW.of(request)) is not None:
            access.grants_below = await self._grants_below(request.principal, found.inode, subject) or ()
        return await self._completed(request.principal, found, access) if _LINKS.of(request) else access

    async def _grants_below(self, caller: Principal, top: Inode, subject: str) -> list[_GrantBelow]:
        check_subject(subject)
        found = []
        for each in await self._grants.below(caller, [top], subject):
            level = settings_of(each.inode).grants.get(subject)
            if level and each.inode.id != top.id:
                is_sharers = shares_as_owner(each) and level < Level.MANAGE and subject != ANYONE
                found.append(_GrantBelow(each.inode.path, level.label, each.level >= Level.MANAGE or is_sharers))
        return found

    @route(router, "/v1/grants/{path}", methods=("PATCH",), headers={})
    @Operation("changeGrants", "directories", "The access after the change.", errors=(403, 404, 409, 504, 507))
    async def change(self, request: Request, body: GrantChange) -> Access:
        """
        Set or revoke grants of a directory.

        Revoking anyone also ends a bucket's policy and all ACLs in it, or the ACL of a file.
        """
        levels = {who: Level.NONE if name is None else parse_level(name) for who, name in body.grants.items()}
        found = await self._grants.change(request.principal, request.path, levels)
        return await self._completed(request.principal, found, _describe(found))

    async def _completed(self, caller: Principal, found: Explanation, access: Access) -> Access:
        """Add the ways in that take further queries."""
        access.links = [_link(caller, each, found.chain) async for each in self._links.reaching(found.chain)]
        signing = self._accounts.keys.signing_for(found.chain)
        access.signing_keys = [
            _SigningKey(each.id, each.key.user, each.level.label) async for each in signing
        ] or ()
        if found.inode.is_directory:
            access.public_below = await self._grants.public_below(found.inode.path) or ()
        return access

    @route(router, "/v1/subjects/{path}", parameters=(_NAME,))
    @Operation("listSubjects", "directories", errors=(400, 403, 404))
    async def subjects(self, request: Request) -> _Subjects:
        """
        List the users and groups to offer for a new grant on a path. It requires manage.

        A restricted user or a limited key gets only the user's own groups with their members, the owners and
        grantees of the directories that are shared with them, and the grantees within those that they manage. An
        owner with may_share gets the parent's members.
        """
        principal = request.principal
        if (typed := _NAME.of(request)) is not None:
            return await self._named(principal, request.path, typed.casefold())
        is_offered = await self._people.offered_for(principal, request.path)
        users = {
            name: user.display_name
            for name, user in (await self._accounts.all()).items()
            if is_offered(USER + name, user.groups)
            and name not in (principal.user, ROOT_USER)
            and not user.is_disabled
        }
        groups = [name for name in await self._accounts.groups.members() if is_offered(GROUP + name, ())]
        return _Subjects(list(users), groups, {name: shown for name, shown in users.items() if shown})

    async def _named(self, principal: Principal, path: str, folded: str) -> _Subjects:
        """Return the subjects with a name. Knowing a user name does not reveal the display name."""
        is_offered = await self._people.offered_for(principal, path, is_named=True)
        users, groups = await self._accounts.all(), await self._accounts.groups.members()
        return _Subjects(
            [name for name in users if name.casefold() == folded and is_offered(USER + name, users[name].groups)],
            [name for name in groups if name.casefold() == folded and is_offered(GROUP + name, ())],
        )

    @route(router, "/v1/shared", parameters=(_SHARED_WITH,))
    @Operation("listShared", "directories", errors=(400, 403))
    async def shared(self, request: Request) -> _Shared:
        """List the directories that have a grant for you."""
        found = await self._grants.shared_with(request.principal, _SHARED_WITH.of(request))
        return _Shared([_SharedDirectory(each.inode.path, each.inode.owner, each.level.label) for each in found])


def _link(caller: Principal, listed: ListedLink, chain: Sequence[Inode]) -> _Link:
    link = listed.link
    to_target = chain[: paths.depth(listed.known_path) + 1]
    may_revoke = caller.user == link.created_by or deepest_managed(caller, to_target) is not None
    return _Link(
        id=link_id(link) if may_revoke else None,
        path=listed.path or "",
        created_by=link.created_by,
        kind="upload" if link.terms.kind is LinkKind.UPLOAD else "download",
        expires_at=rfc3339(listed.expires_at),
        has_password=link.terms.password is not None,
    )


def _describe(found: Explanation, copy_is_private: bool | None = None) -> Access:
    return Access(
        path=found.inode.path,
        type=found.inode.type,
        owner=found.inode.owner,
        user=found.user,
        level=found.level.label,
        reasons=found.reasons,
        has_access_as_other=found.has_access_as_other,
        owner_level=found.owner_level.label,
        others_level=found.others_level.label,
        private=[_private(inode) for inode in found.closed],
        grants=[
            _Grant(
                each.subject,
                each.level.label,
                each.directory,
                _private(each.blocked_by) if each.blocked_by else None,
                each.source,
                each.allows,
                each.description,
                each.is_suspended,
            )
            for each in found.grants
        ],
        owners=[_Owner(each.user, each.path, each.level.label) for each in found.owners],
        links=None,
        may_share=found.may_share,
        copy_is_private=copy_is_private,
    )


def _private(inode: Inode) -> _Private:
    return _Private(inode.path, inode.owner)
