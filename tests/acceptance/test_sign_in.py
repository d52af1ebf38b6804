"""Passwords, second factors, invitations, sessions and OpenID Connect on a node with several workers."""

import itertools
import json
import signal
import sys
import time
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import datetime

import pyotp
import pytest

from callfs.client import Client as ApiClient
from tests.support.daemon import Daemon, callfs, child_environment
from tests.support.forking import run
from tests.support.http import Client
from tests.support.oidc import CLIENT_ID, CLIENT_SECRET, MockProvider
from tests.support.waiting import eventually

ADDRESSES = (f"192.0.2.{number}" for number in itertools.count(1))
MAX_FAILURES = 4
PASSWORD = "long enough"
AUDIT_LOG = "sign-in-audit.log"
SECOND_FACTOR_ROUTES = ("secret", "enable", "disable", "recovery-codes")
SESSION_REQUESTS = (
    ("DELETE", "users/bob/keys"),
    ("DELETE", "users/bob/links"),
    ("GET", "users/bob/sessions"),
    ("DELETE", "users/bob/sessions"),
    ("DELETE", "users/bob/sessions/s1"),
)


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
    audit = {"log": {"audit_path": str(tmp_path_factory.getbasetemp() / AUDIT_LOG)}}
    with closing(
        Daemon(tmp_path_factory.mktemp("sign-in"), settings(provider, create_users=True) | audit)
    ) as daemon:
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
    expiring = call(node, "POST", "keys", node.keys["carol"], level="manage", expiry_seconds=3600).json()["key"]
    for key, method, route, body in (
        (limited, "PUT", "users/bob/password", {"password": "long enough"}),
        (node.keys["alice"], "PUT", "users/bob/password", {"password": "long enough"}),
        (node.keys["alice"], "GET", "users/bob/login", {}),
        (node.keys["bob"], "DELETE", "users/bob/password", {}),
        (node.keys["bob"], "PUT", "users/bob/identity", {"subject": "1"}),
        (limited, "POST", "me/password", {}),
        *((limited, "POST", f"me/second-factor/{each}", {}) for each in SECOND_FACTOR_ROUTES),
        *((key, *request, {}) for key in (limited, node.keys["alice"]) for request in SESSION_REQUESTS),
        (expiring, "POST", "users/bob/invitation", {"expiry_seconds": 60}),
    ):
        assert call(node, method, route, key, **body).status == 403, route


def test_passwords_need_tls(node):
    assert [call(node, "GET", "login", scheme=each).status for each in ("http", "https")] == [403, 204]
    assert login(node, "alice", "anything", scheme="http").status == 403
    refused = call(node, "PUT", "users/bob/password", node.keys["carol"], scheme="http", password="long enough")
    assert refused.status == 403
    routes = (
        "login/invitation",
        "login/invitation/accept",
        "users/bob/invitation",
        "me/password",
        "me/confirmation",
    )
    for route in (*routes, *(f"me/second-factor/{each}" for each in SECOND_FACTOR_ROUTES)):
        assert "plain HTTP" in call(node, "POST", route, node.keys["carol"], scheme="http").json()["message"], route


def session_of(node, admin, name, **options):
    """Add a user with a password, and return their session."""
    admin.add_user(name)
    admin.set_password(name, PASSWORD)
    return login(node, name, PASSWORD, **options).json()


def enable_factor(node, key, password=PASSWORD):
    """Return the user's authenticator app and the server's response."""
    app = pyotp.parse_uri(call(node, "POST", "me/second-factor/secret", key).json()["uri"])
    order = {"secret": app.secret, "code": app.now(), "current_password": password}
    return app, call(node, "POST", "me/second-factor/enable", key, **order)


def test_a_session_of_the_web_ui_needs_a_confirmation_for_every_credential(node, admin):
    session_of(node, admin, "boss")
    admin.add_user("clerk")
    assert call(node, "PATCH", "users/boss", node.keys["carol"], is_admin=True).status == 200
    credentials = json.dumps({"user": "boss", "password": PASSWORD}).encode()
    headers = {
        "X-CallFS-Require-Confirmation": "true",
        "X-Forwarded-For": next(ADDRESSES),
        "X-Forwarded-Proto": "https",
    }
    with closing(Client(node.address, None)) as client:
        first = client.request("POST", "/v1/login", credentials, headers).json()["key"]
    enabled = enable_factor(node, first)[1].json()
    key = enabled["session"]["key"]
    requests = (
        ("POST", "keys", {"level": "read"}),
        ("POST", "users", {"user": "recruit"}),
        ("POST", "users/boss/rotate", {"now": False}),
        ("POST", "users/boss/invitation", {"expiry_seconds": 60}),
        ("PUT", "users/clerk/password", {"password": PASSWORD}),
        ("PUT", "users/clerk/identity", {"subject": "of clerk"}),
        ("POST", "me/second-factor/recovery-codes", {"current_password": PASSWORD}),
        ("POST", "me/second-factor/disable", {"current_password": PASSWORD}),
    )
    for method, route, body in requests:
        refused = call(node, method, route, key, **body)
        assert (refused.status, refused.json().get("needs")) == (403, "password"), route
    assert (
        call(node, "POST", "me/confirmation", key, password=PASSWORD, code=enabled["recovery_codes"][0]).status
        == 204
    )
    for method, route, body in requests:
        assert call(node, method, route, key, **body).status < 300, route


def on_node(node, *arguments):
    return callfs("user", *arguments, "-c", str(node.config_path))


def hours_left(session):
    return round((datetime.fromisoformat(session["expires_at"]).timestamp() - time.time()) / 3600)


def test_a_second_factor(node, admin):
    first = session_of(node, admin, "tess", stay_signed_in=True)
    assert enable_factor(node, first["key"], "wrong")[1].status == 403
    app, enabled = enable_factor(node, first["key"])
    codes, session = enabled.json()["recovery_codes"], enabled.json()["session"]
    assert [call(node, "GET", "me", each["key"]).status for each in (first, session)] == [401, 200]
    assert hours_left(session) == 30 * 24

    refused = login(node, "tess", PASSWORD)
    assert (refused.status, refused.json()["needs_code"], "API key" in refused.json()["message"]) == (
        401,
        True,
        True,
    )
    with closing(Client(node.address, None)) as client:
        basic = {"Authorization": "Basic " + b64encode(f"tess:{PASSWORD}".encode()).decode()}
        refused = client.request("PROPFIND", "/dav/", None, basic)
    assert (refused.status, b"use an API key" in refused.body) == (401, True)
    assert login(node, "tess", PASSWORD, code=app.at(time.time() + 30)).status == 201

    for route, status in (("recovery-codes", 200), ("disable", 204)):
        answers = [
            call(node, "POST", f"me/second-factor/{route}", session["key"], current_password=each).status
            for each in ("wrong", PASSWORD)
        ]
        assert answers == [403, status]
    assert login(node, "tess", PASSWORD).status == 201
    assert not [secret for secret in (app.secret, *codes) if secret in node.log_text()]


def test_the_command_line_asks_for_the_code_and_resets_the_factor(node, admin, tmp_path, audit_lines):
    enabled = enable_factor(node, session_of(node, admin, "uma")["key"])[1].json()
    environment = child_environment({"XDG_CONFIG_HOME": str(tmp_path)})

    def command(*arguments, given=""):
        return run(
            [sys.executable, "-m", "callfs", *arguments],
            given=given.encode(),
            environment=environment,
            folder=tmp_path,
        )

    refused = command("login", node.origin, "--user", "uma", given=f"{PASSWORD}\nwrong\n")
    assert (refused.returncode, "code is incorrect" in refused.stderr) == (4, True)
    done = command("login", node.origin, "--user", "uma", given=f"{PASSWORD}\n{enabled['recovery_codes'][0]}\n")
    assert done.returncode == 0, done.stderr
    assert command("whoami").stdout.startswith("uma on")
    assert len(admin.sessions("uma")) == 1

    assert "Recovery codes left: 9" in on_node(node, "second-factor", "uma").stdout
    assert on_node(node, "second-factor", "uma", "--reset").stdout == "uma has no second factor.\n"
    assert call(node, "GET", "me", enabled["session"]["key"]).status == 401
    assert login(node, "uma", PASSWORD).status == 201
    lines = eventually(lambda: [each for each in audit_lines() if each["route"].endswith("}/second-factor")])
    assert [(each["method"], each["subject"], each["status"]) for each in lines] == [("DELETE", "user:uma", 204)]


@pytest.fixture
def audit_lines(tmp_path_factory):
    path = tmp_path_factory.getbasetemp() / AUDIT_LOG
    return lambda: [json.loads(line) for line in path.read_text().splitlines()]


def test_the_provider_signs_in_without_the_code(node, provider, admin):
    enable_factor(node, session_of(node, admin, "vera")["key"])
    admin.set_identity("vera", "v")
    assert through(provider, node, sub="v").status == 201


@pytest.mark.parametrize("workers", [1, 2])
def test_an_administrator_cannot_undo_their_demotion(start_daemon, workers):
    node = start_daemon({"server": {"workers": workers}})
    key = call(node, "POST", "users", node.keys["carol"], user="ada", is_admin=True).json()["key"]
    with ThreadPoolExecutor(1) as pool:
        assert call(node, "GET", "users", key).status == 200
        demotion = pool.submit(call, node, "PATCH", "users/ada", node.keys["carol"], is_admin=False)
        eventually(lambda: not call(node, "GET", "users/ada", node.keys["carol"]).json()["is_admin"])
        assert call(node, "PATCH", "users/ada", key, is_admin=True).status == 403
    assert (demotion.result().status, call(node, "GET", "users", key).status) == (200, 403)


def test_an_administrators_session_cannot_reset_its_own_factor(node, admin):
    key = session_of(node, admin, "wanda")["key"]
    assert call(node, "PATCH", "users/wanda", node.keys["carol"], is_admin=True).status == 200
    key = enable_factor(node, key)[1].json()["session"]["key"]
    assert call(node, "DELETE", "users/wanda/second-factor", key).status == 409
    assert call(node, "DELETE", "users/bob/second-factor", key).status == 204


def test_the_root_user_has_no_second_factor(start_daemon):
    node = start_daemon({"auth": {"root_user": "boss", "root_password": "the-root-password"}})
    assert call(node, "PUT", "users/boss/password", node.keys["carol"], password=PASSWORD).status == 204
    session = login(node, "boss", PASSWORD).json()["key"]
    order = {"secret": "A" * 32, "code": pyotp.TOTP("A" * 32).now(), "current_password": PASSWORD}
    for route, body in (("secret", {}), ("enable", order)):
        assert (
            "also an API key" in call(node, "POST", f"me/second-factor/{route}", session, **body).json()["message"]
        )


def test_changing_the_password_replaces_the_session(node, admin):
    old = session_of(node, admin, "walt")["key"]
    change = {"password": "the second one", "current_password": PASSWORD}
    assert call(node, "POST", "me/password", old, password="the second one").status == 403
    assert call(node, "POST", "me/password", node.keys["bob"], **change).status == 400
    new = call(node, "POST", "me/password", old, **change).json()
    assert [call(node, "GET", "me", each).status for each in (old, new["key"])] == [401, 200]
    assert hours_left(new) == 12


def test_an_ended_session_loses_its_cookie(node, admin):
    own = session_of(node, admin, "xena", address="198.51.100.7")["key"]
    other = login(node, "xena", PASSWORD).json()["key"]
    with closing(Client(node.address, other)) as browser:
        cookie = {"Cookie": browser.request("POST", "/v1/session").get("set-cookie").partition(";")[0]}
    newer, older = call(node, "GET", "users/xena/sessions", own).json()["sessions"]
    assert (newer["is_current"], older["is_current"], older["client_address"]) == (False, True, "198.51.100.7")
    with closing(Client(node.address, None)) as browser:
        assert browser.request("GET", "/v1/files/home/xena/", None, cookie).status == 200
        assert call(node, "DELETE", f"users/xena/sessions/{newer['id']}", own).status == 204
        assert browser.request("GET", "/v1/files/home/xena/", None, cookie).status == 401
    assert "198.51.100.7" in on_node(node, "sessions", "xena").stdout
    assert on_node(node, "sessions", "xena", "--end-all", "--json").stdout == ""
    assert call(node, "GET", "me", own).status == 401


def test_staying_signed_in(node, provider, admin):
    assert hours_left(session_of(node, admin, "yara")) == 12
    assert hours_left(login(node, "yara", PASSWORD, stay_signed_in=True).json()) == 30 * 24
    for stay, groups, hours in ((False, [], 12), (True, [], 30 * 24), (True, ["staff"], 12)):
        started = call(node, "POST", "oidc/start").json()
        callback = provider.authorize(started["url"], sub="z", preferred_username="zoe", groups=groups)
        session = call(node, "POST", "oidc/finish", flow=started["flow"], stay_signed_in=stay, **callback).json()
        assert hours_left(session) == hours


def test_an_invitation(node, admin, audit_lines):
    admin.add_user("ivy.b")

    def invite():
        url, _, token = (
            on_node(node, "invite", "ivy.b", "--expires", "1h").stdout.strip().partition("#invitation?token=")
        )
        assert url == "https://files.example/"
        assert call(node, "POST", "login/invitation", token=token).json() == {
            "user": "ivy.b",
            "needs_code": False,
            "display_name": "",
        }
        return token

    for end in (
        lambda: on_node(node, "invite", "ivy.b", "--revoke"),
        lambda: admin.set_password("ivy.b", PASSWORD),
        lambda: [admin.set_user("ivy.b", disabled=each) for each in (True, False)],
    ):
        token = invite()
        end()
        assert call(node, "POST", "login/invitation/accept", token=token, password="her own one").status == 401
    token = invite()
    session = call(node, "POST", "login/invitation/accept", token=token, password="her own one").json()
    assert call(node, "GET", "me", session["key"]).json()["user"] == "ivy.b"
    assert login(node, "ivy.b", "her own one").status == 201
    assert token.rpartition(".")[2] not in node.log_text() + str(audit_lines())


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


def test_the_provider_fills_in_a_missing_display_name(node, provider, admin):
    for claimed, expected in (("a\u202eb", None), (["x"], None), ("Noël", "Noël"), ("Other", "Noël")):
        assert through(provider, node, sub="noel", preferred_username="noel", name=claimed).status == 201
        assert admin.account("noel").display_name == expected


def test_display_names_on_the_command_line(node, admin):
    on_node(node, "add", "chloe", "--display-name", "Chloë")
    assert "Chloë" not in on_node(node, "list").stdout
    assert "Chloë" in on_node(node, "list", "--display-names").stdout
    token = on_node(node, "invite", "chloe", "--display-name", "Chloé").stdout.strip().partition("token=")[2]
    for fields, status in (({"display_name": "a\nb"}, 400), ({}, 201)):
        assert (
            call(node, "POST", "login/invitation/accept", token=token, password=PASSWORD, **fields).status == status
        )
    assert admin.display_names()["chloe"] == "Chloé"
    on_node(node, "set", "chloe", "--display-name", "")
    assert "chloe" not in admin.display_names()
    assert "--display-name 'Zoë'" in on_node(node, "add", "Zoë").stderr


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


def test_client_roles_of_keycloak(provider, start_daemon):
    node = start_daemon(settings(provider, create_users=True, groups_claim="resource_access.callfs.roles"))

    def groups(**claims):
        session = through(provider, node, preferred_username="kim", **claims).json()["key"]
        return call(node, "GET", "me", session).json()["groups"]

    assert groups(resource_access={"callfs": {"roles": ["editors"]}}) == ["oidc:editors"]
    assert "resource_access.callfs.roles of" not in node.log_text()
    assert groups(resource_access={"other": {"roles": ["editors"]}}) == []
    eventually(lambda: "resource_access.callfs.roles of" in node.log_text())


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
