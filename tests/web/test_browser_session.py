"""The cookie with which a browser reads files."""

import pytest

from callfs.auth.browser_session import LIFETIME_SECONDS, BrowserSessions
from callfs.model import Principal
from callfs.web.credentials import cookie_name, cookie_values, may_read_by_cookie, session_headers
from callfs.web.server.http.request_head import RequestHead

ALICE, BOB = Principal("alice"), Principal("bob", is_admin=True)
NOW = 1_800_000_000_000_000
END = NOW + LIFETIME_SECONDS * 1_000_000
KEYS = [(ALICE, "alice-1"), (ALICE, "alice-2"), (BOB, "bob-1")]


def sessions(*secrets: bytes, keys: list[tuple[Principal, str]] = KEYS) -> BrowserSessions:
    """A node with these secrets and keys."""
    made = BrowserSessions()
    made.replace(secrets, keys)
    return made


def test_every_node_knows_it_until_its_end() -> None:
    """Another node with the same secret finds the same user, for twelve hours."""
    cookie = sessions(b"one").cookie(ALICE, "alice-2", NOW)
    other = sessions(b"two", b"one")
    assert other.principal(cookie_values(f"a=b; name={cookie}; c", "name"), NOW) == ALICE
    assert other.principal(cookie_values(f"name={cookie}", "name"), END - 1_000_000) == ALICE
    assert other.principal(cookie_values(f"name={cookie}", "name"), END) is None
    assert other.principal(cookie_values(f"name={cookie}", "another"), NOW) is None


def test_ends_with_the_key() -> None:
    """When the key or the secret is taken back, the cookie is none any more."""
    cookie = f"name={sessions(b'one').cookie(ALICE, 'alice-2', NOW)}"
    assert sessions(b"one", keys=[KEYS[0], KEYS[2]]).principal(cookie_values(cookie, "name"), NOW) is None
    assert sessions(b"two").principal(cookie_values(cookie, "name"), NOW) is None
    assert sessions(b"one", keys=[(Principal("alice", is_admin=True), "alice-2")]).principal(
        cookie_values(cookie, "name"), NOW
    )


def test_who_has_no_key_has_none() -> None:
    """Another node, which comes with the internal secret, gets no cookie."""
    assert sessions(b"one").cookie(Principal("internal-proxy"), "secret", NOW) is None


@pytest.mark.parametrize("value", ["", ".", "..", "a.b.c", "YWxpY2U.99999999999.", "YWxpY2U..x", "ä.1.2", "=.1.2"])
def test_nonsense(value: str) -> None:
    """Whatever else comes is nobody's."""
    assert sessions(b"one").principal(cookie_values(f"name={value}", "name"), NOW) is None


@pytest.mark.parametrize(
    ("method", "path", "headers", "counts"),
    [
        ("GET", "/v1/files/a", {}, True),
        ("HEAD", "/v1/files", {"sec-fetch-site": "none"}, True),
        ("GET", "/v1/files/a", {"sec-fetch-site": "same-origin", "sec-fetch-mode": "no-cors"}, True),
        ("GET", "/v1/files/a", {"sec-fetch-site": "cross-site"}, False),
        ("GET", "/v1/files/a", {"sec-fetch-site": "same-site"}, False),
        ("GET", "/v1/files/a", {"authorization": "Bearer x"}, False),
        ("GET", "/v1/files/ws/a", {"upgrade": "websocket"}, False),
        ("PUT", "/v1/files/a", {}, False),
        ("GET", "/v1/filesystem", {}, False),
        ("GET", "/v1/directories/a", {}, False),
    ],
)
def test_what_it_counts_for(method: str, path: str, headers: dict[str, str], counts: bool) -> None:
    """It reads files, for pages of the same site."""
    head = RequestHead(method=method, path=path, query="", host="h", headers=headers, body_length=0)
    assert may_read_by_cookie(head) is counts


def test_name_and_headers() -> None:
    """Each port has a cookie of its own; scripts and plain HTTP don't get it where they shouldn't."""
    assert [cookie_name(*host) for host in (("h:8443", True), ("h", True), ("h", False), ("[::1]", False))] == [
        "callfs_read_8443",
        "callfs_read_443",
        "callfs_read_80",
        "callfs_read_80",
    ]
    assert session_headers("h:1", True, "/store", "x")["Set-Cookie"] == (
        "callfs_read_1=x; Path=/store/v1/files; Max-Age=43200; HttpOnly; SameSite=Strict; Secure"
    )
    assert "Max-Age=0" in session_headers("h:1", False, "", None)["Set-Cookie"]


@pytest.mark.parametrize("destination", ["empty", "video"])
def test_cors_requests_only_from_players(destination):
    headers = {"sec-fetch-mode": "cors", "sec-fetch-dest": destination}
    head = RequestHead(method="GET", path="/v1/files/a", query="", host="h", headers=headers, body_length=0)
    assert may_read_by_cookie(head) is (destination == "video")
