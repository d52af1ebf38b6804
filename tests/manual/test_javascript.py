"""The JavaScript examples of the manual work in a browser."""

import pytest

from tests.support.browser import chromium
from tests.support.manual import block
from tests.tiers import sized


@pytest.mark.browser
def test_browser_examples(server):
    """The examples store, read and list files with fetch and WebSockets, from a page of the same origin."""
    given = f'const base = "https://127.0.0.1", key = "{server.key}";\n'
    said: list[str] = []
    with server.network.entered(), chromium(is_complete=sized(False, True)) as browser:
        page = browser.new_page(ignore_https_errors=True)
        page.goto("https://127.0.0.1/")
        page.on("console", lambda message: said.append(message.text))
        page.evaluate(f"async () => {{\n{given}{block('rest', 'await fetch')}\n}}")
        assert said == ["hello", "/docs/a name.txt 5"]

        given = f"""
            const apiKey = "{server.key}", base = "wss://127.0.0.1";
            const url = base + "/v1/files/ws/docs/a%20name.txt", file = new Blob([new Uint8Array(2500000)]);
        """
        download = "return await new Promise((done) => socket.onmessage = (event) => done(event.data.text()));"
        authenticate = block("rest", "btoa")
        assert page.evaluate(f"async () => {{ {given}{authenticate}{download} }}") == "hello"
        with page.expect_console_message(lambda message: message.text == "ok:2500000"):
            page.evaluate(f"() => {{ {given}{authenticate} {{ {block('rest', 'onopen')} }} }}")
    assert server.client().content("/photo.jpg") == bytes(2_500_000)
