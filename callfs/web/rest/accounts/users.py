"""The routes that describe and manage users: ``/v1/whoami``, ``/v1/me``, ``/v1/users`` and ``/v1/accounts``."""

from collections.abc import Callable, Sequence

from klein import Klein
from msgspec import UNSET, Struct, UnsetType
from msgspec.structs import asdict, replace

from callfs.errors import Conflict, PermissionDenied
from callfs.fs.filesystem import Filesystem
from callfs.metadata.accounts import User as UserRecord
from callfs.metadata.quotas import NO_QUOTA, changed_quota
from callfs.web import response_headers
from callfs.web.bodies import JsonBody, reject_body
from callfs.web.messages import Request, Response
from callfs.web.responses import no_content_response
from callfs.web.rest.accounts import CHANGE_ERRORS, SETTLED
from callfs.web.rest.accounts.keys import NewKey, describe_new_key
from callfs.web.rest.usage import Quota, QuotaChange
from callfs.web.routing import Access, Operation, record_subject, route
from callfs.web.schemas import Count, LevelName

_MANAGE = "manage users"
_USER = "/v1/users/{name}"


class UserChange(JsonBody, frozen=True, kw_only=True):
    """
    The settings of a user. Omitted fields are unchanged, and null removes a limit of the quota.

    :param is_restricted: whether only grants give the user access. If only is_admin changes, this becomes its
        opposite.
    :param is_disabled: whether the user's keys and links are refused.
    :param display_name: up to 64 characters that the web UI shows for the user. An empty one removes it.
    """

    display_name: str | UnsetType = UNSET
    is_admin: bool | UnsetType = UNSET
    is_restricted: bool | UnsetType = UNSET
    is_disabled: bool | UnsetType = UNSET
    quota: QuotaChange = {}

    def apply(self, user: UserRecord, parse_name: Callable[[str], str]) -> UserRecord:
        """Return the record with these settings."""
        if self.display_name is not UNSET:
            user = replace(user, display_name=parse_name(self.display_name))
        flags = {
            name: value for name, value in asdict(self).items() if name.startswith("is_") and value is not UNSET
        }
        if self.is_admin is not UNSET and self.is_admin != user.is_admin:
            flags.setdefault("is_restricted", not self.is_admin)
        quota = changed_quota(user.quota or NO_QUOTA, self.quota)
        return replace(user, **flags, quota=None if quota == NO_QUOTA else quota)


class UserOrder(UserChange, frozen=True, kw_only=True):
    """
    A new user. is_restricted defaults to true, except for an administrator.

    :param user: 1 to 64 of A-Z a-z 0-9 . _ @ -
    :param create_key: whether the user gets an API key. A person who only uses the web UI needs none.
    :param reuse_name: whether the user may take over the home, files and grants of a name that was used before.
        Otherwise, such a name gets 409 with name_was_used.
    """

    user: str
    create_key: bool = True
    reuse_name: bool = False


class _OwnChange(JsonBody, frozen=True):
    """:param display_name: up to 64 characters that the web UI shows for you. An empty one removes it."""

    display_name: str


class _OwnName(Struct):
    """The display name as it was stored."""

    display_name: str


class _KnownNames(Struct):
    """The display names by user name. They are not unique."""

    display_names: dict[str, str]


class Rotation(JsonBody, frozen=True):
    """
    :param now: whether to revoke the previous secrets, remove the password and end all sessions. Otherwise, the
        previous secret works for 24 hours, until previous_expires_at.
    """

    now: bool = False


class User(Struct):
    """The name and role of a user."""

    user: str
    is_admin: bool


class Users(Struct):
    """The users, sorted by name."""

    users: list[User]


class Me(User):
    """
    The caller.

    :param is_admin: false for an administrator's limited key.
    :param key_id: the ID of the key, or null for a key in the configuration.
    :param path: the path to which the key is limited.
    :param store_id: the ID of the metadata store. It is the same on all nodes and after a restore.
    """

    is_restricted: bool
    groups: Sequence[str]
    quota: Quota
    key_id: str | None
    level: LevelName
    path: str
    store_id: str


class Account(User):
    """
    A user with their settings.

    :param is_restricted: whether only grants give the user access.
    :param is_disabled: whether the user's keys and links are refused.
    :param stored_keys: the number of keys in the metadata store.
    :param configured_keys: the number of keys in this node's configuration.
    :param display_name: null if the user has none.
    """

    is_restricted: bool
    is_disabled: bool
    groups: Sequence[str]
    quota: Quota
    stored_keys: Count
    configured_keys: Count
    display_name: str | None


class ChangedAccount(Account):
    """
    The user with the new settings.

    :param warning: says so if the new quota is below the user's usage.
    """

    warning: str | None


class Accounts(Struct):
    """The users with their settings, sorted by name."""

    accounts: list[Account]


class NewUser(Account):
    """
    The user and their first key.

    :param key: the API key. It is shown only once. It is empty if create_key was false.
    :param warning: why the user has no home, and what they inherit from an earlier user of that name.
    """

    key: str
    home: str | None
    warning: str | None


class UserResource:
    """
    The caller's identity, and the management of users for administrators.

    :param configured_keys: returns the number of keys that a user has in the configuration.
    """

    router = Klein()

    def __init__(self, filesystem: Filesystem, configured_keys: Callable[[str], int]) -> None:
        self._users = filesystem.users
        self._accounts = filesystem.accounts
        self._usage = filesystem.usage
        self._people = filesystem.people
        self._feed = filesystem.changes
        self._configured_keys = configured_keys

    @route(router, "/v1/whoami")
    @Operation("whoami", "system")
    async def whoami(self, request: Request) -> User:
        """Get the user that the API key belongs to."""
        return User(request.principal.user, request.principal.is_admin)

    @route(router, "/v1/me")
    @Operation("getMe", "users")
    async def me(self, request: Request) -> Me:
        """Get the caller's role, groups and quota, and the limits of their key."""
        principal = request.principal
        return Me(
            user=principal.user,
            is_admin=principal.is_admin,
            is_restricted=principal.is_restricted,
            groups=principal.groups,
            quota=Quota.of(principal.quota),
            key_id=principal.key_id,
            level=principal.level.label,
            path=principal.scope,
            store_id=self._feed.store_id,
        )

    @route(router, "/v1/me", methods=("PATCH",), headers={})
    @Operation("changeMe", "users", errors=CHANGE_ERRORS)
    async def change_me(self, request: Request, body: _OwnChange) -> _OwnName:
        """Change the caller's display name."""
        record_subject(request, "user", request.principal.user)
        if request.principal.is_limited:
            raise PermissionDenied("changing your display name requires a manage key that has no path")
        return _OwnName(await self._accounts.display_names.set(request.principal.user, body.display_name))

    @route(router, "/v1/display-names")
    @Operation("listDisplayNames", "users")
    async def display_names(self, request: Request) -> _KnownNames:
        """List the display names of the caller, and of the users whom the caller can see."""
        return _KnownNames(await self._people.display_names(request.principal))

    @route(router, "/v1/users", access=Access.ADMIN, action="list users")
    @Operation("listUsers", "system")
    async def list(self, request: Request) -> Users:
        """List the names and roles of all users."""
        return Users(
            [User(name, self._is_admin(name, user)) for name, user in (await self._accounts.all()).items()]
        )

    @route(router, "/v1/accounts", access=Access.ADMIN, action="list users")
    @Operation("listAccounts", "users")
    async def list_in_full(self, request: Request) -> Accounts:
        """List all users with their settings."""
        accounts = [self._describe(name, user) for name, user in (await self._accounts.all()).items()]
        return Accounts(accounts)

    @route(router, "/v1/users", methods=("POST",), access=Access.ADMIN, action="add users", status=201)
    @Operation("addUser", "users", errors=(409, 504, 507))
    async def add(self, request: Request, body: UserOrder) -> NewUser:
        """Add a user with a key and a home directory."""
        record_subject(request, "user", body.user)
        if body.is_restricted is UNSET and body.is_admin is not True:
            body = replace(body, is_restricted=True)
        await self._accounts.sessions.check_confirmed(request.principal)
        new = await self._accounts.add(
            body.user,
            lambda user: body.apply(user, self._accounts.display_names.parse),
            with_key=body.create_key,
            may_reuse=body.reuse_name,
        )
        account = self._describe(body.user, new.user)
        return NewUser(**asdict(account), key=new.token or "", home=new.home, warning=new.warning)

    @route(router, _USER, access=Access.ADMIN, action=_MANAGE, subject="user")
    @Operation("getUser", "users", errors=(404, 409))
    async def read(self, request: Request) -> Account:
        """Get a user's settings."""
        name = request.captured["name"]
        return self._describe(name, await self._accounts.get(name))

    @route(router, _USER, methods=("PATCH",), access=Access.ADMIN, action=_MANAGE, subject="user", headers={})
    @Operation("changeUser", "users", errors=CHANGE_ERRORS, description=SETTLED)
    async def change(self, request: Request, body: UserChange) -> ChangedAccount:
        """Change a user's settings."""
        name = request.captured["name"]
        if body.is_disabled is True or body.is_admin is False:
            _refuse_lockout(request, name)
        configured = self._users.configured(name)
        if configured is not None and body.is_admin is not UNSET:
            raise Conflict(f"{name} is defined in the configuration; change their role in auth.admins")

        def change(user: UserRecord) -> UserRecord:
            return body.apply(
                user.without_sessions() if body.is_disabled is True else user, self._accounts.display_names.parse
            )

        user = await self._accounts.change(name, change)
        warning = await self._usage.user_quota_warning(name, user.quota) if body.quota else None
        return ChangedAccount(**asdict(self._describe(name, user)), warning=warning)

    @route(router, _USER, methods=("DELETE",), access=Access.ADMIN, action=_MANAGE, subject="user", status=204)
    @Operation(
        "removeUser",
        "users",
        "The user was removed. X-CallFS-Warning names the files and grants that stay.",
        errors=CHANGE_ERRORS,
        description=SETTLED,
        sends=(response_headers.WARNING,),
    )
    async def remove(self, request: Request) -> Response:
        """
        Remove a user.

        The user's keys, memberships, links, locks and uploads end. Files stay.
        """
        await reject_body(request)
        _refuse_lockout(request, request.captured["name"])
        return no_content_response(await self._accounts.remove(request.captured["name"]))

    @route(router, f"{_USER}/rotate", methods=("POST",), access=Access.ADMIN, action=_MANAGE, subject="user")
    @Operation("rotateKey", "users", errors=CHANGE_ERRORS, description=SETTLED)
    async def rotate(self, request: Request, body: Rotation) -> NewKey:
        """Give a user's first key a new secret."""
        await self._accounts.sessions.check_confirmed(request.principal)
        return describe_new_key(await self._accounts.keys.rotate(request.captured["name"], body.now))

    def _is_admin(self, name: str, user: UserRecord) -> bool:
        return (self._users.configured(name) or user).is_admin

    def _describe(self, name: str, user: UserRecord) -> Account:
        return Account(
            user=name,
            is_admin=self._is_admin(name, user),
            is_restricted=user.is_restricted,
            is_disabled=user.is_disabled,
            groups=user.groups,
            quota=Quota.of(user.quota),
            stored_keys=len(user.keys),
            configured_keys=self._configured_keys(name),
            display_name=user.display_name or None,
        )


def _refuse_lockout(request: Request, name: str) -> None:
    if name == request.principal.user:
        raise Conflict("you cannot remove, disable or demote yourself; ask another administrator")
