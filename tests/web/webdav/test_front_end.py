"""Authentication of WebDAV requests."""

import base64
from types import SimpleNamespace
from typing import Any

import pytest

from callfs.auth.authenticator import ApiKeys
from callfs.auth.rate_limit import RateLimiter
from callfs.errors import CallFSError
from callfs.web.credentials import RequestAuthenticator
from callfs.web.routing import Access
from callfs.web.server.http.request_head import RequestHead
from callfs.web.webdav.front_end import WebdavFrontEnd
from tests.support import unguarded
from tests.support.waiting import completed


def basic(credentials: str) -> str:
    return f"Basic {base64.b64encode(credentials.encode()).decode()}"


def attempts(*headers: str | None, address="192.0.2.1", secure=True, basic_over_http=False) -> list[str]:
    """Return the user or the error code for each ``Authorization`` header. Two failures are allowed."""
    authenticator = unguarded.authenticator(ApiKeys(b"p" * 32, {"alice": ["key"]}), limit=RateLimiter(2 / 60, 2))
    results = []
    for header in headers:
        fields = {} if header is None else {"authorization": header}
        incoming: Any = SimpleNamespace(
            head=RequestHead(method="GET", path="/dav/", query="", host="x", headers=fields, body_length=0),
            site=SimpleNamespace(authenticate=RequestAuthenticator(authenticator).authenticate),
            client_address=address,
            secure=secure,
            client_uses_tls=lambda: secure,
        )
        try:
            results.append(
                completed(WebdavFrontEnd(authenticator, basic_over_http).authenticate(incoming, Access.USER)).user
            )
        except CallFSError as error:
            results.append(error.code)
    return results


@pytest.mark.parametrize(
    ("address", "secure", "allowed", "expected"),
    [
        ("192.0.2.1", False, False, "PERMISSION_DENIED"),
        ("192.0.2.1", True, False, "alice"),
        ("127.0.0.1", False, False, "alice"),
        ("::1", False, False, "alice"),
        ("192.0.2.1", False, True, "alice"),
    ],
)
def test_over_plain_http(address, secure, allowed, expected):
    assert attempts(basic("alice:key"), address=address, secure=secure, basic_over_http=allowed) == [expected]


def test_name_must_match_the_key():
    assert attempts(basic("carol:key"), basic(":key"), "Bearer key") == ["AUTHENTICATION_FAILED", "alice", "alice"]


def test_wrong_credentials_are_rate_limited():
    results = attempts(basic("alice:wrong"), "Bearer wrong", basic("carol:key"), basic("alice:key"))
    assert results == ["AUTHENTICATION_FAILED", "AUTHENTICATION_FAILED", "RATE_LIMITED", "alice"]


def test_missing_credentials_are_not_rate_limited():
    assert set(attempts(*[None, "", "Bearer", "bearer ", basic(":")] * 3)) == {"AUTHENTICATION_FAILED"}
