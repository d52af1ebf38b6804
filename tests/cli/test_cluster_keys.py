"""A node joins an encrypted cluster only with its keys."""

import os
import shutil
from contextlib import contextmanager, suppress

import pytest

from callfs.cli.connect import connect
from callfs.client.daemon import DaemonFailure
from tests.cli.test_cluster_setup import Node, callfs, files_in
from tests.support.encryption import keygen
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def member(tmp_path_factory):
    """The only node of a cluster that has enabled two keys. ``old.keys`` has only the first."""
    directory = tmp_path_factory.mktemp("cluster")
    node, keys = Node(directory / "first"), keygen(directory / "own.keys")
    node.old_keys, node.keys = shutil.copy(keys, directory / "old.keys"), directory / "saved.keys"
    variables = {"CALLFS_ENCRYPTION__KEY_FILE": str(keys), "CALLFS_SERVER__WORKERS": "2"}
    with node.running("cluster", "init", *node.options, "--node-id", "first", **variables):
        for number in (1, 2):
            shutil.copy(keys if number == 1 else keygen(keys), node.keys)
            result = callfs("encryption", "enable", "-c", node.file, "--saved-copy", node.keys, env=variables)
            assert result.exit_code == 0, result.output
        yield node


def members(node):
    return [each["node_id"] for each in connect(node.config).get("/v1/internal/raft/status")["members"]]


@contextmanager
def waiting_to_join(node, **variables):
    def responds():
        with suppress(DaemonFailure):
            return members(node) == []

    with node.running("server", "-c", node.file, until='"event":"listening"', **variables):
        eventually(responds, what="the node's Raft status")
        yield


def test_init_warns_that_a_key_file_alone_encrypts_nothing(member):
    assert "stores plaintext until you run callfs encryption enable" in member.log.read_text()


def test_a_missing_or_wrong_key_changes_nothing(member, tmp_path):
    node, token, other = Node(tmp_path / "node"), member.token(), keygen(tmp_path / "other.keys")
    for options, message in (
        ((), "name it with --key-file"),
        (("--key-file", tmp_path / "missing"), "cannot be read"),
        (("--key-file", other), "has a different key 1"),
        (("--key-file", member.old_keys), "needs the encryption key 2"),
    ):
        result = node.configure(member.url, token, *options)
        assert (result.exit_code, message in result.stderr, node.directory.exists()) == (2, True, False)

    key_file = shutil.copy(member.keys, tmp_path / "node.keys")
    assert node.configure(member.url, token, "--key-file", os.path.relpath(key_file)).exit_code == 0
    assert node.config.encryption.key_file.samefile(key_file)
    secret = key_file.read_text().split()[-2].encode()
    assert not [path for path, content in files_in(node.directory).items() if secret in content]

    shutil.copy(member.old_keys, key_file)  # as if the key had been rotated after the node was configured
    before = files_in(node.directory)
    for options in ((), ("--replace",)):
        result = callfs("cluster", "join", member.url, *node.options, *options)
        assert (result.exit_code, "needs the encryption key 2" in result.stderr) == (2, True)
    assert (files_in(node.directory), members(member)) == (before, ["first"])


def test_a_running_node_must_have_loaded_the_keys(member, tmp_path):
    node, key_file = Node(tmp_path / "node"), shutil.copy(member.keys, tmp_path / "node.keys")
    assert node.configure(member.url, member.token(), "--node-id", "second", "--key-file", key_file).exit_code == 0
    join = ("cluster", "join", "-c", node.file, "--leader", member.url)
    body = {"node_id": "second", "raft_addr": node.config.raft_advertise_addr}

    with waiting_to_join(node, CALLFS_ENCRYPTION__KEY_FILE=str(member.old_keys)):
        result = callfs(*join)
        assert (result.exit_code, "has not loaded the cluster's encryption key 2" in result.stderr) == (2, True)
        with pytest.raises(DaemonFailure, match="the cluster is encrypted"):
            connect(member.config).post("/v1/internal/raft/join", body)
        result = callfs(*join, "--node-id", "third", "--api-endpoint", member.url)
        assert (result.exit_code, "a different node, first," in result.stderr) == (1, True)
    assert members(member) == ["first"]

    with waiting_to_join(node):
        assert callfs(*join).exit_code == 0
        eventually(lambda: '"event":"ready"' in node.log.read_text(), within_seconds=60)
        result = node.configure(member.url, member.token(), "--key-file", member.keys)
        assert (result.exit_code, "to change a member's key file" in result.stderr) == (1, True)
        assert callfs("cluster", "remove", "-c", member.file, "second").exit_code == 0
