"""Uploads in a browser that is really killed, and on an origin that is really not secure."""

import os
import shutil
import signal
from contextlib import contextmanager, suppress

import pytest
from playwright.sync_api import Error, expect

from callfs.client import Client
from tests.browser.test_upload_batches import make_card, tree
from tests.browser.test_uploads import contents
from tests.support import upload_faults
from tests.support.browser import QUIET, WAIT_MS, sign_in
from tests.support.upload_faults import advance, allow, drop

pytestmark = pytest.mark.full
_NAME = "files.test"


@contextmanager
def profile(browser, directory):
    """Start Chromium with a profile on disk, and yield a page whose uploads wait until the test allows them."""
    context = browser.browser_type.launch_persistent_context(
        directory,
        executable_path=shutil.which("chromium"),
        args=(*QUIET, "--no-proxy-server", f"--host-resolver-rules=MAP {_NAME} 127.0.0.1"),
    )
    try:
        context.set_default_timeout(WAIT_MS)
        page = context.new_page()
        upload_faults.install(page)
        yield page
    finally:
        with suppress(Error):
            context.close()


def kill(page):
    """Kill all processes of a page's browser. Playwright starts it in a process group of its own."""
    session = page.context.browser.new_browser_cdp_session()
    processes = session.send("SystemInfo.getProcessInfo")["processInfo"]
    (pid,) = (each["id"] for each in processes if each["type"] == "browser")
    with page.context.expect_event("close"):
        os.killpg(pid, signal.SIGKILL)


@pytest.mark.parametrize("is_link", [False, True])
@pytest.mark.parametrize("host", ["127.0.0.1", _NAME])
def test_a_killed_browser_completes_its_batch(browser, start_daemon, tmp_path, host, is_link):
    """Only the loopback address counts as secure. A link has the default rate limit, which repetitions hit."""
    node = start_daemon({"limits": {"download_rate": 10, "download_burst": 5}})
    origin, card = f"http://{host}:{node.port}", make_card(tmp_path, 20)
    with Client(node.origin, node.keys["alice"]) as alice:
        alice.mkdir("/inbox")
        token = alice.share("/inbox", upload=True, max_uses=20).url.rpartition("/")[2]

        def open_page(page):
            if is_link:
                page.goto(f"{origin}/download/{token}")
            else:
                sign_in(page, origin, node.keys["alice"], "/inbox")
            assert page.evaluate("[isSecureContext, 'locks' in navigator]") == [host != _NAME] * 2
            return page.locator("#state" if is_link else "#uploads")

        with profile(browser, tmp_path / "profile") as page:
            open_page(page)
            page.get_by_text("drop them here" if is_link else "This folder is empty").wait_for()
            drop(page, card)
            advance(page, 8, lose=2)
            kill(page)
        assert 0 < len(tree(alice, "/inbox")) < 20
        with profile(browser, tmp_path / "profile") as page:
            status = open_page(page)
            expect(status).to_contain_text("may be missing")
            allow(page)
            page.set_input_files("#folder" if is_link else "#uploads input[webkitdirectory]", card)
            expect(status).to_contain_text("20 files sent." if is_link else "Uploads finished")
        assert tree(alice, "/inbox/card") == contents(card)
