"""Passwords, sessions and OpenID Connect on a node with several workers."""

from __future__ import annotations

import itertools
import json
import signal
import sys
from contextlib import closing

import pytest

from callfs.client import Client as ApiClient
from tests.support.daemon import Daemon, callfs, child_environment
from tests.support.forking import run
from tests.support.http import Client
from tests.support.oidc import CLIENT_ID, CLIENT_SECRET, MockProvider
from tests.support.waiting import eventually

ADDRESSES = (f"192.0.2.{number}" for number in itertools.count(1))
MAX_FAILURES = 4


@pytest.fixture(scope="module")
def provider():
    with closing(MockProvider()) as provider:
        yield provider


def settings(provider, **oidc):
    oidc = {"issuer": provider.url, "client_id": CLIENT_ID, "client_secret": CLIENT_SECRET, **oidc}
    return {
        "server": {"workers": 2, "trusted_proxies": ["127.0.0.1"], "external_url": "https://files.example"},
        "auth": {"oidc": oidc},
        "limits": {"auth_failures": MAX_FAILURES},
    }


@pytest.fixture(scope="module")
def node(provider, tmp_path_factory):
    with closing(Daemon(tmp_path_factory.mktemp("sign-in"), settings(provider, create_users=True))) as daemon:
        yield daemon.start()


@pytest.fixture
def admin(node):
    with ApiClient(node.origin, node.keys["carol"]) as client:
        yield client


def call(node, method, route, key=None, address=None, scheme="https", **body):
    """Send a request as the trusted proxy would, by default for a client that has not been seen yet."""
    headers = {"X-Forwarded-For": address or next(ADDRESSES), "X-Forwarded-Proto": scheme}
    with closing(Client(node.address, key)) as client:
        return client.request(method, f"/v1/{route}", json.dumps(body).encode() if body else None, headers)


def login(node, user, password, **options):
    return call(node, "POST", "login", user=user, password=password, **options)


def through(provider, node, finish_at=None, **claims):
    started = call(node, "POST", "oidc/start").json()
    callback = provider.authorize(started["url"], **claims)
    return call(finish_at or node, "POST", "oidc/finish", flow=started["flow"], **callback)


def test_password_and_session(node, admin):
    admin.set_password("alice", "caf\u00e9 au lait")
    refusals = [login(node, *each) for each in (("alice", "wrong"), ("nobody", "wrong"), ("bob", ""), ("\0/", "x"))]
    assert {(each.status, each.body) for each in refusals} == {(401, refusals[0].body)}
    first, second = (login(node, "alice", "cafe\u0301 au lait").json()["key"] for _ in range(2))
    assert call(node, "DELETE", "login", first).status == 204
    assert [call(node, "GET", "whoami", each).status for each in (first, second)] == [401, 200]
    assert call(node, "DELETE", "login", node.keys["alice"]).status == 400
    assert not [secret for secret in (first, second, "au lait") if secret in node.log_text()]


def test_changing_a_password(node, admin):
    key = admin.add_user("dana").key
    command = [sys.executable, "-m", "callfs", "user", "passwd", "dana"]
    environment = child_environment({"CALLFS_CLIENT_URL": node.origin, "CALLFS_CLIENT_KEY": key})

    def passwd(lines):
        return run(command, given=lines, environment=environment, folder=node.root)

    assert "8 to 1000 characters" in passwd(b"short\n").stderr
    assert passwd(b"the first one\n").returncode == 0
    session = login(node, "dana", "the first one").json()["key"]
    assert call(node, "PUT", "users/dana/password", session, password="the second one").status == 403
    assert passwd(b"wrong\nthe second one\n").returncode != 0
    assert passwd(b"the first one\nthe second one\n").returncode == 0
    assert call(node, "GET", "whoami", session).status == 401
    assert [login(node, "dana", f"the {each} one").status for each in ("first", "second")] == [401, 201]


def test_removing_a_password_ends_sessions(node, admin):
    admin.set_password("bob", "long enough")
    session = login(node, "bob", "long enough").json()["key"]
    assert call(node, "DELETE", "users/bob/password", node.keys["carol"]).status == 204
    assert call(node, "GET", "whoami", session).status == 401


def test_enabling_a_user_does_not_revive_sessions(node, provider):
    session = through(provider, node, sub="p", preferred_username="paul").json()["key"]
    for is_disabled in (True, False):
        assert call(node, "PATCH", "users/paul", node.keys["carol"], is_disabled=is_disabled).status == 200
    assert call(node, "GET", "whoami", session).status == 401


def test_who_may_manage_credentials(node):
    limited = call(node, "POST", "keys", node.keys["bob"], level="write").json()["key"]
    for key, method, route, body in (
        (limited, "PUT", "users/bob/password", {"password": "long enough"}),
        (node.keys["alice"], "PUT", "users/bob/password", {"password": "long enough"}),
        (node.keys["alice"], "GET", "users/bob/login", {}),
        (node.keys["bob"], "DELETE", "users/bob/password", {}),
        (node.keys["bob"], "PUT", "users/bob/identity", {"subject": "1"}),
    ):
        assert call(node, method, route, key, **body).status == 403, route


def test_passwords_need_tls(node):
    assert [call(node, "GET", "login", scheme=each).status for each in ("http", "https")] == [403, 204]
    assert login(node, "alice", "anything", scheme="http").status == 403
    refused = call(node, "PUT", "users/bob/password", node.keys["carol"], scheme="http", password="long enough")
    assert refused.status == 403


@pytest.mark.parametrize("by", ["address", "name"])
def test_throttling(node, by):
    address = next(ADDRESSES) if by == "address" else None
    # A token returns every 15 seconds, so a slow machine may need a few more attempts.
    statuses = (login(node, f"guess-{n if address else 'x'}", "wrong", address=address).status for n in range(20))
    assert MAX_FAILURES <= len(list(itertools.takewhile(lambda status: status == 401, statuses))) < 20


def test_first_sign_in_creates_a_restricted_user(node, provider, admin):
    session = through(provider, node, sub="e", preferred_username="erin", groups=["a", "b c", 7, ""]).json()["key"]
    me = call(node, "GET", "me", session).json()
    assert (me["user"], me["is_restricted"], me["groups"]) == ("erin", True, ["oidc:a", "oidc:b c"])
    assert through(provider, node, sub="e", preferred_username="carol", groups="c").json()["user"] == "erin"
    assert call(node, "GET", "me", session).json()["groups"] == ["oidc:c"]
    assert not [secret for secret in (session, CLIENT_SECRET) if secret in node.log_text()]


def test_a_name_never_selects_an_account(node, provider, admin):
    admin.add_user("former")
    admin.remove_user("former")
    for name in ("carol", "root", "former", "not a name", None):
        refused = through(provider, node, sub="it's me", preferred_username=name)
        assert (refused.status, "callfs user identity NAME 'it'" in refused.json()["message"]) == (403, True), name


def test_refusals_name_the_remedy(node, provider, admin):
    for claims, status, remedy in (
        ({"groups": [str(number) for number in range(65)]}, 409, "auth.oidc.groups_filter"),
        ({"preferred_username": None, "email": "gail@example.org"}, 403, "auth.oidc.name_claim"),
    ):
        refused = through(provider, node, **{"sub": "g", "preferred_username": "gail"} | claims)
        assert (refused.status, remedy in refused.json()["message"]) == (status, True), remedy
    assert "gail" not in [user.id for user in admin.users()]


def test_missing_claims_matter_only_if_they_are_needed(provider, start_daemon, monkeypatch):
    node = start_daemon(settings(provider, create_users=True, name_claim="email"))

    def expect(status, text="", **claims):
        answer = through(provider, node, **claims)
        assert (answer.status, text in answer.json().get("message", "")) == (status, True), answer.body

    expect(403, "not verified", sub="new", email="new@example.org", email_verified=False)
    expect(201, sub="member", email="member@example.org", groups=["a"])
    expect(201, sub="plain", email="plain@example.org", _claim_names={"groups": "src1"})
    expect(409, "auth.oidc.groups_filter", sub="member", _claim_names={"groups": "src1"})
    monkeypatch.setitem(provider.overrides, "/userinfo", (401, {}))
    expect(201, sub="plain")
    expect(503, "auth.oidc.userinfo", sub="member")
    expect(503, "auth.oidc.userinfo", sub="new")
    expect(201, sub="new", in_token={"email": "new@example.org"})


def test_admission_and_the_group_filter(provider, start_daemon):
    rules = {"allowed_domains": ["Example.org"], "allowed_groups": ["staff"], "groups_filter": ["files-*"]}
    node = start_daemon(settings(provider, create_users=True, name_claim="email", **rules))
    groups = ["staff", "files-a", *map(str, range(150))]
    person = {"email": "gail@example.ORG", "email_verified": True, "groups": groups}
    session = through(provider, node, **person).json()["key"]
    assert call(node, "GET", "me", session).json()["groups"] == ["oidc:files-a"]
    for change, setting in (
        ({"sub": "new", "email": "gail@not-example.org"}, "allowed_domains"),
        ({"email": "example.org"}, "allowed_domains"),
        ({"email": None}, "allowed_domains"),
        ({"email_verified": "false"}, "allowed_domains"),
        ({"email_verified": None}, "allowed_domains"),
        ({"groups": "staff-not"}, "allowed_groups"),
        ({"sub": "new", "groups": None}, "allowed_groups"),
    ):
        refused = through(provider, node, **person | change)
        assert (refused.status, setting in refused.json()["message"]) == (403, True), change


def test_state_binds_the_browser(node, provider):
    own, other = (call(node, "POST", "oidc/start").json() for _ in range(2))
    callback = provider.authorize(own["url"], sub="s", preferred_username="sam")
    state = provider.authorize(other["url"])["state"]
    assert call(node, "POST", "oidc/finish", flow=own["flow"], code=callback["code"], state=state).status == 401


def test_attached_identity_on_another_node(node, provider, start_daemon):
    other = start_daemon({**settings(provider), "auth": {}})
    assert call(other, "GET", "oidc").json() == {"name": None}
    other.write_config(settings(provider))
    other.signal(signal.SIGHUP)
    eventually(lambda: call(other, "GET", "oidc").json()["name"])
    assert through(provider, other, sub="b", preferred_username="bea").status == 403
    with ApiClient(other.origin, other.keys["carol"]) as admin:
        admin.set_identity("bob", "b")
        login = admin.login_of("bob")
        assert login.subject == "b"
        shown = json.loads(callfs("user", "identity", "bob", "--json", "-c", str(other.config_path)).stdout)
        assert (shown["ok"], shown["user"], shown["issuer"], shown["subject"]) == (True, "bob", login.issuer, "b")
        session = through(provider, node, finish_at=other, sub="b").json()
        assert session["user"] == "bob"
        admin.set_identity("bob", None)
    assert call(other, "GET", "whoami", session["key"]).status == 401
    assert through(provider, other, sub="b").status == 403
