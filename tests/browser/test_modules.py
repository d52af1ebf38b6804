"""The web UI works with the modules that a daemon serves. Most other tests get them as one script."""

import re

from playwright.sync_api import expect

from callfs.web.ui.assets import asset_url, page_files
from tests.support.browser import enter_key

_ROOT = asset_url("/", "")
_IMPORT = "async (names) => { await Promise.all(names.map((name) => import(name))); }"


def test_every_module_loads(blank, daemon):
    loaded = set()
    blank.on("response", lambda response: response.ok and loaded.add(response.url.partition(_ROOT)[2]))
    blank.goto(f"{daemon.origin}/#admin/users")
    enter_key(blank, daemon.keys["carol"])
    expect(blank.get_by_role("table")).to_contain_text("alice")
    modules = [name for name in page_files() if name.endswith(".js")]
    blank.evaluate(_IMPORT, [f".{_ROOT}{name}" for name in modules])
    assert {*modules, "admin/admin.css"} <= loaded


def test_requests_of_two_visits(blank, start_daemon):
    node = start_daemon(fresh=True)
    node.client().stored("/file")
    page = blank.goto(node.origin).text()
    expect(blank.locator("#sign-in")).to_be_visible()
    loaded = blank.evaluate("performance.getEntriesByType('resource').map((each) => each.name)")
    announced = {f"{node.origin}/{url}" for url in re.findall('"(page/[^"]+)"', page)}
    # The first visit takes three round trips: the page, all that it names, and the ways to sign in.
    assert set(loaded) - announced == {f"{node.origin}/v1/login", f"{node.origin}/v1/oidc"}
    assert len(loaded) > 50

    with blank.expect_request(re.compile("wait=")):  # the last request of a visit waits for changes
        enter_key(blank, node.keys["alice"])
    asked = []
    session = blank.context.new_cdp_session(blank)
    session.on("Network.requestWillBeSentExtraInfo", asked.append)  # only for requests that leave the browser
    session.send("Network.enable")
    with blank.expect_request(re.compile("wait=")):
        blank.reload()
    expect(blank.locator("#entry-0")).to_be_visible()
    assert 5 < len(asked) <= 11  # one of them looks for the home
