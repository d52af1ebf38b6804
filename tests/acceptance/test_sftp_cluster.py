"""SFTP where the content and the accounts are not on the node that a client is connected to."""

import os
import shutil
from contextlib import ExitStack, closing, suppress
from functools import partial

import pytest

from callfs.backends.localfs.labels import read_label
from tests.acceptance.conftest import shown_on_failure
from tests.support.caller import Caller, register_ssh_key
from tests.support.cluster import WITH_SFTP, at_once
from tests.support.daemon import callfs
from tests.support.raftcluster import running_raft_cluster
from tests.support.s3 import shared_server
from tests.support.sftp import connect, sftp_address, sftp_settings, start_transport
from tests.support.waiting import eventually, eventually_empty

MIB = 1 << 20


def host_key(node, algorithm):
    others = {"ssh-ed25519", "ecdsa-sha2-nistp256", "rsa-sha2-512", "rsa-sha2-256"} - {algorithm}
    with closing(start_transport(sftp_address(node), disabled_algorithms={"keys": others})) as transport:
        key = transport.get_remote_server_key()
        return f"{key.get_name()} {key.get_base64()}"


def write_files(session, directory):
    """Stream one file, patch another after streaming it, and edit a third. Return their contents."""
    streamed, patched, edited = (os.urandom(6 * MIB + 1) for _ in range(3))
    for name, content in (("streamed", streamed), ("edited", edited)):
        session.write_file(f"{directory}/{name}", content)
    with session.opened(f"{directory}/patched", "wb") as file:
        file.write(patched)
        file.seek(10)
        file.write(b"header")
        file.seek(len(patched))
        file.write(b"trailer")
    with session.opened(f"{directory}/edited", "r+b") as file:
        file.seek(3 * MIB)
        file.write(b"edit")
    return {
        f"{directory}/streamed": streamed,
        f"{directory}/patched": patched[:10] + b"header" + patched[16:] + b"trailer",
        f"{directory}/edited": edited[: 3 * MIB] + b"edit" + edited[3 * MIB + 4 :],
    }


def differing(session, files):
    return [path for path, content in files.items() if session.read_file(path) != content]


def resume_elsewhere(nodes, path):
    """Interrupt an upload through the first node, finish it through the last, and return its content."""
    content = os.urandom(2 * MIB)
    with closing(connect(nodes[0])) as session:
        file = session.open(path, "wb", bufsize=0)
        file.write(content[: MIB + 1])

    def warnings():
        return [each for each in nodes[0].events() if each.get("kept_as") == f"{path}.unfinished"]

    def labeled_paths():
        found = set()
        for blob in (blob for node in nodes for blob in node.blobs()):
            with suppress(FileNotFoundError):  # garbage is being deleted
                if blob.stat().st_size == MIB + 1:
                    found.add(read_label(str(blob)).path)
        return found

    assert [(each["event"], each["bytes"]) for each in eventually(warnings)] == [("upload_unfinished", MIB + 1)]
    if path.startswith("/copies"):
        eventually_empty(lambda: labeled_paths() ^ {f"{path}.unfinished"}, what="wrong or missing labels")
    with closing(connect(nodes[-1])) as session:
        offset = session.stat(path).st_size
        assert MIB // 2 < offset <= MIB
        session.write_file(path, content[offset:], "ab")
    return content


def check_host_keys(nodes):
    """Connect to all nodes at once, before any has generated the keys."""
    algorithms = ("ssh-ed25519", "ecdsa-sha2-nistp256", "rsa-sha2-512")
    offered = at_once([partial(host_key, node, algorithm) for node in nodes for algorithm in algorithms])
    assert len(set(offered)) == len(algorithms)
    for node in nodes:
        with closing(node.client()) as client:
            assert set(client.request("GET", "/v1/endpoints").json()["sftp"]["host_keys"]) == set(offered)


def check_revocation(near, far):
    with closing(Caller(near, "alice")) as client:
        key, key_id = register_ssh_key(client)
        with closing(connect(far, "alice", key)) as idle, closing(connect(far, "alice", key)) as writing:
            file = writing.open("/copies/unfinished", "wb", bufsize=0)
            file.write(os.urandom(MIB))
            assert client.request("DELETE", f"/v1/keys/{key_id}").status == 204
            for session in (idle, writing):
                eventually(lambda: not session.transport.is_active(), what="the end of the session")  # noqa: B023
        assert not client.exists("/copies/unfinished")


@pytest.mark.slow
@pytest.mark.timeout(240)
def test_a_raft_cluster(tmp_path, request):
    with ExitStack() as stack:
        cluster = stack.enter_context(running_raft_cluster(tmp_path, settings=WITH_SFTP))
        first, second, third = cluster.nodes
        for node in cluster.nodes:
            shown_on_failure(request, node)
        check_host_keys(cluster.nodes)

        session, files = stack.enter_context(closing(connect(first))), {}
        for directory in ("/copies", "/coded"):
            session.mkdir(directory)
        policy = ("policy", "set", "/coded", "--shards", "2+1", "--shards-from", "64KiB")
        done = callfs(*policy, "-c", str(first.config_path))
        assert done.returncode == 0, done.stdout + done.stderr
        check_revocation(second, third)
        client = stack.enter_context(closing(Caller(second, "alice")))

        def is_coded(path):
            return client.head(path)["X-CallFS-Backend"] == "erasure"

        # A stream has no size, so a policy codes a new file later. A stream that replaces shards writes shards.
        coded = [f"/coded/{name}" for name in ("streamed", "patched", "edited")]
        for path in coded:
            session.write_file(path, os.urandom(MIB))
        eventually(lambda: all(map(is_coded, coded)), within_seconds=90, what="the policy's shards")
        for directory in ("/coded", "/copies"):
            files |= write_files(session, directory)
        assert set(filter(is_coded, files)) == set(coded)
        for path in ("/coded/streamed", "/copies/streamed"):
            files[path] = resume_elsewhere(cluster.nodes, path)

        first.kill()
        shutil.rmtree(first.root)
        cluster.leader(second, third)
        assert differing(client.sftp, files) == []


@pytest.mark.moto
def test_a_node_without_a_disk(start_daemon):
    server, prefix = shared_server(), f"{os.urandom(8).hex()}/"
    backend = {
        "default_backend": "s3",
        "localfs_root_path": "",
        "s3_bucket_name": server.bucket,
        "s3_key_prefix": prefix,
        "s3_endpoint": server.endpoint,
        "s3_access_key": server.access_key,
        "s3_secret_key": server.secret_key,
    }
    node = start_daemon({"backend": backend, **sftp_settings()})
    with closing(Caller(node, "alice")) as client:
        files = write_files(client.sftp, "")
        files["/streamed"] = resume_elsewhere([node], "/streamed")
        assert differing(client.sftp, files) == []
        assert {client.head(path)["X-CallFS-Backend"] for path in files} == {"s3"}
