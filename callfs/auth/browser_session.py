"""
The session cookie that lets a browser load files directly, such as images, videos and downloads.

The cookie holds the user ID, an expiry time, and a signature derived in part from the user's API key. Any node can
therefore verify it, and revoking the key invalidates it. The cookie authorizes only file reads, and only from pages
of the same site.

For a stored key, the cookie holds the key's ID instead of the user's, so that the key's limits apply.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import hmac
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from callfs.metadata.accounts import KEY_ID_PATTERN, digest_of
from callfs.model import Principal
from callfs.web.server.http.request_head import RequestHead, tokens

LIFETIME_SECONDS = 12 * 3600
_SECOND = 1_000_000
_FILES_PATH = "/v1/files"
_ALLOWED_FETCH_SITES = (None, "same-origin", "none")
_STORED_KEY_COOKIE = re.compile(rf"(~({KEY_ID_PATTERN})\.([0-9]{{1,12}}))\.([A-Za-z0-9_-]{{43}})")


class StoredKeyCookie(NamedTuple):
    """An unexpired cookie for a stored key, whose signature has not been checked."""

    key_id: str
    content: str
    signature: str


def stored_key_cookie(cookies: str, name: str, now: int) -> StoredKeyCookie | None:
    """Return the cookie for a stored key in a ``Cookie`` header, if there is one."""
    for value in _values(cookies, name):
        match = _STORED_KEY_COOKIE.fullmatch(value)
        if match is not None and now // _SECOND < int(match[3]):
            return StoredKeyCookie(match[2], match[1], match[4])
    return None


def _values(cookies: str, name: str) -> Iterator[str]:
    for cookie in cookies.split(";"):
        key, _, value = cookie.strip(" \t").partition("=")
        if key == name:
            yield value


def cookie_name(host: str, secure: bool) -> str:
    """
    Return the cookie name for a server. It includes the port, because cookies are not isolated by port.

    :param host: the host of the request, with its port if it has one.
    """
    port = host.rpartition(":")[2]
    return f"callfs_read_{port if port.isdecimal() else 443 if secure else 80}"


def may_read_by_cookie(head: RequestHead) -> bool:
    """Return whether the cookie can authorize a request, which must be a file read that is not cross-site."""
    return (
        head.method in ("GET", "HEAD")
        and (head.path == _FILES_PATH or head.path.startswith(f"{_FILES_PATH}/"))
        and "authorization" not in head.headers
        # An upgrade is a GET, but the protocol that follows can write.
        and "upgrade" not in head.headers
        and head.headers.get("sec-fetch-site") in _ALLOWED_FETCH_SITES
        and "cors" not in tokens(head.headers.get("sec-fetch-mode"))
    )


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

    def principal(self, cookies: str, name: str, now: int) -> Principal | None:
        """
        Return the user in the configuration whose session cookie is in a ``Cookie`` header.

        :param cookies: the header value.
        :param name: the cookie name, from :func:`cookie_name`.
        :return: ``None`` if there is no valid cookie.
        """
        for value in _values(cookies, name):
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
            user = base64.b64decode(name + "=" * (-len(name) % 4), b"-_", validate=True).decode()
        except (binascii.Error, ValueError):
            return None
        principal, keys = self._signing_keys.get(user, (None, ()))
        signed = [hmac.compare_digest(_signature(key, content).encode(), signature.encode()) for key in keys]
        return principal if any(signed) and int(expires_at) > now // _SECOND else None


def _derive_signing_key(secret: bytes, key: str) -> bytes:
    return hmac.digest(secret, b"callfs browser session\0" + key.encode("utf-8", "surrogatepass"), "sha256")


def _signature(key: bytes, content: str) -> str:
    return _base64url(hmac.digest(key, content.encode(), hashlib.sha256))


def _base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def session_headers(host: str, secure: bool, base_path: str, value: str | None) -> Mapping[str, str]:
    """
    Return the response headers that set or delete the cookie.

    :param base_path: the path prefix from ``server.external_url``.
    :param value: the cookie value, or ``None`` to delete the cookie.
    """
    max_age = LIFETIME_SECONDS if value else 0
    cookie = f"{cookie_name(host, secure)}={value or ''}; Path={base_path}{_FILES_PATH}; Max-Age={max_age}"
    attributes = "; HttpOnly; SameSite=Strict" + ("; Secure" if secure else "")
    return {"Set-Cookie": cookie + attributes, "Cache-Control": "no-store"}
