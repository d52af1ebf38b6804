"""``callfs encryption`` on one node: enabling, rewriting, rotating and disabling while it serves."""

import hashlib
import json
import os

import pytest

from callfs.backends.localfs.labels import read_label
from callfs.encryption.key_file import load_keyring
from tests.support.encryption import enable, encryption, files_with
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow
MARKER = b"a marker that must stay secret"
ERASURE = {"erasure": {"enabled": True, "data_shards": 2, "parity_shards": 1, "chunk_size": "16KiB"}}


def marked(size):
    return (MARKER + os.urandom(70)).ljust(100) * (size // 100) + bytes(size % 100)


def write_files(client, directory):
    files = {
        f"{directory}/secret-name-{size}": marked(size) for size in (0, 100, 16384, 70_000, 262_144, 3_000_001)
    }
    for path, content in files.items():
        client.stored(path, content)
    files[f"{directory}/coded"] = marked(500_000)
    assert client.put(f"{directory}/coded", files[f"{directory}/coded"], "erasure=true").status == 201
    return files


def check(client, files):
    for path, content in files.items():
        assert client.content(path) == content
        if len(content) > 70_000:
            answer = client.request("GET", f"/v1/files{path}", headers={"Range": "bytes=16380-70000"})
            assert answer.body == content[16380:70001]


def key_numbers(node):
    return {blob.name[0] for blob in node.blobs()}


@pytest.mark.parametrize("workers", [1, 2])
@pytest.mark.full_if(workers=1)
@pytest.mark.full_if(small_files="redis")
def test_content_follows_the_key_through_enabling_rotating_and_disabling(
    start_daemon, small_files, tmp_path, workers
):
    node = start_daemon({**small_files, **ERASURE, "server": {"workers": workers}}, start=False)
    node.write_config({"backend": {"garbage_delay": 0}})
    client, saved = node.start().client(), tmp_path / "saved.keys"
    files = write_files(client, "/before")
    assert "Encryption is off" in encryption(node, "status")

    assert "with key 1" in enable(saved, node)
    files |= write_files(client, "/after")
    assert "9 blobs still to rewrite" in encryption(node, "status", status=1)
    check(client, files)
    assert "Rewrote 7 files" in encryption(node, "rewrite")
    check(client, files)
    eventually(lambda: key_numbers(node) == {"1"}, what="the deletion of the plaintext")
    for needle in (MARKER, b"secret-name", *(hashlib.sha256(each).digest() for each in files.values())):
        assert files_with(needle, node.root) == []
    keys = load_keyring(saved)
    keys.confirm(keys.fingerprints)
    assert {read_label(str(blob), keys).path for blob in node.blobs()} == {
        path for path, content in files.items() if len(content) > 1000
    }

    enable(saved, node)
    assert {read_label(str(blob), keys).user for blob in node.blobs()} == {"alice"}
    (orphan := node.root / "blobs" / "00" / ("0" * 26)).parent.mkdir(exist_ok=True)
    orphan.write_bytes(MARKER)
    assert "Rewrote 14 files" in encryption(node, "rewrite", status=1)
    assert "1 unreferenced blob could not be converted" in encryption(node, "status", status=1)
    orphan.unlink()
    usage = json.loads(encryption(node, "status", "--json"))["usage"]
    assert [(each["key"], each["blobs"], each["is_outdated"]) for each in usage] == [(2, 18, False)]
    assert node.fsck("--deep").returncode == 0
    check(node.restart().client(), files)

    encryption(node, "disable")
    assert "Rewrote 14 files" in encryption(node, "rewrite")
    eventually(lambda: key_numbers(node) == {"0"}, what="the deletion of the ciphertext")
    check(node.client(), files)
