"""Signing in, uploads and the viewer in Debian's Firefox."""

import os

import pytest

from tests.browser.samples import picture
from tests.support.firefox import firefox

pytestmark = [pytest.mark.full, pytest.mark.browser, pytest.mark.timeout(240)]

PASSWORD = "her own password"
HOLD_LARGE_BODIES = """
const send = XMLHttpRequest.prototype.send;
XMLHttpRequest.prototype.send = function (body) {
  if (body?.size > 1e6) window.isHeld = true;
  else send.call(this, body);
};
"""


@pytest.fixture
def window(tmp_path):
    with firefox(tmp_path / "profile") as running:
        yield running


def sign_in(window, daemon, folder):
    window.driver.navigate(f"{daemon.origin}/#{folder}")
    window.click("#use-key")
    window.type("#key", daemon.keys["alice"])
    window.click("button", "Sign in")


def test_signing_in_and_out(window, daemon, admin):
    admin.add_user("fox")
    admin.set_password("fox", PASSWORD)
    window.driver.navigate(daemon.origin)
    window.type("#user", "fox")
    window.type("#password", PASSWORD)
    window.click("button", "Sign in")
    window.find("#account", "fox")
    window.driver.refresh()
    window.find("#account", "fox")

    first = window.driver.current_window_handle
    window.driver.switch_to_window(window.driver.open(type="tab")["handle"])
    window.driver.navigate(daemon.origin)
    window.find("#account", "fox")
    window.click("#sign-out")
    window.find("#sign-in")
    window.driver.switch_to_window(first)
    window.find("#sign-in")
    assert not admin.sessions("fox")


def test_an_upload_continues_after_a_reload(window, daemon, admin, home, tmp_path):
    contents = {"ä b.txt": b"text", "empty": b"", "picture.png": picture(), "film": os.urandom(12_000_000)}
    paths = [tmp_path / name for name in contents]
    for path in paths:
        path.write_bytes(contents[path.name])
    sign_in(window, daemon, home)
    window.find("#no-entries", "This folder is empty")
    window.choose("#pick-files", paths[:-1])
    window.find("#uploads", "Uploads finished")

    window.run(HOLD_LARGE_BODIES)
    window.choose("#pick-files", paths[-1:])
    window.wait("return window.isHeld")
    window.driver.refresh()
    window.find("#uploads", "was interrupted")
    window.choose("#uploads input", paths[-1:])
    window.find("#uploads", "Uploads finished")
    assert {each.name: admin.read(each.path) for each in admin.list(home)} == contents


def test_the_viewer(window, daemon, alice, home, video):
    script = "<script>document.title = 'bad'</script>"
    for name, content in (("a.png", picture(60, 40)), ("b.html", script.encode()), ("c.webm", video)):
        alice.stored(f"{home}/{name}", content)
    sign_in(window, daemon, home)
    window.click("[role=option] .name", "a.png")
    window.wait("return document.querySelector('#viewer img')?.naturalWidth === 60")
    window.click("#viewer button", "Next")
    window.find("#viewer pre", script)
    window.click("#viewer button", "Next")
    window.wait("return document.querySelector('#viewer video')?.videoWidth > 0")
    window.driver.go_back()
    window.wait("return !document.querySelector('#viewer')")
    assert "bad" not in window.driver.title
