"""
The wire format of tokens: a JSON Web Token (RFC 7519) with HS256.

PyJWT is not used here, because its decoder would cost a large part of a small download.
"""

import hmac
import re
from base64 import b64decode, urlsafe_b64encode
from functools import lru_cache
from typing import Annotated, Any, Literal, get_args

import msgspec
from msgspec import Meta

from callfs import paths
from callfs.errors import AuthenticationFailed, BadRequest, InvalidPath, TokenExpired
from callfs.tokens import MAX_FILENAME_CHARACTERS, Op, TokenLimits

MAX_TOKEN_LENGTH = 4096
MAX_LIFETIME_SECONDS = 7 * 86_400
SKEW_SECONDS = 300

_SECOND = 1_000_000
_LARGEST = 2**53
_NAME = r"[a-z0-9][a-z0-9!#$&^_.+-]*"
_TYPE = re.compile(rf"\*/\*|{_NAME}/(?:\*|{_NAME})")

_Count = Annotated[int, Meta(ge=0, le=_LARGEST)]
_UnixTime = _Count | Annotated[float, Meta(ge=0, le=_LARGEST)]


class Claims(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The payload of a token. ``iat`` and ``jti`` have no effect, but many libraries add them."""

    path: str
    ops: Annotated[tuple[Op, ...], Meta(min_length=1)]
    exp: _UnixTime
    max_size: _Count | None = None
    types: Annotated[tuple[str, ...], Meta(min_length=1)] | None = None
    sub: str | None = None
    max_age: _Count | None = None
    filename: Annotated[str, Meta(min_length=1, max_length=MAX_FILENAME_CHARACTERS)] | None = None
    nbf: _UnixTime | None = None
    iat: Any = None
    jti: Any = None

    def limits(self) -> TokenLimits:
        """Return the limits that the claims state, or raise :class:`BadRequest`."""
        if self.path != paths.ROOT and not _is_canonical(self.path.removesuffix("/")):
            raise BadRequest("path must start with /, and have no empty, '.' or '..' segments")
        if self.max_size is None and ("create" in self.ops or "replace" in self.ops):
            raise BadRequest("create and replace require max_size, the maximum size of a file in bytes")
        types = None if self.types is None else tuple(each.lower() for each in self.types)
        if types and not all(map(_TYPE.fullmatch, types)):
            raise BadRequest("types must be media types without parameters, such as image/png or image/*")
        if self.nbf is not None and self.nbf > self.exp:
            raise BadRequest("nbf must not be later than exp")
        return TokenLimits(
            path=self.path,
            ops=self.ops,
            expires_at=int(self.exp * _SECOND),
            not_before=int((self.nbf or 0) * _SECOND),
            max_size=self.max_size or 0,
            types=types,
            sub=self.sub or "",
            max_age=self.max_age,
            filename=self.filename or "",
        )


def _is_canonical(path: str) -> bool:
    if paths.is_plain(path):
        return True  # the length of a token limits that of its path
    try:
        return path != paths.ROOT and paths.canonical(path) == path
    except InvalidPath as error:
        raise BadRequest(error.message) from None


class _Header(msgspec.Struct, frozen=True):
    alg: Literal["HS256"]
    kid: Annotated[str, Meta(pattern=r"\A[0-9a-f]{16}\Z")]
    crit: None = None  # no extension is supported (RFC 7515, section 4.1.11)


_decode_header = msgspec.json.Decoder(_Header).decode
_decode_claims = msgspec.json.Decoder(Claims).decode


class UnverifiedToken(msgspec.Struct, frozen=True):
    """
    A token whose signature has not been checked.

    :param message: the encoded header and claims.
    """

    key_id: str
    message: str
    signature: str

    def is_signed_by(self, key: str) -> bool:
        """Return whether the signature is that of a signing key."""
        return hmac.compare_digest(self.signature, _signature(self.message, key))

    def limits(self) -> TokenLimits:
        """Return the token's limits, or raise :class:`AuthenticationFailed` if its claims are invalid."""
        try:
            return _decode_claims(_from_base64(self.message.partition(".")[2])).limits()
        except (BadRequest, ValueError, RecursionError) as error:
            hint = f"; the operations are {', '.join(get_args(Op))}" if "$.ops" in str(error) else ""
            raise AuthenticationFailed(f"the token's claims are invalid: {error}{hint}") from None


def looks_like_token(credential: str) -> bool:
    """Return whether a credential has the three parts of a token. A key in the configuration can have them too."""
    return credential.count(".") == 2


def parse(token: str) -> UnverifiedToken:
    """Split a token and decode its header, or raise :class:`AuthenticationFailed`."""
    if len(token) > MAX_TOKEN_LENGTH or not token.isascii() or not looks_like_token(token):
        raise AuthenticationFailed(f"a token must be a JWT of at most {MAX_TOKEN_LENGTH} characters")
    message, _, signature = token.rpartition(".")
    return UnverifiedToken(_key_id_in(message.partition(".")[0]), message, signature)


@lru_cache(maxsize=256)
def _key_id_in(header: str) -> str:
    try:
        return _decode_header(_from_base64(header)).kid
    except ValueError, RecursionError:
        raise AuthenticationFailed(
            "a token's header must have the alg HS256, and the ID of the signing key (cfs_ID_SECRET) as its kid"
        ) from None


def sign(claims: Claims, key_id: str, key: str) -> str:
    """Return the token for these claims, or raise :class:`BadRequest` if it would be too long."""
    header = {"alg": "HS256", "kid": key_id, "typ": "JWT"}
    message = ".".join(_to_base64(msgspec.json.encode(part)) for part in (header, claims))
    token = f"{message}.{_signature(message, key)}"
    if len(token) > MAX_TOKEN_LENGTH:
        raise BadRequest(f"the token would exceed {MAX_TOKEN_LENGTH} characters; shorten its claims")
    return token


def check_expiry(limits: TokenLimits, now: int) -> None:
    """Raise :class:`AuthenticationFailed` unless a token expires within the maximum lifetime from now."""
    if limits.expires_at <= now:
        raise TokenExpired("the token has expired; request a new one")
    if limits.expires_at > now + (MAX_LIFETIME_SECONDS + SKEW_SECONDS) * _SECOND:
        raise AuthenticationFailed("the token's exp must be in seconds since 1970, and at most seven days ahead")


def check_period(limits: TokenLimits, now: int) -> None:
    """Raise :class:`AuthenticationFailed` unless a request with this token may begin now."""
    check_expiry(limits, now)
    if limits.not_before > now + SKEW_SECONDS * _SECOND:
        raise AuthenticationFailed("the token is not valid yet, because its nbf is in the future")


def _signature(message: str, key: str) -> str:
    signer = _signer_for(key).copy()
    signer.update(message.encode())
    return _to_base64(signer.digest())


@lru_cache(maxsize=256)
def _signer_for(key: str) -> hmac.HMAC:
    # Copying this is cheaper than hmac.digest, which also releases the GIL.
    return hmac.new(key.encode(), digestmod="sha256")


def _to_base64(data: bytes) -> str:
    return urlsafe_b64encode(data, padded=False).decode()


def _from_base64(text: str) -> bytes:
    return b64decode(text, b"-_", padded=False, ignorechars=b"=")
