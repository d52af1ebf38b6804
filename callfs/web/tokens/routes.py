"""The route that signs tokens, ``/v1/tokens``."""

from collections.abc import Callable, Mapping

from klein import Klein
from msgspec import Struct

from callfs import paths
from callfs.auth.signing_secrets import SigningSecrets
from callfs.auth.token_format import Claims, check_expiry, sign
from callfs.errors import AuthenticationFailed, BadRequest, PermissionDenied
from callfs.fs.filesystem import Filesystem
from callfs.model import Level, Principal
from callfs.permissions import check_scope
from callfs.tokens import Op
from callfs.web.bodies import JsonBody, read_json
from callfs.web.messages import Request
from callfs.web.routing import Operation, route
from callfs.web.schemas import DateTime
from callfs.web.semantics.dates import rfc3339
from callfs.web.semantics.representation import file_location
from callfs.web.tokens.front_end import PREFIX

_LEVELS: Mapping[Op, Level] = {
    "read": Level.READ,
    "list": Level.READ,
    "create": Level.APPEND,
    "replace": Level.WRITE,
    "thumbnail": Level.READ,
    "delete": Level.WRITE,
}


class TokenClaims(JsonBody, Claims, frozen=True, omit_defaults=True):
    """
    The claims of a token.

    :param path: one file or, with a trailing slash, everything in a directory.
    :param ops: the permitted operations. read includes thumbnail.
    :param exp: the expiry in seconds since 1970, at most seven days ahead.
    :param max_size: the maximum size of each written file in bytes. It is required for create and replace.
    :param types: the media types that uploads may declare. A wildcard such as image/* never matches SVG.
    :param sub: the application's user, for the logs and for resuming uploads.
    :param max_age: the seconds for which browsers may cache a file. Defaults to its stored max-age, or 0.
    :param filename: the name under which a download is saved.
    :param nbf: the start of the token's validity in seconds since 1970.
    :param iat: has no effect.
    :param jti: has no effect.
    """


class NewToken(Struct):
    """
    The token.

    :param url: the URL of the token's path, which works without further credentials.
    """

    token: str
    expires_at: DateTime
    url: str


class TokenResource:
    """
    The route that signs tokens with the caller's key.

    :param now: returns the current wall-clock timestamp.
    """

    router = Klein()
    runs_in_workers = True

    def __init__(
        self, filesystem: Filesystem, signing: SigningSecrets, now: Callable[[], int], external_url: str
    ) -> None:
        self._users = filesystem.users
        self._signing = signing
        self._now = now
        self._external_url = external_url.rstrip("/")

    @route(router, "/v1/tokens", methods=("POST",))
    @Operation("createToken", "users", errors=(400, 403, 413), body=TokenClaims)
    async def create(self, request: Request) -> NewToken:
        """
        Sign a token for a browser.

        Requires a signing key. Nothing is stored, and equal claims give equal tokens.
        """
        principal = request.principal
        key_id, key = await self._signing_key_of(principal)
        claims = await read_json(request, TokenClaims)
        limits = claims.limits()
        request.audit.path = path = paths.canonical(limits.path)
        try:
            check_expiry(limits, self._now())
        except AuthenticationFailed:
            raise BadRequest("exp must be within the next seven days, in seconds since 1970") from None
        check_scope(principal, path)
        for op in limits.ops:
            if principal.level < _LEVELS[op]:
                raise PermissionDenied(f"{op} needs a key with the level {_LEVELS[op].label}")
        token = sign(claims, key_id, key)
        url = self._external_url + PREFIX + token + file_location(limits.path)
        return NewToken(token, rfc3339(limits.expires_at), url)

    async def _signing_key_of(self, principal: Principal) -> tuple[str, str]:
        """Return the ID and the text of the caller's key, if it is a signing key."""
        key_id = principal.key_id
        if key_id is None or (credential := await self._users.credential(key_id)) is None:
            raise _not_a_signing_key()
        if (key := self._signing.signing_key(key_id, credential.key)) is not None:
            return key_id, key
        if credential.key.is_signing:
            raise PermissionDenied("this node's auth.key_secret lacks the value with which the key was created")
        raise _not_a_signing_key()


def _not_a_signing_key() -> PermissionDenied:
    return PermissionDenied("only a signing key can create tokens; create one with 'callfs key create --signing'")
