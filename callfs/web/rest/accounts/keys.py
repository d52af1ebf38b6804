"""The management of stored keys: ``/v1/keys``."""

from __future__ import annotations

import msgspec
from klein import Klein

from callfs.auth.signing_secrets import SigningSecrets
from callfs.errors import BadRequest, Conflict, PermissionDenied
from callfs.fs.accounts.keys import MAX_KEY_SECONDS, MAX_LABEL_LENGTH, Keys, NewKey
from callfs.fs.accounts.s3_keys import access_key_id
from callfs.grants import parse_level
from callfs.metadata.accounts import Key
from callfs.model import INTERNAL_USER
from callfs.paths import ROOT, canonical
from callfs.web.bodies import reject_body
from callfs.web.messages import Request, Response
from callfs.web.openapi.schemas import text
from callfs.web.query import Parameter
from callfs.web.responses import json_response
from callfs.web.rest.accounts.common import NO_BODY, UNCACHED, audited, read_json, require_administrator
from callfs.web.routing import route
from callfs.web.semantics.dates import rfc3339

_USER = Parameter("user", "List this user's keys instead. For administrators only.", text(), is_reserved=False)


class _NewKey(msgspec.Struct, frozen=True):
    level: str = "write"
    path: str = ROOT
    expiry_seconds: int | None = None
    label: str = ""
    user: str | None = None
    s3: bool = False


class KeyResource:
    """The routes that create, list and revoke keys. Administrators can manage the keys of any user."""

    router = Klein()

    def __init__(self, keys: Keys, signing: SigningSecrets) -> None:
        self._keys = keys
        self._signing = signing

    @route(router, "/v1/keys", methods=("POST",))
    async def create(self, request: Request) -> Response:
        """Create a key, and return it."""
        _require_unlimited(request)
        body = await read_json(request, _NewKey)
        if body.expiry_seconds is not None and not 1 <= body.expiry_seconds <= MAX_KEY_SECONDS:
            raise BadRequest(f"expiry_seconds must be from 1 to {MAX_KEY_SECONDS} (100 years), or omitted")
        if len(body.label) > MAX_LABEL_LENGTH or "\0" in body.label:
            raise BadRequest(f"a label can have at most {MAX_LABEL_LENGTH} characters, and no NUL")
        level, path = parse_level(body.level), canonical(body.path)
        await self._keys.check_lifetime(request.principal, body.expiry_seconds)
        owner, master = _owner(request, body.user), self._s3_master() if body.s3 else None
        new = await self._keys.create(owner, level, path, body.expiry_seconds, body.label, master)
        audited(request, "key", new.id)
        return json_response(request, describe_new_key(new), 201, UNCACHED)

    def _s3_master(self) -> bytes:
        if not self._signing.masters:
            raise Conflict(
                "S3 keys need auth.key_secret: set it to the same random secret of at least 16 characters on all "
                "nodes, and reload them"
            )
        return self._signing.masters[0]

    @route(router, "/v1/keys", methods=("GET",), parameters=(_USER,))
    async def list(self, request: Request) -> Response:
        """Return a user's keys, without their secrets."""
        _require_unlimited(request)
        found = await self._keys.of_user(_owner(request, request.query("user")))
        keys = [_describe(each.name, each.value) for each in found]
        return json_response(request, {"keys": keys}, headers=UNCACHED)

    @route(router, "/v1/keys/{id}", methods=("DELETE",))
    async def revoke(self, request: Request) -> Response:
        """Revoke a key."""
        _require_unlimited(request)
        await reject_body(request, NO_BODY)
        owner = None if request.principal.is_admin else request.principal.user
        await self._keys.revoke(request.captured["id"], owner)
        audited(request, "key", request.captured["id"])
        return Response(status=204)


def _require_unlimited(request: Request) -> None:
    if request.principal.is_limited:
        raise PermissionDenied("managing keys requires a key with the level manage and no path")


def _owner(request: Request, user: str | None) -> str:
    """Return the user whose keys a request is about."""
    if user is not None and user != request.principal.user:
        require_administrator(request, "manage the keys of other users")
        return user
    if request.principal.user == INTERNAL_USER:
        raise BadRequest("the node's internal secret belongs to no user; specify one, as with --user NAME")
    return request.principal.user


def describe_new_key(new: NewKey) -> dict[str, object]:
    """Return the JSON fields of a key, including the key itself."""
    return _describe(new.id, new.key) | {"key": new.token}


def _describe(key_id: str, key: Key) -> dict[str, object]:
    return {
        "id": key_id,
        "user": key.user,
        "level": key.level.label,
        "path": key.path,
        "label": key.label,
        "created_at": rfc3339(key.created_at),
        "expires_at": None if key.expires_at is None else rfc3339(key.expires_at),
        "access_key_id": access_key_id(key_id) if key.is_s3 else None,
    }
