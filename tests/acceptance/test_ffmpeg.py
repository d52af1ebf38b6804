"""ffmpeg uploads an HLS stream. It never waits for a response, ignores ``Connection: close``, and exits with 0."""

import contextlib
import shutil
import subprocess
import sys

import pytest

from tests.acceptance.test_workers_by_default import SERVER, SHORT_REST, SOON_BUSY, WORKERS
from tests.support.alongside import Alongside
from tests.support.full_node import wait_for_gauge
from tests.support.waiting import eventually
from tests.tiers import sized

pytestmark = pytest.mark.tools

SEGMENTS = 12
RUNS_PER_LOAD = 5


def ffmpeg(*arguments):
    program = shutil.which("ffmpeg")
    assert program, "ffmpeg is missing: install it with 'make servers'"
    subprocess.run([program, "-nostdin", "-v", "error", *arguments], check=True, timeout=120)


def hls(film, target, *options):
    ffmpeg("-i", film, "-c", "copy", "-f", "hls", "-hls_time", "1", "-hls_list_size", "0", *options, target)


@pytest.fixture
def film(tmp_path_factory):
    """A film that exceeds a TCP window, beside which is the stream that ffmpeg makes of it on a local disk."""
    path = tmp_path_factory.mktemp("film") / "film.ts"
    source = f"testsrc=duration={SEGMENTS}:rate=2:size=1280x720"
    ffmpeg("-f", "lavfi", "-i", source, "-c:v", "mpeg4", "-g", "2", "-q:v", "2", path)
    hls(path, path.with_name("index.m3u8"))
    return path


@contextlib.contextmanager
def load(node):
    def read(ending):
        with contextlib.closing(node.client()) as client:
            while not ending.is_set():
                assert client.get("/nothing").status == 404

    with Alongside([read, read]):
        yield
        wait_for_gauge(node, WORKERS, 2)


@pytest.mark.parametrize("is_persistent", [False, True])
@pytest.mark.parametrize("secure", [False, True])
def test_streams_are_complete_while_workers_start_and_stop(start_daemon, film, secure, is_persistent):
    launcher = sys.executable, "-c", SERVER.format(f"{SOON_BUSY}\n{SHORT_REST}")
    node = start_daemon({"server": {"workers": "auto", "enable_quic": False}}, launcher=launcher, secure=secure)
    expected = {each.name: each.read_bytes() for each in film.parent.glob("index*")}
    assert len(expected) == SEGMENTS + 1
    options = ("-method", "PUT", "-http_persistent", str(int(is_persistent)))
    options += ("-headers", f"Authorization: Bearer {node.keys['alice']}\r\n")
    for cycle in range(sized(1, 4)):
        directories = [f"/films/{cycle}-{number}" for number in range(RUNS_PER_LOAD)]
        with load(node):
            for directory in directories:
                hls(film, f"{node.origin}/v1/files{directory}/index.m3u8", *options)
        wait_for_gauge(node, "callfs_http_connections", 1)  # that of the scrape
        with contextlib.closing(node.client()) as alice:
            for directory in directories:
                for name, content in expected.items():
                    path = f"{directory}/{name}"
                    eventually(lambda path=path, content=content: alice.get(path).body == content, what=path)
        wait_for_gauge(node, WORKERS, 0)


@pytest.mark.slow
def test_a_long_film_on_one_connection(start_daemon, tmp_path):
    node, film = start_daemon(), tmp_path / "film.ts"
    source = "testsrc=duration=400:rate=2:size=320x240"
    ffmpeg("-f", "lavfi", "-i", source, "-c:v", "mpeg4", "-g", "2", "-q:v", "2", film)
    hls(film, tmp_path / "index.m3u8")
    options = ("-method", "PUT", "-http_persistent", "1")
    options += ("-headers", f"Authorization: Bearer {node.keys['alice']}\r\n")
    hls(film, f"{node.origin}/v1/files/film/index.m3u8", *options)
    playlist, segments = (tmp_path / "index.m3u8").read_bytes(), list(tmp_path.glob("index*.ts"))
    with contextlib.closing(node.client()) as alice:
        eventually(lambda: alice.get("/film/index.m3u8").body == playlist, within_seconds=120)
        assert [each.name for each in segments if alice.get(f"/film/{each.name}").body == each.read_bytes()] == [
            each.name for each in segments
        ]
    assert len(segments) == 400
