"""The web UI works with the modules that a daemon serves. Most other tests get them as one script."""

from playwright.sync_api import expect

from callfs.web.ui import page_files
from tests.support.browser import enter_key

_IMPORT = "async (names) => { await Promise.all(names.map((name) => import(`./page/${name}`))); }"


def test_every_module_loads(blank, daemon):
    loaded = set()
    blank.on("response", lambda response: response.ok and loaded.add(response.url.partition("/page/")[2]))
    blank.goto(f"{daemon.origin}/#admin/users")
    enter_key(blank, daemon.keys["carol"])
    expect(blank.get_by_role("table")).to_contain_text("alice")
    modules = [name for name in page_files() if name.endswith(".js")]
    blank.evaluate(_IMPORT, modules)
    assert {*modules, "admin/admin.css"} <= loaded
