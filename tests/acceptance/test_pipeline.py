"""The pipeline of the guide "Replace an NFS share" on three nodes, with the guide's own worker."""

import os
import signal
import subprocess
import sys
import time
from collections import Counter
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest

from callfs.client import Client
from tests.support.alongside import Alongside
from tests.support.daemon import WITH_HISTORY
from tests.support.manual import block
from tests.support.raftcluster import running_raft_cluster
from tests.support.tokens import KEY_SECRET
from tests.support.waiting import eventually, pace
from tests.tiers import sized

pytestmark = [pytest.mark.tools, pytest.mark.slow, pytest.mark.timeout(600)]

FILMS = [f"{number:02}.mp4" for number in range(20)]
STREAMS = 10


def ffmpeg(*arguments):
    return ["ffmpeg", "-nostdin", "-v", "error", *map(str, arguments)]


@pytest.fixture
def cluster(tmp_path):
    with running_raft_cluster(tmp_path, settings={"auth": {"key_secret": KEY_SECRET}, **WITH_HISTORY}) as running:
        yield running


@pytest.fixture
def admin(cluster):
    with Client(cluster.nodes[2].origin, cluster.nodes[2].keys["carol"]) as client:
        yield client


@pytest.fixture
def key(cluster, tmp_path):
    """The services' key, after the guide's preparation."""
    node = cluster.nodes[0]
    environment = os.environ | {"BASE": node.origin, "KEY": node.keys["carol"], "XDG_CONFIG_HOME": str(tmp_path)}
    environment["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{environment['PATH']}"
    script = block("pipeline", "callfs user add") + "echo $CALLFS_CLIENT_KEY"
    done = subprocess.run(["bash", "-ec", script], env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.split()[-1]


class Worker:
    """The guide's worker. Its ffmpeg stops the whole group once, if the test has asked for that."""

    def __init__(self, folder, node, key, stops=False):
        folder.mkdir()
        self._output, self._stopped = folder / "output", folder / "stopped"
        environment = os.environ | {"CALLFS_CLIENT_URL": node.origin, "CALLFS_CLIENT_KEY": key}
        if stops:
            (folder / "ffmpeg").write_text(
                f'#!/bin/sh\nPATH=${{PATH#*:}} ffmpeg "$@" || exit\n'
                f"test -e {self._stopped} || {{ touch {self._stopped}; kill -STOP 0; }}\n"
            )
            (folder / "ffmpeg").chmod(0o755)
            environment["PATH"] = f"{folder}{os.pathsep}{environment['PATH']}"
        with self._output.open("w") as output:
            command = [sys.executable, "-c", block("pipeline", "def convert")]
            self._process = subprocess.Popen(command, env=environment, stdout=output, start_new_session=True)

    def wait_until_stopped(self):
        eventually(self._stopped.exists, within_seconds=120, what="the first conversion")

    def signal(self, number):
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, number)

    def lines(self):
        return self._output.read_text().splitlines()

    def close(self):
        self.signal(signal.SIGKILL)
        self._process.wait()


def test_each_film_is_published_once_although_workers_die_and_pause(cluster, admin, key, tmp_path):
    film = tmp_path / "film.mp4"
    subprocess.run(ffmpeg("-f", "lavfi", "-i", "testsrc=duration=25:size=64x64", film), check=True)
    for name in FILMS:  # each has been published before
        admin.write(f"/media/films/{name}/old.ts", b"old")
        admin.write(f"/media/films/{name}/index.m3u8", b"old.ts\n#EXT-X-ENDLIST\n")
    cursor, played = admin.changes("/media").cursor, Counter()

    def play(ending):
        with closing(cluster.nodes[2].client(None)) as player, closing(cluster.nodes[2].client("carol")) as lister:
            while not ending.is_set():
                for name in FILMS:
                    playlist = player.request("GET", f"/public/media/films/{name}/index.m3u8")
                    assert playlist.body.endswith(b"#EXT-X-ENDLIST\n"), playlist
                    files = lister.names(f"/media/films/{name}")
                    assert files in (["index.m3u8", "old.ts"], ["index.m3u8", *(f"index{n}.ts" for n in range(3))])
                    played[len(files)] += 1
                pace(0.1)

    with ExitStack() as stack:

        def start(name, number, stops=False):
            return stack.enter_context(closing(Worker(tmp_path / name, cluster.nodes[number], key, stops)))

        stack.enter_context(Alongside([play]))
        killed, paused = start("killed", 0, stops=True), start("paused", 1, stops=True)
        with Client(cluster.nodes[0].origin, key) as application:
            for name in FILMS:
                application.write(f"/media/inbox/{name}", film.read_bytes())
        killed.wait_until_stopped()
        paused.wait_until_stopped()
        killed.close()
        restarted = start("restarted", 0)
        eventually(lambda: len(restarted.lines()) == len(FILMS), within_seconds=400, what="all conversions")
        paused.signal(signal.SIGCONT)
        (refusal,) = eventually(paused.lines, within_seconds=60, what="the refusal of the paused worker")
    assert "stays in the inbox" in refusal
    assert "lock" in refusal
    assert sorted(restarted.lines()) == [f"{name} is in originals" for name in FILMS]
    published = [each.path for each in admin.changes("/media", cursor, kinds=["moved", "rescan"]).changes]
    assert sorted(each for each in published if "/films/" in each) == [f"/media/films/{name}" for name in FILMS]
    assert played.keys() == {2, 4}


def test_live_streams_need_constant_space(cluster, admin, key, tmp_path):
    """Half of the encoders delete their old segments, and the others leave that to the expiry."""
    seconds, period = sized((40, 10), (600, 60))
    admin.set_expire_after("/media/live", period)
    clip = tmp_path / "clip.ts"
    source = "testsrc2=duration=10:rate=10:size=640x360"
    subprocess.run(ffmpeg("-f", "lavfi", "-i", source, "-c:v", "mpeg4", "-g", "10", "-q:v", "2", clip), check=True)
    bytes_per_second = STREAMS * clip.stat().st_size // 10

    def stored_bytes():
        total = 0
        for path in (each for node in cluster.nodes for each in node.root.rglob("*")):
            with suppress(FileNotFoundError):
                total += path.stat().st_size if path.is_file() else 0
        return total

    empty, samples = stored_bytes(), []
    with ExitStack() as stack:
        encoders = []
        for number in range(STREAMS):
            with Client(cluster.nodes[number % 3].origin, key) as files:
                url = files.token(f"/media/live/{number}/", ["create", "replace", "delete"], max_size=10**8).url
            options = ["-re", "-stream_loop", -1, "-i", clip, "-t", seconds, "-c", "copy", "-f", "hls"]
            options += ["-hls_time", 2, *["-hls_flags", "delete_segments"] * (number % 2), "-method", "PUT"]
            encoders.append(subprocess.Popen(ffmpeg(*options, url + "index.m3u8")))
            stack.callback(encoders[-1].kill)
        started = time.monotonic()
        while any(each.poll() is None for each in encoders):
            samples.append((round(time.monotonic() - started), stored_bytes() - empty))
            pace(5)
    print(f"{bytes_per_second} bytes per second; seconds and stored bytes: {samples}")
    assert [each.returncode for each in encoders] == [0] * STREAMS
    assert not [each for node in cluster.nodes for each in node.access_events() if is_refused_upload(each)]
    # Each segment has two copies, and the expiry may take a minute.
    assert bytes_per_second < max(size for _, size in samples) < 2 * bytes_per_second * (period + 60)
    eventually(lambda: not list(admin.list("/media/live")), within_seconds=period + 90, what="the expiry")
    eventually(lambda: stored_bytes() - empty < bytes_per_second, within_seconds=90, what="the free space")


def is_refused_upload(event):
    return event["method"] == "PUT" and event.get("path", "").startswith("/media/") and event["status"] >= 400
