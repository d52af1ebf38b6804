"""The web UI and an overloaded server."""

import json
import random

import pytest
from playwright.sync_api import expect

from tests.browser.samples import picture
from tests.browser.test_pictures import expect_width
from tests.support.accessibility import assert_accessible
from tests.support.browser import button, enter_key, entry, set_constant, sign_in, wait_for
from tests.support.busy_proxy import BusyProxy, refuse

WAITING = "The server is busy. Trying again…"
LOCKED = json.dumps({"code": "RESOURCE_LOCKED", "message": "", "busy": True}).encode()
_CALL = """async (method) => {
  const { request, urlOf } = await import(new URL("common/api.js", document.querySelector("script[src]").src));
  return request(method, urlOf("/probe")).then(() => "", (error) => error.message);
}"""


@pytest.fixture
def proxy(daemon):
    with BusyProxy(daemon) as proxy:
        yield proxy


@pytest.fixture
def start(blank, proxy, daemon, home):
    """Return a function that opens the test's folder through the proxy, optionally without patience."""

    def start(is_patient=True):
        if not is_patient:
            set_constant(blank, "common/busy.js", "PATIENCE_MS", 0)
        sign_in(blank, proxy.origin, daemon.keys["alice"], home)
        return blank

    return start


def local_file(tmp_path, size):
    (tmp_path / "f").write_bytes(random.Random(97).randbytes(size))
    return tmp_path / "f"


@pytest.mark.parametrize(
    ("size", "method", "action"),
    [(7_000_000, "PUT", refuse()), (9_000_000, "PATCH", refuse(423, LOCKED))],
    ids=["plain", "tus"],
)
def test_an_upload_waits(start, proxy, alice, home, tmp_path, size, method, action):
    page, file = start(), local_file(tmp_path, size)
    proxy.on(method, "/v1/", action)
    page.set_input_files("#pick-files", file)
    expect(page.locator("#uploads")).to_contain_text("The server is busy. Waiting…")
    proxy.rules.clear()
    expect(page.locator("#uploads")).to_contain_text("Uploads finished")
    assert alice.content(f"{home}/f") == file.read_bytes()


def test_uploads_pause_if_the_server_stays_busy(start, proxy, alice, home):
    page = start(is_patient=False)
    refused = proxy.on("PUT", home, refuse())
    page.set_input_files("#pick-files", [{"name": f"{n}", "mimeType": "", "buffer": b"x"} for n in range(20)])
    expect(page.locator("#uploads")).to_contain_text("Paused: the server is busy")
    assert len(refused) < 20
    proxy.rules.clear()
    button(page, "Resume").click()
    expect(page.locator("#uploads")).to_contain_text("20 of 20")


def test_signing_in_waits(blank, proxy, daemon):
    blank.goto(proxy.origin)
    proxy.on("POST", "/v1/session", refuse())
    enter_key(blank, daemon.keys["alice"])
    expect(blank.get_by_text(WAITING)).to_be_visible()
    assert_accessible(blank)
    proxy.rules.clear()
    expect(blank.locator("#menu")).to_be_visible()
    expect(blank.get_by_text(WAITING)).to_have_count(0)


def test_which_requests_are_repeated(blank, proxy):
    blank.goto(proxy.origin)
    cases = [
        ("POST", refuse(), 2),
        ("GET", refuse(body=b"<html>", retry_after="-5"), 2),
        ("GET", refuse(body=b"<html>", retry_after="Thu, 01 Jan 2015 00:00:00 GMT"), 2),
        ("GET", refuse(body=b"<html>", retry_after="Fri, 01 Jan 2100 00:00:00 GMT"), 1),
        ("GET", refuse(retry_after="9999999999"), 1),
        ("POST", refuse(body=b"<html>"), 1),
    ]
    for method, action, attempts in cases:
        proxy.rules.clear()
        proxy.on(method, "/probe", action, times=1)
        repeats = proxy.on(method, "/probe", refuse(404, b'{"code": "NOT_FOUND", "message": "gone"}'))
        message = blank.evaluate(_CALL, method)
        assert (1 + len(repeats), "The server is busy" in message) == (attempts, attempts == 1)


@pytest.mark.parametrize("name", ["a.png", "a.webm"])
@pytest.mark.parametrize("is_patient", [True, False])
def test_a_preview_waits(start, proxy, alice, home, video, name, is_patient):
    alice.stored(f"{home}/{name}", picture(50, 50) if name == "a.png" else video)
    proxy.on("GET", f"/v1/files{home}/{name}", refuse())
    page = start(is_patient)
    entry(page, name).click()
    viewer = page.locator("#viewer")
    expect(viewer).to_contain_text(WAITING if is_patient else "The server is busy. Try again later.")
    proxy.rules.clear()
    if is_patient and name == "a.png":
        expect_width(viewer.locator("img"), 50)
    elif is_patient:
        wait_for(page, lambda: viewer.locator("video").evaluate("(video) => video.videoWidth"))


def test_a_tile_gives_up(start, proxy, alice, home):
    alice.stored(f"{home}/a.png", picture(50, 50))
    refused = proxy.on("", "thumbnail=", refuse())
    page = start(is_patient=False)
    wait_for(page, lambda: len(refused) > 1)
    expect(entry(page, "a.png").locator("img")).to_have_count(0)


@pytest.mark.parametrize("is_patient", [True, False])
def test_an_upload_through_a_link(blank, proxy, daemon, admin, home, is_patient):
    if not is_patient:
        set_constant(blank, "common/busy.js", "PATIENCE_MS", 0)
    blank.goto(admin.share(home, upload=True).url.replace(daemon.origin, proxy.origin))
    refused = proxy.on("PUT", "", refuse())
    blank.set_input_files("#files", [{"name": f"{n}", "mimeType": "", "buffer": b"x"} for n in range(6)])
    state = "Waiting" if is_patient else "Paused"
    expect(blank.locator("#state")).to_contain_text(f"{state}, because the server is busy")
    assert is_patient or len(refused) <= 4
    proxy.rules.clear()
    if not is_patient:
        button(blank, "Resume").click()
    expect(blank.locator("#state")).to_have_text("6 files sent.")
