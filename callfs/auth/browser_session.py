"""
The session cookie that lets a browser load files directly, such as images, videos and downloads.

The cookie holds the user ID, an expiry time, and a signature derived in part from the user's API key. Any node can
therefore verify it, and revoking the key invalidates it. The cookie authorizes only file reads, and only from pages
of the same site.

For a stored key, the cookie holds the key's ID instead of the user's, so that the key's limits apply.
"""

import base64
import binascii
import hashlib
import hmac
import re
from collections.abc import Iterable
from typing import NamedTuple

from callfs.metadata.accounts import KEY_ID_PATTERN, digest_of
from callfs.model import Principal

LIFETIME_SECONDS = 12 * 3600
_SECOND = 1_000_000
_STORED_KEY_COOKIE = re.compile(rf"(~({KEY_ID_PATTERN})\.([0-9]{{1,12}}))\.([A-Za-z0-9_-]{{43}})")


class StoredKeyCookie(NamedTuple):
    """An unexpired cookie for a stored key, whose signature has not been checked."""

    key_id: str
    content: str
    signature: str


def stored_key_cookie(cookies: Iterable[str], now: int) -> StoredKeyCookie | None:
    """Return the cookie for a stored key among these values, if there is one."""
    for value in cookies:
        match = _STORED_KEY_COOKIE.fullmatch(value)
        if match is not None and now // _SECOND < int(match[3]):
            return StoredKeyCookie(match[2], match[1], match[4])
    return None


class BrowserSessions:
    """The signing keys for the session cookies of all users."""

    def __init__(self) -> None:
        self._signing_keys: dict[str, tuple[Principal, tuple[bytes, ...]]] = {}
        self._secrets: tuple[bytes, ...] = ()

    def replace(self, secrets: Iterable[bytes], users: Iterable[tuple[Principal, str]]) -> None:
        """
        Replace the secrets and API keys.

        :param secrets: the secrets shared by all nodes. The first is used for signing, and all are accepted.
        :param users: a pair of principal and API key for each key.
        """
        self._secrets = tuple(secrets)
        signing: dict[str, tuple[Principal, tuple[bytes, ...]]] = {}
        for principal, key in users:
            known = signing.get(principal.user, (principal, ()))[1]
            signing[principal.user] = (
                principal,
                (*known, *(_derive_signing_key(secret, key) for secret in self._secrets)),
            )
        self._signing_keys = signing

    def cookie(self, principal: Principal, key: str, now: int) -> str | None:
        """
        Return a new cookie value.

        :param key: the API key that authenticated the request.
        :param now: the current timestamp.
        :return: ``None`` for a user who cannot have a session, such as a peer node.
        """
        if not self._secrets:
            return None
        if principal.key_id is not None:
            subject, key = f"~{principal.key_id}", digest_of(key).hex()
        elif principal.user in self._signing_keys:
            subject = _base64url(principal.user.encode())
        else:
            return None
        content = f"{subject}.{now // _SECOND + LIFETIME_SECONDS}"
        return f"{content}.{_signature(_derive_signing_key(self._secrets[0], key), content)}"

    def principal(self, cookies: Iterable[str], now: int) -> Principal | None:
        """Return the user in the configuration whose valid session cookie is among these values, or ``None``."""
        for value in cookies:
            if (found := self._verify(value, now)) is not None:
                return found
        return None

    def is_signed(self, cookie: StoredKeyCookie, digests: Iterable[bytes]) -> bool:
        """Return whether a cookie was issued for a stored key that has one of these digests."""
        keys = [_derive_signing_key(secret, digest.hex()) for digest in digests for secret in self._secrets]
        return any(hmac.compare_digest(_signature(key, cookie.content), cookie.signature) for key in keys)

    def _verify(self, value: str, now: int) -> Principal | None:
        content, _, signature = value.rpartition(".")
        name, _, expires_at = content.partition(".")
        try:
            user = base64.b64decode(name, b"-_", padded=False, ignorechars=b"").decode()
        except binascii.Error, ValueError:
            return None
        principal, keys = self._signing_keys.get(user, (None, ()))
        signed = [hmac.compare_digest(_signature(key, content).encode(), signature.encode()) for key in keys]
        return principal if any(signed) and int(expires_at) > now // _SECOND else None


def _derive_signing_key(secret: bytes, key: str) -> bytes:
    return hmac.digest(secret, b"callfs browser session\0" + key.encode("utf-8", "surrogatepass"), "sha256")


def _signature(key: bytes, content: str) -> str:
    return _base64url(hmac.digest(key, content.encode(), hashlib.sha256))


def _base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data, padded=False).decode()
