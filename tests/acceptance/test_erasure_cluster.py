"""
Files in shards on six daemons, one shard on each: whatever happens to two of them, everything that was acknowledged
is there, and the cluster comes back to its full strength by itself.

The tests share the cluster and its files; each leaves it whole, with a census of all disks.
"""

import json
import os
import random
import signal
import sys
import threading
from collections.abc import Iterator
from itertools import combinations
from pathlib import Path

import pytest

from tests.acceptance.conftest import ROOMY_LIMITS, shown_on_failure
from tests.acceptance.test_metrics import samples
from tests.support.cluster import at_once, instance_of, running_cluster
from tests.support.coded_census import CodedFiles
from tests.support.daemon import SERVER, Daemon, callfs
from tests.support.http import file_target
from tests.support.startup import wait_until_checked
from tests.support.waiting import eventually

SETTINGS = {
    "erasure": {"enabled": True, "chunk_size": "16KiB", "scrub_interval": "5s"},
    "backend": {"garbage_delay": "1s"},
    "limits": ROOMY_LIMITS,
}
NODES, TOLERANCE = 6, 2
pytestmark = pytest.mark.timeout(300)
PAIRS = list(combinations(range(NODES), 2))
RANDOM = random.Random(6)
LATER = (sys.executable, "-m", "tests.support.later_daemon", "7")
FAILING = (sys.executable, "-m", "tests.support.failing_daemon")


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory, needs_postgres: None) -> Iterator[CodedFiles]:
    """The cluster, with a file for each pair of nodes."""
    with running_cluster(tmp_path_factory.mktemp("six"), "postgres", settings=SETTINGS, nodes=NODES) as cluster:
        files = CodedFiles(cluster)
        for number, pair in enumerate(PAIRS):
            files.put(cluster.nodes[number % NODES], pair_path(pair), RANDOM.randbytes(200_000 + number))
        # On a busy machine a node may have been too slow for its shard, which comes to it later.
        files.check(TOLERANCE)
        yield files


@pytest.fixture
def files(shared: CodedFiles, request: pytest.FixtureRequest) -> CodedFiles:
    """The same, running."""
    for node in shared.cluster.nodes:
        shown_on_failure(request, node)
        if not node.running:
            node.start()
    wait_until_checked(shared.cluster.nodes[0])
    return shared


def pair_path(pair: tuple[int, int]) -> str:
    """The file of a pair of nodes."""
    return "/pairs/{}-{}".format(*pair)


def flip(blob: Path) -> None:
    """Flip a bit in the middle of a blob."""
    with blob.open("r+b") as file:
        file.seek(blob.stat().st_size // 2)
        byte = file.read(1)
        file.seek(-1, os.SEEK_CUR)
        file.write(bytes([byte[0] ^ 1]))


def wipe(node: Daemon) -> None:
    """Delete all that a node has."""
    for blob in node.blobs():
        blob.unlink()


def in_pieces(content: bytes, go_on: threading.Event) -> Iterator[bytes]:
    """Send some, and the rest when it is time."""
    yield content[:100_000]
    assert go_on.wait(30)
    yield content[100_000:]


@pytest.mark.full
def test_every_pair_of_shards(files: CodedFiles) -> None:
    """One deleted and one with a flipped bit, of each file on two other nodes: all are read, and made whole."""
    nodes = files.cluster.nodes
    for pair in PAIRS:
        lost, damaged = (files.shard(pair_path(pair), nodes[number]) for number in pair)
        lost.unlink()
        flip(damaged)
    content = {path: nodes[0].client().content(path) for path in map(pair_path, PAIRS)}
    assert all(len(content[pair_path(pair)]) == 200_000 + number for number, pair in enumerate(PAIRS))
    ordered = callfs("erasure", "repair", "-c", str(nodes[1].config_path))
    assert ordered.returncode == 0, ordered.stdout + ordered.stderr
    files.check(TOLERANCE)
    status = callfs("erasure", "status", "-c", str(nodes[2].config_path))
    assert (status.returncode, status.stdout) == (0, f"{len(PAIRS)} erasure-coded files, 0 with missing shards.\n")


def test_two_nodes_are_killed(files: CodedFiles) -> None:
    """During an upload and a download through others: both succeed, and so does all that is asked meanwhile."""
    first, second, third, _, *victims = files.cluster.nodes
    large, killed = RANDOM.randbytes(20_000_000), threading.Event()
    files.put(first, "/large", large)
    wire = second.client().connect()
    wire.send_request("GET", file_target("/large", ""), second.client().authorization())
    head = wire.read_head()
    begun = wire.read_exactly(100_000)

    def kill() -> None:
        for victim in victims:
            victim.kill()
        killed.set()

    upload = RANDOM.randbytes(500_000)
    at_once([lambda: files.put(third, "/upload", upload, in_pieces(upload, killed)), kill])
    assert first.client().patch("/large", name="moved").status == 200
    files.acknowledged["/moved"] = files.acknowledged.pop("/large")
    assert begun + wire.read_exactly(len(large) - len(begun)) == large, head
    wire.close()
    files.put(first, "/meanwhile", upload)
    files.put(second, "/moved", upload[1:])
    files.delete(third, pair_path(PAIRS[0]))
    assert first.client().patch("/upload", name="renamed").status == 200
    files.acknowledged["/renamed"] = files.acknowledged.pop("/upload")
    for victim in victims:
        victim.start()
    # The same content as that of another file, which stays.
    files.delete(first, "/meanwhile")
    files.check(TOLERANCE)


def test_a_wiped_disk(files: CodedFiles) -> None:
    """Its shards are made anew, while files are replaced and deleted; kills during repairs cost nothing."""
    first, second, victim, *_ = files.cluster.nodes
    victim.kill()
    wipe(victim)
    for step in ("repair.made", "relocate.switched"):
        victim.launch(launcher=(*FAILING, step, "1"))
        assert victim.wait_ended(60) == -signal.SIGKILL
    victim.start()
    for number, path in enumerate(sorted(files.acknowledged)[:6]):
        if number % 3:
            files.put(second, path, RANDOM.randbytes(100_000))
        else:
            files.delete(first, path)
    files.check(TOLERANCE, unnamed=2 * len(PAIRS))


def test_all_were_off_for_a_week(files: CodedFiles) -> None:
    """Started one by one they make nothing anew."""
    nodes = files.cluster.nodes
    before = [set(node.blobs()) for node in nodes]
    for node in nodes:
        node.signal(signal.SIGTERM)
    for node in nodes:
        assert node.wait_ended() == 0
        node.launcher = LATER
    for node in nodes:
        node.start()
    for node in nodes:
        eventually(lambda: {"shard_census", "lost_nodes", "scrub"} <= finished_jobs(node), within_seconds=90)  # noqa: B023
    assert [value_of(node, "callfs_shards_rebuilt_total") for node in nodes] == [0] * NODES
    assert all(set(node.blobs()) <= had for node, had in zip(nodes, before, strict=True))
    for node in nodes:
        node.launcher = SERVER
    files.check(TOLERANCE, unnamed=2 * len(PAIRS))


def finished_jobs(node: Daemon) -> set[str]:
    """The background jobs that have finished a run."""
    name = "callfs_job_last_finished_timestamp_seconds"
    return {labels["name"] for found, labels, _ in metrics_of(node) if found == name}


def value_of(node: Daemon, name: str) -> float:
    """The value of a metric without labels."""
    return next(value for found, _, value in metrics_of(node) if found == name)


def metrics_of(node: Daemon) -> list[tuple[str, dict[str, str], float]]:
    """What a node's metrics say."""
    return list(samples(node.client().request("GET", "/metrics").body.decode()))


def test_a_drained_node_stays_empty(files: CodedFiles) -> None:
    """Though it runs, and takes uploads itself, nothing comes to its disk, until it is opened again."""
    first, second, *_, leaving = files.cluster.nodes
    name, options = instance_of(leaving), ("-c", str(first.config_path))
    leaving.client().stored("/plain", RANDOM.randbytes(100_000))
    done = callfs("node", "drain", name, *options)
    assert done.returncode == 0, done.stdout + done.stderr
    assert [
        line.split()[0] for line in callfs("node", "list", *options).stdout.splitlines() if "draining" in line
    ] == [name]
    for number in range(6):
        files.put((leaving, second)[number % 2], f"/meanwhile/{number}", RANDOM.randbytes(50_000))
    plain = RANDOM.randbytes(100_000)
    for body in (plain, [plain]):
        leaving.client().stored("/elsewhere", body)
        assert leaving.client().head("/elsewhere")["X-CallFS-Instance-ID"] != name
        assert second.client().content("/elsewhere") == plain
        assert leaving.client().delete("/elsewhere").status == 204
    assert leaving.client().patch("/plain", instance=name).status == 409
    assert leaving.client().delete("/plain").status == 204
    listed = json.loads(callfs("node", "list", "--usage", "--json", *options).stdout)
    assert [each["copies"] for each in listed if each["draining"]] == [0]
    opened = callfs("node", "undrain", name, *options)
    assert (opened.returncode, opened.stdout) == (0, f"{name} accepts new files again.\n"), opened.stderr
    files.check(TOLERANCE, unnamed=2 * len(PAIRS))
