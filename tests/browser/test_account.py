"""Signing in, and the account page. The provider is oidc-provider-mock."""

import configparser
import json
import os
import subprocess
from contextlib import closing
from unittest.mock import patch
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import expect

from callfs.client import Client
from callfs.ssh_keys import fingerprint
from tests.acceptance.conftest import ROOMY_LIMITS
from tests.support.accessibility import assert_accessible
from tests.support.browser import PHONE, button, dialog, enter_key, entry, sign_in, visit, wait_for, window
from tests.support.daemon import Daemon
from tests.support.http import Client as HttpClient
from tests.support.ports import free_port
from tests.support.sftp import sftp_settings
from tests.support.ssh_keys import blob_of, private_text, public_line


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    from oidc_provider_mock import User, run_server_in_thread

    erin = User(sub="e-1", claims={"preferred_username": "erin", "groups": ["design"]})
    with (
        patch.dict(os.environ, AUTHLIB_INSECURE_TRANSPORT="1"),
        run_server_in_thread(require_client_registration=True, require_nonce=True, user_claims=[erin]) as provider,
        closing(
            Daemon(tmp_path_factory.mktemp("sign-in"), {"limits": ROOMY_LIMITS, "server": {"workers": 2}})
        ) as daemon,
        closing(HttpClient(("127.0.0.1", provider.server_port), None)) as registrar,
    ):
        order = json.dumps({"redirect_uris": [f"{daemon.origin}/"]}).encode()
        client = registrar.request("POST", "/oauth2/clients", order, {"Content-Type": "application/json"}).json()
        oidc = {"issuer": f"http://localhost:{provider.server_port}", "name": "Example ID", "create_users": True}
        oidc |= {"client_id": client["client_id"], "client_secret": client["client_secret"]}
        daemon.write_config(
            {
                "auth": {"oidc": oidc, "key_secret": "a secret for the S3 keys of this test"},
                "server": {"external_url": daemon.origin},
                "s3": {"listen_addr": f"127.0.0.1:{free_port('127.0.0.1')}"},
                **sftp_settings(),
            }
        )
        yield daemon.start()


@pytest.fixture
def admin(node):
    with Client(node.origin, node.keys["carol"]) as client:
        yield client


@pytest.fixture
def page(blank):
    # The provider's page would load a style sheet from the internet.
    blank.route(lambda url: urlsplit(url).hostname not in ("127.0.0.1", "localhost"), lambda route: route.abort())
    return blank


def test_key(page, node):
    """Scripts cannot read the cookie, and signing out removes it and the key."""
    visit(page, node.origin)
    for wrong in ("wrong", "schlüssel ✓"):
        enter_key(page, wrong)
        page.wait_for_selector("text=Invalid API key.")
    assert_accessible(page)
    enter_key(page, node.keys["alice"])
    expect(page.locator("#account")).to_have_text("alice")
    (cookie,) = page.context.cookies(f"{node.origin}/v1/files/")
    assert (cookie["httpOnly"], cookie["sameSite"], cookie["path"]) == (True, "Strict", "/v1/files")
    page.click("#sign-out")
    page.wait_for_selector("#sign-in")
    assert page.context.cookies() == []
    assert page.evaluate("sessionStorage.length + localStorage.length") == 0


def test_tabs_share_the_session(page, node):
    visit(page, node.origin)
    enter_key(page, node.keys["alice"])
    page.wait_for_selector("#menu")
    other = page.context.new_page()
    visit(other, node.origin)
    expect(other.locator("#account")).to_have_text("alice")
    assert node.keys["alice"] not in other.evaluate("JSON.stringify(localStorage)")
    other.click("#account")
    button(other, "New API key").click()
    page.click("#sign-out")
    other.wait_for_selector("#sign-in")
    assert (other.evaluate("sessionStorage.length"), other.locator("dialog").count()) == (0, 0)


def test_sign_out_holds_for_a_tab_that_missed_it(page, node):
    visit(page, node.origin)
    enter_key(page, node.keys["alice"])
    page.wait_for_selector("#menu")
    other = page.context.new_page()
    visit(other, node.origin)
    other.wait_for_selector("#menu")
    other.goto(f"{node.origin}/health")
    page.click("#sign-out")
    page.wait_for_selector("#sign-in")
    other.go_back()
    other.wait_for_selector("#sign-in")


def test_stay_signed_in(page, node):
    visit(page, node.origin)
    page.check("#stay")
    enter_key(page, node.keys["alice"])
    page.wait_for_selector("#menu")
    page.goto("about:blank")
    other = page.context.new_page()
    visit(other, node.origin)
    expect(other.locator("#account")).to_have_text("alice")


def test_password(page, node, admin):
    admin.add_user("dana", restricted=True)
    admin.set_password("dana", "the first one")
    visit(page, node.origin)
    page.click("#use-password")
    page.fill("#user", "Dana")
    page.fill("#password", "the first one")
    page.keyboard.press("Enter")
    expect(page.get_by_role("alert")).to_contain_text("password. Enter your user name, not your display name")
    page.fill("#user", "dana")
    for password, result in (("wrong", "Incorrect user name or password"), ("the first one", "folder is empty")):
        page.fill("#password", password)
        page.keyboard.press("Enter")
        page.wait_for_selector(f"text={result}")
    assert (page.inner_text("#account"), urlsplit(page.url).fragment) == ("dana", "/home/dana")
    page.click("#account")
    button(page, "Change password").click()
    page.get_by_label("Also revoke all stored keys").check()
    for current, repeated, result in (
        ("the first one", "a typo", "The new passwords differ"),
        ("wrong", "the second", "The current password is incorrect"),
        ("the first one", "the second", "Password saved"),
    ):
        page.get_by_label("Current password").fill(current)
        page.get_by_label("New password").fill("the second")
        page.get_by_label("Repeat it").fill(repeated)
        page.keyboard.press("Enter")
        page.wait_for_selector(f"text={result}")
    assert admin.account("dana").stored_keys == 0
    page.click("#files")
    page.wait_for_selector("text=This folder is empty")
    session = page.evaluate("sessionStorage['callfs-key']")
    page.click("#sign-out")
    page.wait_for_selector("#sign-in")
    with closing(HttpClient(node.address, session)) as ended:
        assert ended.request("GET", "/v1/whoami").status == 401


def test_sign_out_waits_for_the_server(page, node, admin):
    """One worker can refuse the session while another still accepts it, so a 401 does not finish the sign-out."""
    admin.add_user("fay")
    admin.set_password("fay", "her password")
    page.goto(f"{node.origin}/#shared")
    page.click("#use-password")
    page.fill("#user", "fay")
    page.fill("#password", "her password")
    page.keyboard.press("Enter")
    page.wait_for_selector("#menu")
    held = []
    page.route("**/v1/login", lambda route: route.continue_() if held else held.append(route))
    page.click("#sign-out")
    (sign_out,) = wait_for(page, lambda: held)
    response = sign_out.fetch()
    page.click("#links")
    page.wait_for_selector(".problem")
    assert page.is_visible("#menu")
    sign_out.fulfill(response=response)
    page.wait_for_selector("#sign-in")
    assert page.locator(".problem").count() == 0


def test_provider(page, node, admin):
    admin.write("/design/logo.txt", b"logo")
    admin.set_grants("/design", {"group:oidc:design": "read"})
    urls = []
    page.on("request", lambda request: urls.append(request.url))
    page.goto(f"{node.origin}/#/design")
    page.click("text=Sign in with Example ID")
    page.click("text=Deny")
    page.wait_for_selector("text=The provider refused the sign-in: access_denied")
    page.click("text=Sign in with Example ID")
    page.click("button:has-text('e-1')")
    entry(page, "logo.txt").wait_for()
    assert (page.inner_text("#account"), page.url) == ("erin", f"{node.origin}/#/design")
    assert not [url for url in urls if "cfs_" in url]

    # The first refusal stands in for five minutes of waiting.
    page.click("#account")
    refusal = {"code": "PERMISSION_DENIED", "message": "", "needs": "provider"}
    page.route("**/v1/keys", lambda route: route.fulfill(status=403, json=refusal), times=1)
    for name in ("New API key", "Create", "Sign in again"):
        button(page, name).click()
    page.wait_for_url("**prompt=login")
    page.click("button:has-text('e-1')")
    for name in ("New API key", "Create"):
        button(page, name).click()
    expect(dialog(page)).to_contain_text("Key created")


@pytest.mark.parametrize(("stays", "is_copying"), [(False, False), (True, False), (False, True)])
def test_signing_in_again_ends_the_replaced_session_unless_it_copies(page, node, admin, stays, is_copying):
    def sign_in_as(user):
        claims = {"preferred_username": user}
        assert page.request.put(f"{node.settings['auth']['oidc']['issuer']}/users/{user}", data=claims).ok
        page.locator("input[name=sub]:visible").fill(user)
        page.keyboard.press("Enter")
        expect(page.locator("#account")).to_have_text(user)

    first, second = f"ivy{stays:d}{is_copying:d}", f"jay{stays:d}{is_copying:d}"
    page.goto(f"{node.origin}/#account")
    page.set_checked("#stay", stays)
    page.click("text=Sign in with Example ID")
    sign_in_as(first)
    refusal = {"code": "PERMISSION_DENIED", "message": "", "needs": "provider"}
    page.route("**/v1/keys", lambda route: route.fulfill(status=403, json=refusal), times=1)
    for name in ("New API key", "Create", "Sign in again"):
        button(page, name).click()
    if is_copying:
        running = {"items": [{"state": "running"}]}
        (former,) = admin.sessions(first)
        page.route(
            "**/v1/copies",
            lambda route: (
                route.fulfill(json=running)
                if former.id in route.request.headers["authorization"]
                else route.fallback()
            ),
        )
    sign_in_as(second)
    page.wait_for_load_state("networkidle")
    wait_for(page, lambda: len(admin.sessions(first)) == is_copying)
    assert len(admin.sessions(second)) == 1


def test_the_groups_of_the_provider(browser, page, node, admin):
    def sign_in_with(groups):
        claims = {"preferred_username": "gil", "groups": groups}
        assert page.request.put(f"{node.settings['auth']['oidc']['issuer']}/users/g-1", data=claims).ok
        page.click("text=Sign in with Example ID")
        page.locator("input[name=sub]:visible").fill("g-1")
        page.keyboard.press("Enter")
        expect(page.locator("#account")).to_have_text("gil")

    admin.write("/ledger/2026.txt", b"numbers")
    admin.set_grants("/ledger", {"group:oidc:finance": "write"})
    page.goto(node.origin)
    sign_in_with(["finance", "Sales Team/EU"])
    page.locator("#menu").get_by_role("link", name="ledger").click()
    entry(page, "2026.txt").wait_for()
    page.click("#account")
    expect(page.locator("main")).to_contain_text("oidc:Sales Team/EU, oidc:finance")
    button(page, "New API key").click()
    dialog(page).get_by_label("Folder").fill("/ledger")
    button(page, "Create").click()
    expect(page.get_by_role("dialog", name="Key created")).to_contain_text("Can edit in /ledger")
    button(dialog(page), "Close").click()

    with window(browser) as console:
        sign_in(console, node.origin, node.keys["carol"], "admin/groups")
        group = console.get_by_role("row").filter(has_text="oidc:finance")
        expect(group.get_by_role("button")).to_have_text(["Members"])
        button(group, "Members").click()
        expect(dialog(console).get_by_role("table")).to_contain_text("gil")
        expect(dialog(console).get_by_role("button")).to_have_text(["Close"])
        console.goto(f"{node.origin}/#admin/users")
        button(console.get_by_role("row").filter(has_text="gil"), "Edit").click()
        dialog(console).get_by_label("Maximum size").fill("1 GB")
        button(dialog(console), "Save").click()
        expect(console.get_by_role("row").filter(has_text="of 1 GB")).to_contain_text("oidc:finance")

    page.click("#sign-out")
    sign_in_with(["Sales Team/EU"])
    page.click("#account")
    expect(page.get_by_role("table", name="Keys")).to_contain_text("/ledger does not exist, or you cannot open it")
    expect(page.locator("#menu")).not_to_contain_text("ledger")


def test_usage_and_quota(page, node, admin):
    key = admin.add_user("frank", quota={"bytes": 10_000, "files": 5}).key
    with Client(node.origin, key) as frank:
        frank.write("/home/frank/a", bytes(2500))
    page.set_viewport_size(PHONE)
    sign_in(page, node.origin, key, "account")
    page.wait_for_selector("text=2.5 KB of 10 KB")
    page.wait_for_selector("text=1 of 5")
    page.wait_for_selector("table")
    assert_accessible(page)
    button(page, "Sign out").click()
    page.wait_for_selector("#sign-in")


def run(script):
    environment = {"PATH": os.environ["PATH"], "AWS_EC2_METADATA_DISABLED": "true"}
    return subprocess.run(
        ["sh", "-ec", script], env=environment, capture_output=True, check=True, timeout=60
    ).stdout


def test_api_key(page, node, admin):
    """The settings work as shown, and the key stops working when it is revoked."""
    user = admin.add_user("gina", restricted=False)
    admin.write("/it's here/a.txt", b"text")
    page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    sign_in(page, node.origin, user.key, "account")
    button(page, "New API key").click()
    page.get_by_label("Label").fill("<b>laptop</b>")
    page.get_by_label("Access level").select_option("read")
    page.get_by_label("Folder").fill("/it's here")
    button(page, "Create").click()
    button(page, "Copy").first.click()
    button(page, "Copied").wait_for()
    key = page.evaluate("navigator.clipboard.readText()")
    assert_accessible(page)
    assert [each["name"] for each in json.loads(run(page.get_by_label("curl").input_value()))] == ["a.txt"]
    exported = run(page.get_by_label("Command line").input_value() + "\necho $CALLFS_CLIENT_URL $CALLFS_CLIENT_KEY")
    assert exported.decode().split() == [node.origin, key]
    webdav = page.get_by_label("WebDAV").input_value()
    assert run(f"curl -fsS -u gina:{key} {webdav}it%27s%20here/a.txt") == b"text"
    page.keyboard.press("Escape")
    row = page.get_by_role("row").filter(has_text="<b>laptop</b>")
    expect(row).to_contain_text("Can view in /it's here")
    button(row, "Revoke").click()
    button(dialog(page), "Revoke").click()
    row.wait_for(state="detached")
    with closing(HttpClient(node.address, key)) as revoked:
        assert revoked.request("GET", "/v1/whoami").status == 401


def test_s3_key(page, node, admin, tmp_path):
    admin.write("/bucket/a.txt", b"text")
    sign_in(page, node.origin, node.keys["alice"], "account")
    button(page, "New S3 key").click()
    button(page, "Create").click()
    settings = page.get_by_label("rclone.conf").input_value()
    (tmp_path / "rclone.conf").write_text(settings)
    assert run(f"rclone --config {tmp_path}/rclone.conf cat callfs:bucket/a.txt") == b"text"
    parser = configparser.ConfigParser()
    parser.read_string(settings)
    names = ("AWS_ENDPOINT_URL", "AWS_DEFAULT_REGION", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
    exported = run(page.get_by_label("AWS CLI").input_value() + f"\nprintenv {' '.join(names)}").decode().split()
    assert exported == [
        parser["callfs"][name] for name in ("endpoint", "region", "access_key_id", "secret_access_key")
    ]


def test_ssh_key(page, node, admin):
    """A key is pasted or read from a file, and nothing that may be a secret is sent."""
    pasted, saved, sent = public_line("<b>laptop</b>"), public_line("Jörg"), []
    key = admin.add_user("hana").key
    admin.mkdir("/scans")
    admin.set_grants("/scans", {"user:hana": "write"})
    sign_in(page, node.origin, key, "account")
    page.on("request", lambda request: request.url.endswith("/v1/keys") and sent.append(request.post_data_json))

    def choose(content):
        page.get_by_label("choose its").set_input_files({"name": "id", "mimeType": "text/plain", "buffer": content})

    button(page, "Add SSH key").click()
    for text, problem in (
        (private_text(), "This is a private key"),
        ("a password", "This is not an SSH public key"),
        ("PuTTY-User-Key-File-3: ssh-ed25519\nPublic-Lines: 2\nAAAA", "This is a private key"),
    ):
        page.get_by_label("Public key").fill(text)
        button(dialog(page), "Add").click()
        expect(page.get_by_role("alert")).to_contain_text(problem)
    page.get_by_label("Public key").fill(pasted)
    page.get_by_label("Access level").select_option("read")
    page.get_by_label("Folder").fill("/scans")
    page.get_by_label("Expires").select_option(label="in 1 day")
    assert_accessible(page)
    button(dialog(page), "Add").click()
    row = page.get_by_role("row").filter(has_text=f"SSH key {fingerprint(blob_of(pasted))}")
    expect(row).to_contain_text("<b>laptop</b>")
    expect(row).to_contain_text("Can view in /scans")

    button(page, "Add SSH key").click()
    choose(private_text().encode())
    expect(page.get_by_role("alert")).to_contain_text("This is a private key")
    expect(page.get_by_label("Public key")).to_have_value("")
    page.get_by_label("Public key").fill("ssh-")
    expect(page.get_by_role("alert")).to_have_count(0)
    choose(saved.encode("utf-16-le"))
    expect(page.get_by_role("alert")).to_contain_text("save it as UTF-8")
    choose(saved.encode("utf-8-sig"))
    expect(page.get_by_label("Public key")).to_have_value(saved)
    button(dialog(page), "Add").click()
    page.get_by_role("row").filter(has_text="Jörg").wait_for()
    sftp = admin.endpoints()["sftp"]
    button(page, "Connect with SFTP").click()
    expect(page.get_by_label("SFTP address")).to_have_value(sftp["url"].replace("//", "//hana@"))
    expect(page.get_by_label("Host key fingerprints")).to_have_value("\n".join(sftp["fingerprints"]))
    assert_accessible(page)
    assert [(each["ssh_public_key"], each["expiry_seconds"]) for each in sent] == [(pasted, 86_400), (saved, None)]


def test_limited_key(page, node, admin):
    """A limited key starts in its folder, manages no keys, and returns to the sign-in page when it is revoked."""
    admin.write("/reports/a.txt", b"text")
    key = admin.create_key(level="read", path="/reports")
    visit(page, node.origin)
    enter_key(page, key.key)
    entry(page, "a.txt").wait_for()
    assert page.locator("#menu a").all_inner_texts() == ["Files", "Recent", "Shared", "Links", "carol"]
    page.click("#account")
    page.wait_for_selector("text=limited to “Can view” in /reports")
    page.wait_for_selector("text=no limit")
    assert page.locator("main button").all_inner_texts() == ["Sign out"]
    admin.revoke_key(key.id)
    page.click("#files")
    page.wait_for_selector("text=Your session has ended")
