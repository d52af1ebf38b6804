"""The management of stored keys: ``/v1/keys`` and ``/v1/devices``."""

import re
from typing import Annotated

from klein import Klein
from msgspec import Meta, Struct
from msgspec.structs import asdict

from callfs.auth.signing_secrets import SigningSecrets
from callfs.errors import BadRequest, Conflict, PermissionDenied
from callfs.fs.accounts.keys import MAX_KEY_SECONDS, MAX_LABEL_LENGTH
from callfs.fs.accounts.keys import NewKey as IssuedKey
from callfs.fs.accounts.s3_keys import access_key_id
from callfs.fs.filesystem import Filesystem
from callfs.grants import parse_level
from callfs.metadata.accounts import Key
from callfs.model import INTERNAL_USER
from callfs.paths import ROOT, canonical
from callfs.ssh_keys import parse_public_key
from callfs.web.bodies import JsonBody, reject_body
from callfs.web.messages import Request
from callfs.web.query import Parameter
from callfs.web.rest.accounts import CHANGE_ERRORS, SETTLED
from callfs.web.rest.accounts.device_settings import DeviceSettings, device_settings
from callfs.web.routing import Operation, record_subject, require_administrator, route
from callfs.web.schemas import DateTime, LevelName
from callfs.web.semantics.dates import rfc3339

_BASE_URL = re.compile(r"https?://[\w.:\[\]-]+(/[\w.~%!$&'()*+,;=:@/-]*)?", re.ASCII)
_USER = Parameter("user", "List this user's keys instead. For administrators only.")


class KeyOrder(JsonBody, frozen=True):
    """
    The limits of a new key.

    :param path: the path to which the key is limited.
    :param user: the key's user, for administrators. Defaults to the caller.
    :param s3: whether to create a key for the S3 API instead. The node needs auth.key_secret.
    :param ssh_public_key: an SSH public key to register for SFTP instead, in the OpenSSH or RFC 4716 form. Its
        comment is the default label.
    :param signing: whether the key can also sign tokens. Its level is at most write, and the node needs
        auth.key_secret.
    """

    level: LevelName = "write"
    path: str = ROOT
    expiry_seconds: Annotated[int, Meta(ge=1, le=MAX_KEY_SECONDS)] | None = None
    label: Annotated[str, Meta(max_length=MAX_LABEL_LENGTH)] = ""
    user: str | None = None
    s3: bool = False
    ssh_public_key: str | None = None
    signing: bool = False


class _DeviceOrder(JsonBody, frozen=True):
    """
    :param label: the device's name.
    :param path: the directory to which the key is limited.
    :param url: the base URL at which the device reaches the server, in ASCII.
    """

    label: Annotated[str, Meta(min_length=1, max_length=MAX_LABEL_LENGTH)]
    path: str
    url: Annotated[str, Meta(max_length=500)]
    expiry_seconds: Annotated[int, Meta(ge=1, le=MAX_KEY_SECONDS)] | None = None


class _Key(Struct):
    """
    :param access_key_id: the access key ID of an S3 key, or null for any other key.
    :param ssh_fingerprint: the SHA256 fingerprint of an SSH key, or null for any other key.
    :param signing: whether the key can sign tokens.
    :param last_used_at: when the key was last used, or null if no use is recorded. It can be an hour behind.
    :param never_used: whether the key is known to be unused.
    :param previous_expires_at: the end of the secret from before the last rotation, or null if there is none.
    """

    id: str
    user: str
    level: LevelName
    path: str
    label: str
    created_at: DateTime
    expires_at: DateTime | None
    access_key_id: str | None
    ssh_fingerprint: str | None
    signing: bool
    last_used_at: DateTime | None
    never_used: bool
    previous_expires_at: DateTime | None


class NewKey(_Key):
    """
    The key with its secret.

    :param key: the API key, or the secret access key of an S3 key. It is shown only once. It is null for an
        SSH key.
    """

    key: str | None


class _NewDevice(NewKey):
    """The key with its secret, and the settings for the device. They are shown only once."""

    settings: DeviceSettings


class Keys(Struct):
    """The keys, oldest first."""

    keys: list[_Key]


def _require_unlimited(request: Request) -> None:
    if request.principal.is_limited:
        raise PermissionDenied("managing keys requires a key with the level manage and no path")


class KeyResource:
    """The routes that create, list and revoke keys. Administrators can manage the keys of any user."""

    router = Klein()

    def __init__(self, filesystem: Filesystem, signing: SigningSecrets) -> None:
        self._keys = filesystem.accounts.keys
        self._sessions = filesystem.accounts.sessions
        self._signing = signing

    @route(router, "/v1/keys", methods=("POST",), precheck=_require_unlimited, status=201)
    @Operation("createKey", "users", errors=CHANGE_ERRORS)
    async def create(self, request: Request, body: KeyOrder) -> NewKey:
        """
        Create a key.

        Requires a key with the level manage and no path. A session that requires confirmation gets 403 with needs
        set to password or provider, unless it has proved its user's identity in the last five minutes.
        """
        return describe_new_key(await self._issue(request, body))

    @route(router, "/v1/devices", methods=("POST",), precheck=_require_unlimited, status=201)
    @Operation("connectDevice", "users", errors=CHANGE_ERRORS)
    async def connect_device(self, request: Request, body: _DeviceOrder) -> _NewDevice:
        """
        Create a key for a device.

        The key has the level write. It is created, listed and revoked under the rules of /v1/keys.
        """
        if not _BASE_URL.fullmatch(body.url):
            raise BadRequest("url must be the server's base URL, such as https://files.example.org")
        if canonical(body.path) == "/" and body.path != "/":
            raise BadRequest("path must name a directory; to give the device all files, specify /")
        order = KeyOrder(level="write", path=body.path, expiry_seconds=body.expiry_seconds, label=body.label)
        new = await self._issue(request, order)
        return _NewDevice(**asdict(describe_new_key(new)), settings=device_settings(body.url, new.key, new.token))

    async def _issue(self, request: Request, body: KeyOrder) -> IssuedKey:
        if "\0" in body.label:
            raise BadRequest("a label must not contain NUL")
        if body.s3 and body.ssh_public_key is not None:
            raise BadRequest("a key is either an S3 key or an SSH key; omit s3 or ssh_public_key")
        if body.signing and (body.s3 or body.ssh_public_key is not None):
            raise BadRequest("a signing key cannot be an S3 key or an SSH key; create separate keys")
        if body.signing and body.level == "manage":
            raise BadRequest("the level of a signing key must be read, append or write")
        ssh = None if body.ssh_public_key is None else parse_public_key(body.ssh_public_key)
        level, path = parse_level(body.level), canonical(body.path)
        await self._keys.check_lifetime(request.principal, body.expiry_seconds)
        owner, master = _owner(request, body.user), self._master("S3") if body.s3 else None
        signing = self._master("signing") if body.signing else None
        await self._sessions.check_confirmed(request.principal)
        new = await self._keys.create(owner, level, path, body.expiry_seconds, body.label, master, ssh, signing)
        record_subject(request, "key", new.id)
        return new

    def _master(self, kind: str) -> bytes:
        if not self._signing.masters:
            raise Conflict(f"{kind} keys need auth.key_secret")  # callfs.web.remedy adds the steps
        return self._signing.masters[0]

    @route(router, "/v1/keys", parameters=(_USER,), precheck=_require_unlimited)
    @Operation("listKeys", "users", errors=(400, 403, 404, 409))
    async def list(self, request: Request) -> Keys:
        """List the caller's stored keys."""
        found = await self._keys.of_user(_owner(request, _USER.of(request)))
        return Keys([_describe(each.name, each.value) for each in found])

    @route(router, "/v1/keys/{id}", methods=("DELETE",), precheck=_require_unlimited)
    @Operation("revokeKey", "users", "The key was revoked.", errors=CHANGE_ERRORS, description=SETTLED)
    async def revoke(self, request: Request) -> None:
        """Revoke a key."""
        await reject_body(request)
        owner = None if request.principal.is_admin else request.principal.user
        await self._keys.revoke(request.captured["id"], owner)
        record_subject(request, "key", request.captured["id"])


def _owner(request: Request, user: str | None) -> str:
    """Return the user whose keys a request is about."""
    if user is not None and user != request.principal.user:
        require_administrator(request, "manage the keys of other users")
        return user
    if request.principal.user == INTERNAL_USER:
        raise BadRequest("the node's internal secret belongs to no user; specify one, as with --user NAME")
    return request.principal.user


def describe_new_key(new: IssuedKey) -> NewKey:
    """Return the JSON form of a key, including the key itself."""
    return NewKey(**asdict(_describe(new.id, new.key)), key=new.token or None)


def _describe(key_id: str, key: Key) -> _Key:
    return _Key(
        id=key_id,
        user=key.user,
        level=key.level.label,
        path=key.path,
        label=key.label,
        created_at=rfc3339(key.created_at),
        expires_at=None if key.expires_at is None else rfc3339(key.expires_at),
        access_key_id=access_key_id(key_id) if key.is_s3 else None,
        ssh_fingerprint=key.ssh_fingerprint,
        signing=key.is_signing,
        last_used_at=None if key.last_used_at is None else rfc3339(key.last_used_at),
        never_used=key.is_unused,
        previous_expires_at=None if key.previous_expires_at is None else rfc3339(key.previous_expires_at),
    )
