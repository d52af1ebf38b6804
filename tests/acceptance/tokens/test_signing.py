"""Signing keys, the format of tokens, and POST /v1/tokens."""

import hashlib
import hmac
import signal
import time

import jwt

from callfs.client import Client
from callfs.fs.accounts.s3_keys import derive_secret
from callfs.fs.accounts.signing_keys import derive_signing_key
from tests.acceptance.tokens.conftest import SETTINGS, App
from tests.support.daemon import callfs
from tests.support.tokens import KEY_SECRET, Holder, key_id, post_json, sign, signing_key
from tests.support.waiting import eventually

WEEK = 7 * 86_400


def test_forged_tokens_are_refused(app):
    ordinary = signing_key(app.owner, signing=False)
    s3 = post_json(app.owner, "/v1/keys", s3=True).json()
    valid, wider = sign(app.key, app.eve), sign(app.key, "/")
    signature = hmac.digest(app.key.encode(), valid.encode(), "sha256")
    four_parts = f"{valid}.{jwt.utils.base64url_encode(signature).decode()}"
    digest = hashlib.sha256(app.key.encode())
    assert Holder(app.daemon, valid, app.in_url).get(app.own).status == 200
    for token in (
        sign(app.key, app.eve, algorithm="none"),
        sign(app.key, app.eve, algorithm="HS384"),
        sign(app.key, app.eve, header={"crit": ["x"], "x": 1}),
        sign(app.key, app.eve, header={"kid": "../user/alice"}),
        wider.rpartition(".")[0] + "." + valid.rpartition(".")[2],
        valid.rpartition(".")[0] + ".",
        valid + "A",
        valid + "é",
        four_parts,
        sign(app.key, app.eve, secret=digest.digest()),
        sign(app.key, app.eve, secret=digest.hexdigest()),
        sign(app.key, app.eve, secret=derive_secret(KEY_SECRET.encode(), key_id(app.key))),
        sign(app.key, app.eve, secret=signing_key(app.owner)),
        sign(ordinary, app.eve),
        sign(derive_signing_key(KEY_SECRET.encode(), key_id(ordinary)), app.eve),
        sign(f"cfs_{s3['id']}_", app.eve, secret=s3["key"]),
        sign(app.key, app.eve, sub="e" * 3000),
        "a.b.c",
        "..",
    ):
        assert Holder(app.daemon, token, app.in_url).get(app.own).refused(401, "AUTHENTICATION_FAILED"), token


def test_invalid_claims_are_named(app):
    signer, now = Holder(app.daemon, app.key), int(time.time())
    for name, values in {
        "path": [None, "", "//", app.eve[1:], app.eve + "/", app.eve + "../", app.eve + "./a", "/\x01", 7],
        "ops": [None, [], ["move"], "read"],
        "exp": [None, "tomorrow", now * 1000, now + WEEK + 600, 10**30, True],
        "max_size": [None, -1, 1.5],
        "types": [[], ["image"], ["*/png"], ["text/plain; charset=utf-8"], "image/*"],
        "sub": [7],
        "filename": [7, "", "x" * 256],
        "max_age": [-1],
        "nbf": [now + 7200],
        "aud": ["callfs"],
    }.items():
        for value in values:
            claims = {"path": app.eve, "ops": ["read", "create"], "exp": now + 600, "max_size": 1, name: value}
            used = Holder(app.daemon, sign(app.key, **claims), app.in_url).get(app.own)
            signed = post_json(signer, "/v1/tokens", **claims)
            assert (used.status, signed.status) == (401, 400), claims
            assert name in used.json()["message"]
            assert name in signed.json()["message"]
    assert post_json(signer, "/v1/tokens", path=app.eve, ops=["read"], exp=now - 1).status == 400
    assert post_json(signer, "/v1/tokens", path=app.eve, ops=["read"], exp=now + 600, sub="e" * 3000).status == 400


def test_only_the_start_and_the_week_tolerate_skew(app):
    now = time.time()
    for claims in ({"nbf": now + 240}, {"exp": now + WEEK + 240}, {"iat": now + WEEK, "jti": "1"}):
        assert app.holder(**claims).get(app.own).status == 200
    assert app.holder(nbf=now + 600).get(app.own).refused(401, "AUTHENTICATION_FAILED")
    assert app.holder(exp=now - 1).get(app.own).refused(401, "TOKEN_EXPIRED")


def test_the_server_signs_the_same_format(app):
    path = app.owner.stored(app.eve + "größe 100%?.txt", b"text")
    claims = {"path": path, "ops": ["read", "thumbnail"], "exp": int(time.time()) + 600, "filename": "ü.txt"}
    signer = Holder(app.daemon, app.key)
    answer = post_json(signer, "/v1/tokens", **claims)
    assert answer.status == 200
    made = answer.json()
    assert post_json(signer, "/v1/tokens", **dict(reversed(claims.items()))).json() == made
    assert jwt.decode(made["token"], app.key, ["HS256"]) == claims
    assert made["expires_at"] == time.strftime("%Y-%m-%dT%H:%M:%S.000000Z", time.gmtime(claims["exp"]))
    assert Holder(app.daemon, None).request("GET", "/" + made["url"].split("/", 3)[3]).body == b"text"


def test_a_token_never_exceeds_its_key(app):
    reader, appender = (signing_key(app.owner, path=app.eve, level=level) for level in ("read", "append"))
    for key, path, op, status in (
        (app.owner.key, app.eve, "read", 403),
        (signing_key(app.owner, signing=False), app.eve, "read", 403),
        (reader, app.bob, "read", 403),
        (reader, app.eve, "create", 403),
        (appender, app.eve, "replace", 403),
        (appender, app.eve, "create", 200),
    ):
        claims = {"path": path, "ops": [op], "exp": time.time() + 600, "max_size": 1}
        assert post_json(Holder(app.daemon, key), "/v1/tokens", **claims).status == status
    wide = app.holder(path="/", key=reader)
    assert [each.status for each in (wide.get(app.own), wide.get(app.foreign), wide.put(app.own))] == [
        200,
        403,
        403,
    ]


def test_a_signing_key_is_a_limited_api_key(app):
    listed = app.owner.request("GET", "/v1/keys").json()["keys"]
    assert [each["signing"] for each in listed if each["id"] == key_id(app.key)] == [True]
    assert Holder(app.daemon, app.key).content(app.foreign) == b"bob's"
    for fields in ({"level": "manage"}, {"s3": True}):
        assert post_json(app.owner, "/v1/keys", signing=True, **fields).status == 400


def test_tokens_depend_on_the_key_secret(start_daemon):
    daemon = start_daemon(SETTINGS)
    app = App(daemon)
    eve = app.holder()
    assert eve.get(app.own).status == 200
    daemon.write_config({"auth": {"key_secret": ["a newer secret of the node", KEY_SECRET]}})
    daemon.restart()
    assert eve.get(app.own).status == 200
    daemon.write_config({"auth": {"key_secret": ""}})
    daemon.signal(signal.SIGHUP)
    eventually(lambda: eve.get(app.own).status == 401)
    assert post_json(daemon.client(), "/v1/keys", signing=True).refused(409, "CONFLICT")
    assert b"auth.key_secret" in post_json(Holder(daemon, app.key), "/v1/tokens").body


def test_only_guesses_are_throttled(start_daemon):
    app = App(start_daemon(SETTINGS), in_url=True)
    valid, expired, forged = app.holder(), app.holder(exp=1), app.holder(secret="x" * 40)
    assert {valid.get(app.own).status for _ in range(200)} == {200}
    assert {expired.get(app.own).code for _ in range(200)} == {"TOKEN_EXPIRED"}
    old_key = signing_key(app.owner)
    assert app.owner.request("DELETE", f"/v1/keys/{key_id(old_key)}").status == 204
    assert {app.holder(key=old_key).get(app.own).status for _ in range(200)} == {401}
    statuses = [forged.get(app.own).status for _ in range(200)]
    assert 429 in {app.holder(header={"kid": "0" * 16}).get(app.own).status for _ in range(10)}
    assert statuses[0] == 401
    assert 429 in statuses
    assert app.holder(sub="new").get(app.own).status == 200


def test_other_jwts_keep_their_meaning(start_daemon):
    key = jwt.encode({"iss": "a proxy"}, "x" * 40)
    daemon = start_daemon({"auth": {"api_key_users": {"dave": key}}})
    dave = Holder(daemon, key)
    url = dave.link(dave.stored("/file", b"text")).json()["url"]
    visitor = Holder(daemon, key + "x")
    assert visitor.request("GET", "/health").status == 200
    assert visitor.request("GET", "/" + url.split("/", 3)[3]).body == b"text"


def test_access_lists_the_signing_keys_that_reach_a_path(start_daemon):
    app = App(daemon := start_daemon(SETTINGS))
    signing_key(app.owner, path=app.bob)
    signing_key(app.owner, signing=False)
    other = signing_key(daemon.client("bob"))
    with Client(daemon.origin, app.owner.key) as client:
        found = {(each.id, each.user, each.level) for each in client.access(app.own).signing_keys}
    assert found == {(key_id(app.key), "alice", "write"), (key_id(other), "bob", "read")}
    assert app.owner.patch(app.own, mode="0600").status == 200
    shown = callfs(
        "access", app.own, environment={"CALLFS_CLIENT_URL": daemon.origin, "CALLFS_CLIENT_KEY": app.owner.key}
    ).stdout
    assert f"signing key {key_id(app.key)} of alice" in shown
    assert key_id(other) not in shown
