"""Untrusted names, and the tokens that the client signs."""

import json
from datetime import UTC, datetime, timedelta
from pathlib import PurePosixPath
from types import SimpleNamespace
from urllib.parse import urlsplit

import jwt
import pytest
from click.testing import CliRunner

from callfs import errors, paths
from callfs.cli import main
from callfs.client import AsyncClient, Client, InvalidPath, safe_join
from tests.support.daemon import Daemon

KEY = f"cfs_{'1' * 16}_{'2' * 40}"
SIGNER = Client("http://files.example/prefix/", KEY)
HOUR, WEEK = 3600, 7 * 86400
FULL_HOUR = 500_000 * HOUR


def test_safe_join():
    assert safe_join("app/", "eve", "..%2Fa b") == "/app/eve/..%2Fa b"
    assert (safe_join(PurePosixPath("/"), "a"), safe_join("/")) == ("/a", "/")
    with pytest.raises(TypeError, match="string"):
        safe_join("/app", PurePosixPath("../bob"))


def test_safe_join_accepts_exactly_the_names_of_the_server():
    odd = ["", "..", "...", ".. ", "../bob", "a/", "/a", "a\n", "a" * 255, "a" * 256, "é" * 127, "é" * 128, "😀"]
    for name in [*odd, *map(chr, range(0x10000))]:
        try:
            paths.valid_name(name)
        except errors.InvalidPath:
            with pytest.raises(InvalidPath):
                safe_join("/app", "eve", name)
        else:
            assert safe_join("/app", name) == f"/app/{name}"


def test_a_stock_library_reads_the_token(sent):
    claims = {"max_size": 0, "types": ["image/*"], "sub": "Zoë", "max_age": 0, "filename": "報告.pdf"}
    token = AsyncClient.from_client(SIGNER).token("/a b/", {"thumbnail", "create", "read"}, **claims)
    expected = {"path": "/a b/", "ops": ["read", "create", "thumbnail"], "exp": token.expires_at.timestamp()}
    assert jwt.decode(token.token, KEY, ["HS256"]) == expected | claims
    assert jwt.get_unverified_header(token.token)["kid"] == "1" * 16
    assert token.url == f"http://files.example/prefix/t/{token.token}/v1/files/a%20b/"
    assert token.token not in repr(token)
    assert not sent


@pytest.mark.parametrize(
    ("now", "options", "expiry"),
    [
        (0, {}, HOUR),
        (1, {}, 2 * HOUR),
        (HOUR - 1, {}, 2 * HOUR),
        (10, {"seconds": 60}, 70),
        (10, {"seconds": 24 * HOUR}, 25 * HOUR),
        (10, {"seconds": WEEK}, WEEK),
        (10, {"expires_at": datetime.fromtimestamp(FULL_HOUR + 5000.9, UTC)}, 5000),
    ],
)
def test_expiry(monkeypatch, now, options, expiry):
    monkeypatch.setattr("callfs.client.tokens.time", SimpleNamespace(time=lambda: FULL_HOUR + now))
    assert SIGNER.token("/", ["read"], **options).expires_at.timestamp() == FULL_HOUR + expiry


@pytest.mark.parametrize("path", ["", "app", "//", "/app//", "/app/../", "/app/./a", "/a\\b"])
def test_a_path_is_never_repaired(path):
    with pytest.raises(InvalidPath):
        SIGNER.token(path, ["read"])


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"ops": "read"}, "list of strings"),
        ({"ops": []}, "empty"),
        ({"ops": ["move"]}, "move"),
        ({"ops": ["replace"]}, "needs max_size"),
        ({"max_size": 5e6}, "max_size"),
        ({"max_age": -1}, "max_age"),
        ({"types": []}, "empty"),
        ({"types": [".jpg"]}, "media types"),
        ({"filename": ""}, "filename"),
        ({"filename": "x" * 256}, "filename"),
        ({"sub": 7}, "sub"),
        ({"sub": "x" * 4000}, "4096"),
        ({"seconds": 0}, "seconds"),
        ({"seconds": WEEK + 1}, "seven days"),
        ({"expires_at": datetime(2020, 1, 1)}, "time zone"),
        ({"expires_at": datetime(2020, 1, 1, tzinfo=UTC)}, "seven days"),
        ({"expires_at": datetime.now(UTC) + timedelta(days=9)}, "seven days"),
        ({"expires_at": datetime.now(UTC), "seconds": 1}, "not both"),
    ],
)
def test_invalid_claims(options, message):
    with pytest.raises((ValueError, TypeError), match=message):
        SIGNER.token("/a", **{"ops": ["read"]} | options)


def test_a_configured_key_cannot_sign():
    with pytest.raises(ValueError, match="--signing"):
        Client("http://files.example", "a-key-in-the-configuration").token("/a", ["read"])


@pytest.fixture
def node(tmp_path):
    node = Daemon(tmp_path, {"auth": {"key_secret": "a-secret-for-keys-0123456789abcdef"}})
    yield node.start()
    node.close()


def test_the_server_accepts_the_tokens_of_a_signing_key(node):
    def key(*arguments):
        login = {"CALLFS_CLIENT_URL": node.origin, "CALLFS_CLIENT_KEY": node.keys["alice"]}
        return CliRunner().invoke(main, ["key", *arguments], env=login)

    signer, ordinary = (Client(node.origin, key("create", *flag).stdout.strip()) for flag in (["--signing"], []))
    assert key("create", "--signing", "--s3").exit_code == 2
    assert [json.loads(line)["signing"] for line in key("list", "--json").stdout.splitlines()] == [True, False]
    assert [line.split()[-1] for line in key("list").stdout.splitlines()] == ["SIGNING", "yes", "never"]

    path, browser = safe_join("/app", "Zoë", "..%2Fa ?#.png"), node.client(None)
    token = signer.token(
        path, ["read", "create"], seconds=WEEK, max_size=3, types=["Image/*"], sub="Zoë", max_age=9
    )
    target, png = urlsplit(token.url).path, {"Content-Type": "image/png"}
    assert [browser.request("PUT", target, body, headers=png).status for body in (b"long", b"png")] == [413, 201]
    assert browser.request("GET", target).body == signer.read(path) == b"png"
    assert browser.request("GET", urlsplit(signer.token("/app/", ["list"]).url).path).status == 200
    assert browser.request("GET", urlsplit(ordinary.token(path, ["read"]).url).path).status == 401
