"""Verification of ID tokens (OpenID Connect Core 1.0, section 3.1.3.7)."""

from collections.abc import Mapping, Sequence
from typing import Any

lazy import jwt

from callfs.errors import AuthenticationFailed

ALGORITHMS = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA")
"""Asymmetric algorithms only. With HMAC, anyone who knows the verification key could sign."""

MAX_SUBJECT_LENGTH = 255
_CLOCK_SKEW_SECONDS = 60


def verify(
    token: str, keys: Sequence[Mapping[str, Any]], issuer: str, client_id: str, nonce: str
) -> dict[str, Any]:
    """
    Return the claims of a valid ID token.

    :param keys: the provider's JSON Web Keys.
    :raises AuthenticationFailed: the token is not valid for this client and this sign-in.
    """
    try:
        claims: dict[str, Any] = jwt.decode(
            token,
            _signing_key(token, keys),
            algorithms=ALGORITHMS,
            issuer=issuer,
            audience=client_id,
            leeway=_CLOCK_SKEW_SECONDS,
            options={"require": ["iss", "sub", "aud", "exp", "iat"]},
        )
    except jwt.PyJWTError as error:
        raise _invalid(str(error)) from None
    if claims.get("azp", client_id) != client_id:
        raise _invalid("it was issued to another client")
    if claims.get("nonce") != nonce:
        raise _invalid("it belongs to another sign-in")
    if not 1 <= len(claims["sub"]) <= MAX_SUBJECT_LENGTH:
        raise _invalid("its subject is empty or too long")
    return claims


def _signing_key(token: str, keys: Sequence[Mapping[str, Any]]) -> Any:
    """Return the provider's public key that the token's header selects."""
    header = jwt.get_unverified_header(token)
    algorithm = header.get("alg")
    if algorithm not in ALGORITHMS:
        raise _invalid(f"it must be signed with one of {', '.join(ALGORITHMS)}")
    for key in keys:
        is_suitable = key.get("use", "sig") == "sig" and key.get("alg", algorithm) == algorithm
        if is_suitable and header.get("kid") in (None, key.get("kid")):
            try:
                return jwt.PyJWK(dict(key), algorithm)
            except jwt.PyJWTError, ValueError, TypeError, KeyError:
                continue  # the key is malformed, or of another type
    raise _invalid("the provider does not publish its signing key")


def _invalid(reason: str) -> AuthenticationFailed:
    return AuthenticationFailed(f"the identity provider's token is not valid: {reason}")
