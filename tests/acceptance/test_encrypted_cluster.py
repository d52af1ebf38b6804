"""Encryption on a cluster of real nodes."""

import os
from contextlib import closing

import pytest

from tests.acceptance.conftest import shown_on_failure
from tests.support.cluster import running_cluster
from tests.support.daemon import callfs
from tests.support.damage import flip
from tests.support.encryption import enable, encryption, files_with, install_keys, keygen
from tests.support.raftcluster import RaftCluster
from tests.support.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.timeout(140)]
MARKER = b"a marker that must stay secret"
SETTINGS = {
    "erasure": {"enabled": True, "data_shards": 2, "parity_shards": 1},
    "backend": {"inline_max_size": "4KiB", "garbage_delay": 0},
}


def write_files(node, directory):
    files = {f"{directory}/{size}": MARKER + os.urandom(size) for size in (100, 20_000, 2_000_000, 3_000_000)}
    for path, content in files.items():
        assert node.client().put(path, content, "erasure=true" * (len(content) > 3_000_000)).status == 201
    return files


def check(nodes, files):
    for node in nodes:
        assert {path: node.client().content(path) for path in files} == files


def test_a_raft_cluster_is_encrypted(tmp_path, request):
    with closing(RaftCluster(tmp_path, SETTINGS)) as cluster:
        first, second, third = nodes = cluster.nodes
        for node in nodes:
            shown_on_failure(request, node)
        install_keys(saved := keygen(tmp_path / "saved.keys"), *nodes)
        cluster.start()
        files = write_files(first, "/before")

        def try_enable(status):
            return encryption(first, "enable", "--saved-copy", str(saved), status=status)

        assert third.terminate() == 0
        assert "node node-3: cannot reach the daemon" in try_enable(1)
        install_keys(keygen(tmp_path / "other.keys"), third)
        third.start()
        eventually(
            lambda: (
                callfs("encryption", "enable", "--saved-copy", str(saved), "-c", str(first.config_path)).returncode
                == 2
            ),
            what="the return of the node",
        )
        assert "all nodes need the same key file" in try_enable(2)
        assert not any(b'"version": 2' in (node.root / "identity.json").read_bytes() for node in nodes)
        install_keys(saved, third)
        try_enable(0)

        files |= write_files(second, "/after")
        assert "Rewrote 4 files" in encryption(third, "rewrite")
        check(nodes, files)
        eventually(
            lambda: not files_with(MARKER, *(node.root for node in nodes)), what="the deletion of the plaintext"
        )
        third.kill()
        assert "node node-3 could not be checked" in encryption(first, "status", status=1)
        check([first, second], files)
        check([third.start()], files)


@pytest.mark.postgres
def test_damage_on_a_peer_is_told_from_an_outage(tmp_path, request):
    with running_cluster(tmp_path, "postgres", settings=SETTINGS) as cluster:
        for node in cluster.nodes:
            shown_on_failure(request, node)
        enable(tmp_path / "saved.keys", *cluster.nodes)
        holder, *others = cluster.nodes
        files = write_files(holder, "/files")
        damaged = holder.blobs()
        for blob in damaged:
            flip(blob, blob.stat().st_size // 2)
        check(others, files)
        check([holder], files)
        assert callfs("redundancy", "scrub", "-c", str(holder.config_path)).returncode == 0
        eventually(lambda: not any(blob.exists() for blob in damaged), within_seconds=60, what="the repair")
        check(cluster.nodes, files)
        assert not [each for node in others for each in node.events() if each.get("event") == "peer_failed"]
