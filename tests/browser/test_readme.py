"""The README's upload from a browser. ``tests/manual/test_clients.py`` runs the commands before it."""

from callfs.client import Client
from tests.support.browser import visit, window
from tests.support.manual import block


def test_upload_with_a_signed_url(browser, start_daemon):
    daemon = start_daemon({"auth": {"key_secret": "a secret for signing keys"}}, secure=False)
    with Client(daemon.origin, daemon.keys["alice"]) as alice, window(browser) as page:
        with Client(daemon.origin, alice.create_key(signing=True).key) as files:
            url = files.token("/eve/", ["create", "read"], seconds=600, max_size=10_000_000).url
        visit(page, daemon.origin)
        page.on("dialog", lambda prompt: prompt.accept(url))
        with page.expect_navigation():
            # The script ends with a navigation, which can destroy the result of an awaited call.
            page.evaluate(f"() => void (async () => {{ {block('README', 'await fetch')} }})()")
        assert page.inner_text("body") == "Hello from a browser"
        assert alice.read("/eve/hello.txt") == b"Hello from a browser"
