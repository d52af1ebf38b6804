"""A cluster with default settings loses no file to a rolling restart, or to the loss of one node after another."""

import itertools
import random
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from tests.acceptance.conftest import ROOMY_LIMITS, shown_on_failure
from tests.support import tus
from tests.support.caller import Caller
from tests.support.cluster import WITH_SFTP, instance_of, running_cluster
from tests.support.daemon import callfs
from tests.support.raftcluster import running_raft_cluster
from tests.support.websocket import WebSocket, websocket_target
from tests.tiers import sized

pytestmark = pytest.mark.timeout(300)
SIZES = (0, 1, 1000, 5000, 70_000, 300_000, 1_500_000)
LOCK = b'<lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>'


def put(client, path, content):
    assert client.put(path, content).status in (200, 201)


def put_chunked(client, path, content):
    assert client.put(path, iter([content[:10], content[10:]] if len(content) > 10 else [content])).status in (
        200,
        201,
    )


def overwrite(client, path, content):
    put(client, path, b"small")
    put(client, path, content)


def copy(client, path, content):
    put(client, f"{path}.source", content)
    assert client.put(path, query=f"copy_from={path}.source").status == 201


def webdav(client, path, content):
    token = client.request("LOCK", f"/dav{path}", LOCK)["Lock-Token"]
    assert client.request("PUT", f"/dav{path}", content, {"If": f"({token})"}).status == 204
    assert client.request("UNLOCK", f"/dav{path}", None, {"Lock-Token": token}).status == 204


def resumable(client, path, content):
    url = tus.begun(client, len(content), path=path)
    assert not content or tus.add(client, url, 0, content).status == 204


def websocket(client, path, content):
    with WebSocket(client, websocket_target(path, f"mode=upload&size={len(content)}")) as connection:
        for start in range(0, len(content), 65536):
            connection.send(content[start : start + 65536])
        assert connection.receive_all()[1] == 1000


def sftp(client, path, content):
    client.sftp.write_file(path, content)


FRONT_ENDS = (put, put_chunked, overwrite, copy, webdav, resumable, websocket, sftp)


class Ledger:
    """Writes files through every front end in every size, and remembers their content."""

    def __init__(self):
        self.files = {}
        self._numbers = itertools.count()

    def write(self, node):
        number = next(self._numbers)
        front_end, size = FRONT_ENDS[number % len(FRONT_ENDS)], SIZES[number % len(SIZES)]
        directory = ("whole", "coded")[(number + number // len(FRONT_ENDS)) % 2]
        path, content = f"/{directory}/{number}", random.Random(number).randbytes(size)
        client = Caller(node, "alice")
        try:
            front_end(client, path, content)
            assert client.content(path) == content
        finally:
            client.close()
        self.files[path] = content

    def read_back(self, nodes):
        clients = [node.client() for node in nodes]
        for client, (path, content) in zip(itertools.cycle(clients), self.files.items()):
            assert client.content(path) == content, path
        for client in clients:
            client.close()


def command(node, *arguments):
    done = callfs(*arguments, "--config", str(node.config_path), timeout_seconds=120)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def destroy(cluster, node):
    node.kill()
    shutil.rmtree(node.root)
    if cluster.server.kind == "raft":
        shutil.rmtree(cluster.raft_folder(node))


def replace(cluster, node, other):
    """Follow "Replacing a lost node" in the manual."""
    if cluster.server.kind == "raft":
        node.write_config({"raft": {"bootstrap": False}})
        command(other, "cluster", "remove", instance_of(node))
    command(node, "fsck", "--adopt-root")
    node.launch()
    if cluster.server.kind == "raft":
        command(cluster.wait_listening(node), "cluster", "join", "--leader", other.origin)
    assert node.wait_ready()


def restart_while_writing(ledger, node, others):
    restarted = threading.Event()

    def keep_writing(other):
        while not restarted.is_set():
            ledger.write(other)

    with ThreadPoolExecutor(2) as threads:
        writers = [threads.submit(keep_writing, other) for other in others]
        try:
            assert node.terminate() == 0
            for other in others * 4:
                ledger.write(other)
            node.start()
        finally:
            restarted.set()
        for writer in writers:
            writer.result()


@pytest.mark.parametrize("kind", ["raft", "postgres"])
def test_one_node_after_another(kind, tmp_path, request):
    with ExitStack() as stack:
        settings = {"limits": ROOMY_LIMITS, **WITH_SFTP}
        cluster = stack.enter_context(
            running_raft_cluster(tmp_path, settings=settings)
            if kind == "raft"
            else running_cluster(tmp_path, kind, settings=settings)
        )
        first, second, third = nodes = cluster.nodes
        for node in nodes:
            shown_on_failure(request, node)
        for directory in ("/whole", "/coded"):
            first.client().made(directory)
        command(first, "policy", "set", "/coded", "--shards", "4+2", "--shards-from", "64KiB")
        ledger = Ledger()
        for number in range(sized(56, 336)):
            ledger.write(nodes[number % 3])
        for node in nodes[: sized(1, 3)]:
            command(node, "redundancy", "status", "--wait", "60")
            command(node, "node", "safe-to-stop", instance_of(node))
            restart_while_writing(ledger, node, [other for other in nodes if other is not node])

        destroy(cluster, third)
        ledger.read_back([first, second])
        assert callfs("redundancy", "status", "--config", str(first.config_path)).returncode == 1
        for node in (first, second) * 4:
            ledger.write(node)
        replace(cluster, third, first)
        command(third, "redundancy", "status", "--wait", "100")

        destroy(cluster, first)
        ledger.read_back([second, third])
