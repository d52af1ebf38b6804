"""The browser, and the daemons and clients of the acceptance tests."""

import ssl

import pytest

from callfs.client import Client
from tests import tiers
from tests.acceptance.conftest import (  # noqa: F401
    alice,
    bob,
    carol,
    daemon,
    daemon_share,
    home,
    nobody,
    pytest_runtest_makereport,
    secure_share,
    start_daemon,
    worker_share,
)
from tests.browser.samples import VIDEO
from tests.support.browser import chromium, launch, sign_in, window


@pytest.fixture
def transport():
    """Chromium negotiates HTTP/2 with the shared daemon. Tests that start their own also cover HTTP/1."""
    return "tls"


@pytest.fixture(scope="package")
def shared_browser(needs_browser):
    """The headless shell, or the complete Chromium in the full tier."""
    with chromium(is_complete=tiers.selected == "full") as running:
        yield running


@pytest.fixture(scope="module")
def browser(shared_browser, request):
    """The shared browser, or the complete Chromium in a module that sets ``SHOWS_PDF``."""
    if getattr(request.module, "SHOWS_PDF", False):
        with launch(shared_browser.browser_type, is_complete=True) as complete:
            yield complete
    else:
        yield shared_browser


@pytest.fixture(scope="module")
def video():
    return VIDEO.read_bytes()


@pytest.fixture
def blank(browser):
    """A page in a new browser profile."""
    with window(browser) as page:
        yield page


@pytest.fixture
def page(blank, daemon, home, _forgets_copies):  # noqa: F811
    """The web UI, with alice signed in and the test's empty folder open."""
    sign_in(blank, daemon.origin, daemon.keys["alice"], home)
    blank.wait_for_selector("text=This folder is empty")
    return blank


@pytest.fixture
def admin(daemon):  # noqa: F811
    """A ``callfs.client.Client`` of carol, the administrator."""
    with Client(
        daemon.origin, daemon.keys["carol"], tls=ssl.create_default_context(cafile=daemon.cert_path)
    ) as client:
        yield client


@pytest.fixture
def _forgets_copies(alice):  # noqa: F811
    """Remove alice's copies, whose reports would cover the pages of later tests."""
    yield
    for copy in alice.request("GET", "/v1/copies").json()["items"]:
        alice.request("DELETE", f"/v1/copies/{copy['id']}")
