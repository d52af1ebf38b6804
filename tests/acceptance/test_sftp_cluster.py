"""SFTP where the content and the accounts are not on the node that a client is connected to."""

import os
import shutil
from contextlib import ExitStack, closing
from functools import partial

import pytest

from tests.acceptance.conftest import shown_on_failure
from tests.support.caller import Caller, register_ssh_key
from tests.support.cluster import WITH_SFTP, at_once
from tests.support.daemon import callfs
from tests.support.raftcluster import running_raft_cluster
from tests.support.s3 import shared_server
from tests.support.sftp import connect, sftp_address, sftp_settings, start_transport
from tests.support.waiting import eventually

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
    with closing(Caller(start_daemon({"backend": backend, **sftp_settings()}), "alice")) as client:
        files = write_files(client.sftp, "")
        assert differing(client.sftp, files) == []
        assert {client.head(path)["X-CallFS-Backend"] for path in files} == {"s3"}
