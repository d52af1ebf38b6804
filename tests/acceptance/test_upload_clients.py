"""Clients of tus that people have, as their registries give them, and as the guide uses them."""

import random
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Page
from tusclient.client import TusClient
from tusclient.exceptions import TusCommunicationError

from tests.support.browser import WAIT_MS, chromium
from tests.support.daemon import Daemon
from tests.support.http import Client
from tests.support.manual import block
from tests.support.npm import package_file
from tests.support.tcpswitch import TcpSwitch
from tests.tiers import sized

CONTENT = random.Random("clients").randbytes(30_000_000)


@pytest.fixture
def film(tmp_path: Path) -> Path:
    """What is uploaded."""
    path = tmp_path / "film.mp4"
    path.write_bytes(CONTENT)
    return path


@pytest.fixture
def line(daemon: Daemon) -> Iterator[TcpSwitch]:
    """A way to the daemon that can be interrupted."""
    switch = TcpSwitch(daemon.port)
    yield switch
    switch.down()


def interrupted(line: TcpSwitch) -> None:
    """The line is down for a moment."""
    line.down()
    threading.Timer(0.3, line.up).start()


class TestPython:
    """tuspy."""

    def test_example(self, daemon: Daemon, alice: Client, film: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        """An upload with a path in its metadata stores a file."""
        monkeypatch.chdir(film.parent)
        client = TusClient(f"{daemon.origin}/v1/uploads", headers=alice.authorization())
        metadata = {"path": "/films/from-python.mp4", "filetype": "video/mp4"}
        client.uploader("film.mp4", metadata=metadata, chunk_size=32 * 1024 * 1024).upload()
        assert alice.content("/films/from-python.mp4") == CONTENT

    def test_interrupted(self, daemon: Daemon, alice: Client, line: TcpSwitch, home: str, film: Path) -> None:
        """It goes on after the line was down, and after it was begun anew with the same URL; checksums included."""
        client = TusClient(f"http://127.0.0.1:{line.port}/v1/uploads", headers=alice.authorization())
        options = {"chunk_size": 4_000_000, "retries": 20, "retry_delay": 0.2, "upload_checksum": True}
        first = client.uploader(str(film), metadata={"filename": "f", "directory": home}, **options)
        first.upload_chunk()
        interrupted(line)
        first.upload_chunk()
        second = client.uploader(str(film), url=first.url, **options)
        assert second.offset == 8_000_000
        second.upload()
        assert alice.content(f"{home}/f") == CONTENT

    def test_simplest(self, daemon: Daemon, alice: Client, film: Path) -> None:
        """Without a name for the file it is told what is missing."""
        client = TusClient(f"{daemon.origin}/v1/uploads", headers=alice.authorization())
        with pytest.raises(TusCommunicationError) as caught:
            client.uploader(str(film)).upload()
        assert b"in base64: either path (the full path)" in caught.value.response_content


@pytest.fixture(scope="module")
def script() -> Path:
    """tus-js-client for browsers."""
    return package_file("tus-js-client", "4.3.1", "dist/tus.min.js")


@pytest.mark.browser
class TestJavaScript:
    """tus-js-client, in Chromium."""

    @pytest.fixture
    def page(self, daemon: Daemon, line: TcpSwitch, script: Path) -> Iterator[Page]:
        """An empty page of the daemon, with a file in it, over a line that can be interrupted."""
        with chromium(is_complete=sized(False, True)) as browser:
            page = browser.new_context(bypass_csp=True).new_page()
            page.set_default_timeout(WAIT_MS)
            page.goto(f"http://127.0.0.1:{line.port}/health")
            page.add_script_tag(path=script)
            page.evaluate(
                """([base, key]) => {
                    Object.assign(window, { base, key, said: [] });
                    console.log = (text) => said.push(text);
                    const input = document.createElement("input");
                    input.type = "file";
                    document.body.append(input);
                }""",
                [f"http://127.0.0.1:{line.port}", daemon.keys["alice"]],
            )
            yield page

    def test_example(self, page: Page, alice: Client, film: Path) -> None:
        """The guide's lines store a file."""
        page.set_input_files("input", film)
        example = block("rest", language="javascript")
        page.evaluate(f'{{ const file = document.querySelector("input").files[0];\n{example} }}')
        page.wait_for_function("said.length")
        assert page.evaluate("said") == ["stored"]
        assert alice.content("/films/from-javascript.mp4") == CONTENT

    def test_interrupted(self, page: Page, alice: Client, line: TcpSwitch, home: str, film: Path) -> None:
        """The line is cut twice on the way, and what had arrived isn't sent again."""
        page.set_input_files("input", film)
        begun: list[str] = []
        page.on("request", lambda request: begun.append(request.url) if request.method == "POST" else None)
        page.evaluate(
            """(directory) => {
                const file = document.querySelector("input").files[0];
                window.arrived = 0;
                const upload = new tus.Upload(file, {
                    endpoint: `${base}/v1/uploads`,
                    headers: { Authorization: `Bearer ${key}` },
                    metadata: { directory, filename: "f", filetype: file.type },
                    chunkSize: 2_000_000,
                    retryDelays: Array(50).fill(200),
                    onChunkComplete: (size, accepted) => (arrived = accepted),
                    onSuccess: () => said.push("stored"),
                    onError: (error) => said.push(error.message),
                });
                upload.start();
            }""",
            home,
        )
        for least in (4_000_000, 12_000_000):
            page.wait_for_function(f"arrived >= {least} || said.length")
            interrupted(line)
        page.wait_for_function("said.length")
        assert page.evaluate("said") == ["stored"]
        assert len(begun) == 1
        assert alice.content(f"{home}/f") == CONTENT

    def test_stream(self, page: Page, alice: Client, line: TcpSwitch, home: str, film: Path) -> None:
        """A stream whose end nobody knows beforehand arrives whole, although the line is cut on the way."""
        page.set_input_files("input", film)
        page.evaluate(
            """(directory) => {
                const stream = document.querySelector("input").files[0].stream();
                window.arrived = 0;
                const upload = new tus.Upload(stream.getReader(), {
                    endpoint: `${base}/v1/uploads`,
                    headers: { Authorization: `Bearer ${key}` },
                    metadata: { directory, filename: "f" },
                    uploadLengthDeferred: true,
                    chunkSize: 4_000_000,
                    retryDelays: Array(50).fill(200),
                    onChunkComplete: (size, accepted) => (arrived = accepted),
                    onSuccess: () => said.push("stored"),
                    onError: (error) => said.push(error.message),
                });
                upload.start();
            }""",
            home,
        )
        page.wait_for_function("arrived >= 8_000_000 || said.length")
        interrupted(line)
        page.wait_for_function("said.length")
        assert page.evaluate("said") == ["stored"]
        assert alice.content(f"{home}/f") == CONTENT
