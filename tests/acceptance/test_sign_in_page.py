"""Signing in to the web UI and browsing a link, in Chromium and with the provider from oidc-provider-mock."""

from __future__ import annotations

import json
import os
from contextlib import closing
from pathlib import Path
from unittest.mock import patch
from urllib.parse import urlsplit
from zipfile import ZipFile

import pytest

from callfs.client import Client
from tests.acceptance.conftest import ROOMY_LIMITS
from tests.acceptance.test_page import blank, browser, row  # noqa: F401
from tests.support.daemon import Daemon
from tests.support.http import Client as HttpClient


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
        daemon.write_config({"auth": {"oidc": oidc}, "server": {"external_url": daemon.origin}})
        yield daemon.start()


@pytest.fixture
def admin(node):
    with Client(node.origin, node.keys["carol"]) as client:
        yield client


@pytest.fixture
def page(blank):  # noqa: F811
    # The provider's page would load a style sheet from the internet.
    blank.route(lambda url: urlsplit(url).hostname not in ("127.0.0.1", "localhost"), lambda route: route.abort())
    return blank


def test_password(page, node, admin):
    admin.add_user("dana", restricted=True)
    admin.set_password("dana", "the first one")
    page.goto(node.origin)
    page.fill("#user", "dana")
    for password, result in (
        ("wrong", "Incorrect user name or password"),
        ("the first one", "This folder is empty"),
    ):
        page.fill("#password", password)
        page.keyboard.press("Enter")
        page.wait_for_selector(f"text={result}")
    assert (page.inner_text("#account"), urlsplit(page.url).fragment) == ("dana", "/home/dana")
    page.click("#account")
    page.click("#ask button:text('Change password')")
    for current, result in (("wrong", "The current password is incorrect"), ("the first one", "Password saved")):
        for label, text in (
            ("Current password", current),
            ("New password", "the second"),
            ("Repeat it", "the second"),
        ):
            page.get_by_label(label).fill(text)
        page.keyboard.press("Enter")
        page.wait_for_selector(f"text={result}")
    page.keyboard.press("Escape")
    page.click("#trail a:text('Files')")
    page.wait_for_selector(row("home"))
    session = page.evaluate("sessionStorage['callfs-key']")
    page.click("#sign-out")
    page.wait_for_selector("#user")
    with closing(HttpClient(node.address, session)) as ended:
        assert ended.request("GET", "/v1/whoami").status == 401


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
    page.click("button:text('e-1')")
    page.wait_for_selector(row("logo.txt"))
    assert (page.inner_text("#account"), page.url) == ("erin", f"{node.origin}/#/design")
    assert not [url for url in urls if "cfs_" in url]


def test_directory_link(page, node, admin):
    admin.write("/trip/day #1/<i>.txt", b"text")
    page.goto(admin.share("/trip", seconds=30 * 86_400, max_uses=0, password="secret").url + "/day%20%231/")
    page.fill("#password", "secret")
    page.keyboard.press("Enter")
    with page.expect_download() as download:
        page.get_by_role("link", name="<i>.txt").click()
    assert Path(download.value.path()).read_bytes() == b"text"
    assert page.evaluate("getComputedStyle(document.body).display") == "grid", "the style sheet is missing"
    page.get_by_role("link", name="trip").click()
    page.get_by_role("link", name="day #1").wait_for()
    with page.expect_download() as download:
        page.click("text=Download all as ZIP")
    assert "trip/day #1/<i>.txt" in ZipFile(download.value.path()).namelist()
