"""Connecting a device."""

import json
import os
import re
import shlex
import subprocess
import sys
from contextlib import closing

import pytest
import segno
from playwright.sync_api import expect

from callfs.client import Client, servers
from tests.acceptance.conftest import ROOMY_LIMITS
from tests.support.accessibility import assert_accessible
from tests.support.browser import PHONE, button, dialog, sign_in, window
from tests.support.daemon import Daemon
from tests.support.forking import child_environment
from tests.support.http import Client as HttpClient

PASSWORD = "correct horse battery"
ODD_FOLDER = "/Zoë's 100% #1; ?"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with closing(Daemon(tmp_path_factory.mktemp("devices"), {"limits": ROOMY_LIMITS})) as daemon:
        yield daemon.start()


@pytest.fixture
def admin(node):
    with Client(node.origin, node.keys["carol"]) as client:
        yield client


@pytest.fixture
def rclone(tmp_path):
    def run(configuration, *arguments):
        (tmp_path / "rclone.conf").write_text(configuration)
        command = ["rclone", "--config", tmp_path / "rclone.conf", *arguments]
        return subprocess.run(command, capture_output=True, text=True, timeout=60)

    return run


def open_form(page, name):
    page.click("#devices")
    button(page, "Connect a device").click()
    page.get_by_label("Device name").fill(name)


def shown_values(page):
    return [page.get_by_label(label).input_value() for label in ("WebDAV address", "User name", "Key (enter")]


def shown_commands(page):
    return [page.get_by_label(label).input_value() for label in ("Login command", "Sync command")]


def assert_qr_code(page, text):
    runs = re.findall(r"M(\d+) (\d+)h(\d+)", page.get_attribute(".qr-code path", "d"))
    drawn = {(int(x) + step, int(y)) for x, y, length in runs for step in range(int(length))}
    matrix = segno.make_qr(text, error="m").matrix
    assert drawn == {(x, y) for y, row in enumerate(matrix) for x, is_dark in enumerate(row) if is_dark}


def status(node, key, method, route, **body):
    with closing(HttpClient(node.address, key)) as client:
        return client.request(method, f"/v1/{route}", json.dumps(body).encode() if body else None).status


def test_member_connects_and_revokes(browser, blank, node, admin, rclone, tmp_path):
    page, user, urls = blank, "dana@example.org", []
    admin.add_user(user, restricted=True)
    admin.set_password(user, PASSWORD)
    admin.write("/family/a.txt", b"text")
    admin.set_grants("/family", {f"user:{user}": "write"})
    page.on("request", lambda request: urls.append(request.url))
    page.goto(node.origin)
    page.fill("#user", user)
    page.fill("#password", PASSWORD)
    page.keyboard.press("Enter")
    open_form(page, "<b>phone</b>")
    expect(dialog(page)).to_contain_text("works only on this computer")
    assert page.get_by_label("Folder").locator("option").all_inner_texts()[:2] == ["My home folder", "/family"]
    button(page, "Connect").click()
    page.get_by_label("Your password").fill(PASSWORD)
    button(page, "Confirm").click()
    address, name, key = shown_values(page)
    configuration = page.get_by_label("rclone configuration").input_value()
    link = f"{node.origin}/#device?key={key}"
    assert_qr_code(page, link)
    assert_accessible(page)
    button(page, "Done").click()

    (tmp_path / "photo").write_text("pixels")
    os.utime(tmp_path / "photo", (1e9, 1e9))
    assert rclone(configuration, "copy", tmp_path / "photo", "callfs:").returncode == 0
    assert admin.read(f"/home/{user}/photo") == b"pixels"
    rclone("", "config", "create", "typed", "webdav", f"url={address}", f"user={name}", f"pass={key}", "--obscure")
    (listed,) = json.loads(rclone((tmp_path / "rclone.conf").read_text(), "lsjson", "typed:").stdout)
    assert (listed["Name"], listed["ModTime"]) == ("photo", "2001-09-09T01:46:40Z")
    assert status(node, key, "GET", "files/family/a.txt") == 403

    with window(browser, viewport=PHONE) as phone:
        phone.on("request", lambda request: urls.append(request.url))
        phone.goto(link)
        assert shown_values(phone) == [address, name, key]
        assert phone.url == f"{node.origin}/#device"
        assert phone.evaluate("sessionStorage.length + localStorage.length") == 0
        assert_accessible(phone)

        row = page.get_by_role("row").filter(has_text="<b>phone</b>")
        button(row, "Revoke").click()
        button(dialog(page), "Revoke").click()
        row.wait_for(state="detached")
        assert "401" in rclone(configuration, "ls", "callfs:").stderr
        phone.reload()
        expect(phone.get_by_role("alert")).to_contain_text("Scan the QR code again")
        phone.goto(link)
        expect(phone.get_by_role("alert")).to_contain_text("revoked")
    assert key not in "".join(urls) + node.log_path.read_text()


def test_administrator_without_a_home(blank, node, admin, rclone):
    """A configured key connects a device from a phone, which has no WebCrypto over plain HTTP."""
    page = blank
    admin.write(f"{ODD_FOLDER}/a.txt", b"text")
    page.add_init_script("delete Crypto.prototype.subtle")
    page.set_viewport_size(PHONE)
    sign_in(page, node.origin, node.keys["carol"])
    open_form(page, "tablet")
    for path, problem in (("/missing", "does not exist"), (f"{ODD_FOLDER}/a.txt", "is not a folder")):
        page.get_by_label("Path").fill(path)
        button(page, "Connect").click()
        expect(dialog(page).get_by_role("alert")).to_contain_text(problem)
    page.get_by_label("Path").fill(ODD_FOLDER)
    button(page, "Connect").click()
    assert rclone(page.get_by_label("rclone configuration").input_value(), "cat", "callfs:a.txt").stdout == "text"
    button(page, "Done").click()

    open_form(page, "laptop")
    page.get_by_label("Folder").select_option(label="All files of all users")
    button(page, "Connect").click()
    address, _, key = shown_values(page)
    assert address == f"{node.origin}/dav/"
    assert shown_commands(page)[1] == "callfs sync --two-way ~/CallFS carol-43d579:/ --watch"
    assert status(node, key, "GET", "users") == 403
    assert status(node, key, "POST", "keys", label="more") == 403
    assert status(node, key, "POST", "devices", label="more", path="/", url=node.origin) == 403


def test_public_url_takes_precedence(blank, node, admin):
    public = "http://files.example.org/store"
    blank.route("**/v1/endpoints", lambda route: route.fulfill(json={"url": public}))
    sign_in(blank, node.origin, admin.add_user("erin").key)
    open_form(blank, "phone")
    expect(blank.locator("main")).to_contain_text("Same as the account")
    expect(dialog(blank)).to_contain_text("has no HTTPS")
    button(blank, "Connect").click()
    address, _, key = shown_values(blank)
    assert address == f"{public}/dav/home/erin/"
    assert_qr_code(blank, f"{public}/#device?key={key}")
    assert shown_commands(blank) == [
        f"callfs login --name erin-home {public}",
        "callfs sync --two-way ~/CallFS-erin erin-home:/home/erin --watch",
    ]


def test_sync_commands_work_in_a_shell(blank, node, admin, tmp_path):
    name = """-Zoë's "$HOME" `id` *; a&b! ~"""
    folder = f"/team files/{name}"
    admin.write(f"{folder}/a.txt", b"text")
    key = admin.add_user("gil", restricted=True).key
    admin.set_grants(folder, {"user:gil": "write"})
    sign_in(blank, node.origin, key)
    open_form(blank, "laptop")
    blank.get_by_label("Folder").select_option(folder)
    button(blank, "Connect").click()
    login, sync = shown_commands(blank)
    key = shown_values(blank)[2]
    assert key not in login + sync

    def shell(definition, line):
        environment = child_environment({"HOME": str(tmp_path), "XDG_CONFIG_HOME": str(tmp_path)})
        command = ["sh", "-c", f'callfs() {{ {definition} "$@"; }}; {line}', sys.executable]
        done = subprocess.run(command, env=environment, input=key, capture_output=True, text=True, timeout=60)
        assert done.returncode == 0, done.stderr
        return done.stdout

    saved = "gil-zoe-s-home-id-a-b-9ed544"
    assert login == f"callfs login --name {saved} {node.origin}"
    arguments = shell("printf '%s\\n'", sync).splitlines()
    assert arguments == ["sync", "--two-way", f"{tmp_path}/CallFS-{name}-9ed544", f"{saved}:{folder}", "--watch"]
    assert shell('"$0" -m callfs', f"{login} && callfs whoami") == f"gil on {node.origin}\n"


def test_each_folder_gets_its_own_login_and_local_folder(blank, node, admin):
    folders = ["/home/hal", "/photos", "/Photos", "/hal", "/a/写真", "/b/写真"]
    key = admin.add_user("hal", restricted=True).key
    for folder in folders[1:]:
        admin.write(f"{folder}/a.txt", b"")
        admin.set_grants(folder, {"user:hal": "write"})
    sign_in(blank, node.origin, key)
    names = []
    for folder in folders:
        open_form(blank, "laptop")
        blank.get_by_label("Folder").select_option(folder)
        button(blank, "Connect").click()
        login, sync = map(shlex.split, shown_commands(blank))
        assert servers.NAME.fullmatch(login[3])
        assert sync[4] == f"{login[3]}:{folder}"
        names += login[3], sync[3].lower()
        button(blank, "Done").click()
    assert len(set(names)) == 2 * len(folders)


def test_limited_key_gets_an_explanation(blank, node, admin):
    sign_in(blank, node.origin, admin.create_key(level="write").key, "devices")
    expect(blank.locator("main")).to_contain_text("cannot connect a device")


def test_invalid_url_or_path_creates_no_key(node, admin):
    key = admin.add_user("fay").key
    for url in ("files.example.org", f"{node.origin}/\nvendor = other", f"{node.origin}/?a", f"{node.origin}\n"):
        assert status(node, key, "POST", "devices", label="phone", path="/", url=url) == 400
    for path in ("", ".", "//"):
        assert status(node, key, "POST", "devices", label="phone", path=path, url=node.origin) == 400
    assert admin.account("fay").stored_keys == 1
