"""The JavaScript examples of the manual work in a browser."""

from __future__ import annotations

import pytest

from tests.support.browser import chromium
from tests.support.daemon import Daemon
from tests.support.manual import block
from tests.tiers import sized


@pytest.mark.browser
def test_browser_examples(tmp_path, request):
    """The examples store, read and list files with fetch and WebSockets, from a page of the same origin."""
    daemon = Daemon(tmp_path)
    request.addfinalizer(daemon.close)
    daemon.start()
    given = f'const base = "{daemon.origin}", key = "{daemon.keys["alice"]}";\n'
    said: list[str] = []
    with chromium(is_complete=sized(False, True)) as browser:
        page = browser.new_page()
        page.goto(f"{daemon.origin}/")
        page.on("console", lambda message: said.append(message.text))
        page.evaluate(f"async () => {{\n{given}{block('rest', 'await fetch')}\n}}")
        assert said == ["hello", "/docs/a name.txt 5"]

        given = f"""
            const apiKey = "{daemon.keys["alice"]}", base = "ws://{daemon.host}:{daemon.port}";
            const url = base + "/v1/files/ws/docs/a%20name.txt", file = new Blob([new Uint8Array(2500000)]);
        """
        download = "return await new Promise((done) => socket.onmessage = (event) => done(event.data.text()));"
        authenticate = block("rest", "btoa")
        assert page.evaluate(f"async () => {{ {given}{authenticate}{download} }}") == "hello"
        with page.expect_console_message(lambda message: message.text == "ok:2500000"):
            page.evaluate(f"() => {{ {given}{authenticate} {{ {block('rest', 'onopen')} }} }}")
    assert daemon.client().content("/photo.jpg") == bytes(2_500_000)
