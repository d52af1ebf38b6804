"""Starts Debian's Chromium, and operates the web UI."""

import json
import re
import shutil
import time
from contextlib import contextmanager
from importlib import resources
from urllib.parse import quote

from playwright.sync_api import expect, sync_playwright

from tests import tiers
from tests.support.ui_bundle import bundle

_DISABLED_FEATURES = (
    # This list replaces Playwright's, so it repeats the entries that prevent background traffic and input delays.
    "AimEnabled,HttpsFirstBalancedModeAutoEnable,HttpsUpgrades,LensOverlay,MediaRouter,NetworkTimeServiceQuerying",
    "OptimizationHints,PaintHolding,PreconnectToSearch",
    # Preloading the address bar's pop-ups and a spare renderer costs a second of CPU time for every window.
    "SpareRendererForSitePerProcess,WebUIOmniboxAimPopup,WebUIOmniboxFullPopup,WebUIOmniboxPopup",
)
QUIET = (
    "--disable-gpu",
    "--disable-software-rasterizer",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    f"--disable-features={','.join(_DISABLED_FEATURES)}",
)
_LEAN = (
    # Fewer processes, no hardened allocator, and no optimizing compiler for pages that live for seconds.
    "--in-process-gpu",
    "--enable-features=CDPScreenshotNewSurface,NetworkServiceInProcess2",
    f"--disable-features={','.join(_DISABLED_FEATURES)},PartitionAllocBackupRefPtr",
    "--disable-site-isolation-trials",
    "--js-flags=--no-opt --no-maglev --single-threaded",
)
# The state that the sign-in page leaves in a tab.
_SIGNED_IN = """
sessionStorage["callfs-key"] = {key};
sessionStorage["callfs-sign-in-id"] = localStorage["callfs-sign-in-id"] = Math.random();
"""
WAIT_MS = 20_000
DESKTOP = {"width": 1280, "height": 720}
PHONE = {"width": 360, "height": 700}

expect.set_options(timeout=WAIT_MS)


@contextmanager
def chromium(is_complete=False):
    """Start Playwright and a browser; see :func:`launch`."""
    with sync_playwright() as playwright, launch(playwright.chromium, is_complete) as browser:
        yield browser


def launch(browser_type, is_complete):
    """Start a browser. The headless shell needs about half the CPU time of ``chromium``, but has no PDF viewer."""
    name = "chromium" if is_complete else "chromium-headless-shell"
    program = shutil.which(name)
    assert program, f"{name} is missing: install it with 'apt-get install {name}'"
    return browser_type.launch(executable_path=program, args=QUIET if is_complete else (*QUIET, *_LEAN))


@contextmanager
def window(browser, **options):
    """Open a page in a new profile. An uncaught error or a violation of the content security policy fails."""
    errors = []
    with browser.new_context(**{"viewport": DESKTOP, "ignore_https_errors": True, **options}) as context:
        context.set_default_timeout(WAIT_MS)
        context.on("weberror", lambda error: errors.append(str(error.error)))
        context.on("console", lambda line: errors.append(line.text) if "Security Policy" in line.text else None)
        yield context.new_page()
    assert not errors, errors


def use_served_modules(page):
    """Make :func:`visit` load each module from the daemon."""
    page.uses_served_modules = True


def _gets_bundle(page):
    return tiers.selected not in (None, "full") and not hasattr(page, "uses_served_modules")


def visit(page, url, prelude=""):
    """Load the web UI. Outside the full tier, its modules come as one script, which starts with ``prelude``."""
    if _gets_bundle(page):
        script = prelude.encode() + bundle()
        page.route("**/page/*/app.js", lambda route: route.fulfill(body=script, content_type="text/javascript"))
    page.goto(url)
    page.unroute("**/page/*/app.js")


def set_constant(page, module, name, value):
    """Change a constant of a script, such as ``files/trash.js``, from the next page load on."""
    script = (resources.files("callfs.web.ui") / "static" / module).read_text()
    script, count = re.subn(rf"\b{name} = .*;", f"{name} = {value};", script)
    assert count == 1
    use_served_modules(page)
    page.route(f"**/{module}*", lambda route: route.fulfill(body=script, content_type="text/javascript"))


def sign_in(page, origin, key, fragment=""):
    """Sign in with a key at a URL fragment, such as ``/photos`` or ``admin/users``."""
    url = f"{origin}/#{quote(fragment)}"
    if page.url == "about:blank" and _gets_bundle(page):
        visit(page, url, _SIGNED_IN.format(key=json.dumps(key)))
    else:
        visit(page, url)
        enter_key(page, key)
    page.wait_for_selector("#menu")


def enter_key(page, key):
    """Submit a key on the sign-in page."""
    if page.locator("#key, #use-key").get_attribute("id") == "use-key":
        page.click("#use-key")
    page.fill("#key", key)
    page.keyboard.press("Enter")


def button(scope, name):
    return scope.get_by_role("button", name=name, exact=True)


def choose(page, name):
    """Choose an item of the open menu."""
    page.get_by_role("menu").get_by_text(name, exact=True).click()


def dialog(page):
    """Return the topmost dialog."""
    return page.locator("dialog[open]").last


def entry(page, name):
    """Return the row or tile of a file or folder."""
    return page.get_by_role("option").filter(has=page.locator(".name").and_(page.get_by_text(name, exact=True)))


def select(page, *names):
    for name in names:
        entry(page, name).locator(".tick").click()


def wait_for(page, condition):
    """Wait for a condition while the page's events are handled. ``wait_for_function`` would violate its policy."""
    deadline = time.monotonic() + WAIT_MS / 1000
    while not (result := condition()):
        assert time.monotonic() < deadline, "the condition did not become true"
        page.wait_for_timeout(20)
    return result


def reword_next_response(page, pattern, method="POST"):
    """Replace the message of the server's next error for some requests."""

    def reword(route):
        if route.request.method != method:
            route.fallback()
            return
        response = route.fetch()
        route.fulfill(response=response, json=response.json() | {"message": "other words"})
        page.unroute(pattern, reword)

    page.route(pattern, reword)
