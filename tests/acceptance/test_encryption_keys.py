"""What a node does with a missing or wrong key, and what older versions do with an encrypted store."""

import json
import shutil
import signal
from contextlib import closing

import pytest

from tests.backends.s3.support import new_prefix
from tests.support.daemon import callfs
from tests.support.encryption import enable, encryption, files_with, install_keys, keygen
from tests.support.s3 import shared_server
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow
MARKER = b"a marker that must stay secret " * 1000


@pytest.fixture
def saved(tmp_path):
    return tmp_path / "saved.keys"


@pytest.fixture
def node(start_daemon, saved):
    node = start_daemon({"server": {"workers": 2}})
    enable(saved, node)
    node.client().stored("/file", MARKER)
    return node


def identity(node):
    return json.loads((node.root / "identity.json").read_text())


def findings(node):
    status = json.loads(node.client("carol").request("GET", "/v1/status").body)
    return [each for each in status["findings"] if each["subject_kind"] == "encryption"]


def reload(node, event):
    before = sum(each.get("event") == event for each in node.events())
    node.signal(signal.SIGHUP)
    eventually(lambda: sum(each.get("event") == event for each in node.events()) > before, what=event)


def snapshot(node):
    return {path: path.read_bytes() for path in (node.database, node.root / "identity.json", *node.blobs())}


def test_a_node_refuses_to_start_without_its_key(node, saved, tmp_path):
    assert node.terminate() == 0
    before, other = snapshot(node), keygen(tmp_path / "other.keys")
    for key_file, cause in (("", "no key file is set"), ("/none", "cannot be read"), (other, "a different key 1")):
        node.write_config({"encryption": {"key_file": str(key_file)}})
        status, text = node.refuses_to_start()
        assert (status, cause in text) == (2, True), text
    assert snapshot(node) == before

    # A replaced disk has no fingerprints, so only the store can tell.
    (node.root / "identity.json").write_text(json.dumps(identity(node) | {"version": 1, "fingerprints": {}}))
    status, text = node.refuses_to_start()
    assert (status, "the store needs the encryption key 1" in text, identity(node)["version"]) == (2, True, 1)
    node.write_config({"encryption": {"key_file": str(saved)}})
    assert node.start().client().content("/file") == MARKER
    assert (identity(node)["version"], list(identity(node)["fingerprints"])) == (2, ["1"])


def test_a_running_node_keeps_its_keys_and_reports_their_loss(node, saved, tmp_path):
    assert [(each["severity"], each["code"]) for each in findings(node)] == [("info", "key_file_beside_data")]
    key_file = node.folder / "encryption.keys"
    key_file.chmod(0o644)
    assert "every user may read" in callfs("doctor", "-c", str(node.config_path)).stdout
    shutil.copy(keygen(tmp_path / "other.keys"), key_file)
    assert [(each["severity"], each["alarm"]) for each in findings(node)] == [("critical", "encryption_key")]
    assert "a different key 1" in encryption(node, "enable", "--saved-copy", str(tmp_path / "other.keys"), status=2)
    assert "a different key 1" in encryption(node, "status", status=1)
    assert "a different key 1" in encryption(node, "keygen", str(key_file), status=2)
    key_file.unlink()
    assert "needs the encryption key 1" in encryption(node, "keygen", str(key_file), status=2)
    assert not key_file.exists()

    node.write_config({"encryption": {"key_file": ""}})
    reload(node, "reload_failed")
    node.client().stored("/later", MARKER)
    assert node.client().content("/file") == MARKER
    assert files_with(MARKER[:60], node.root) == []
    assert node.health().status == 200  # the marked directory is still the same one


def test_enable_changes_nothing_without_a_complete_saved_copy(start_daemon, saved, tmp_path):
    node = start_daemon()
    keygen(saved)
    assert "key_file is not set" in encryption(node, "enable", "--saved-copy", str(saved), status=2)
    assert "never been enabled" in encryption(node, "rewrite", status=1)
    node.write_config({"encryption": {"key_file": str(key_file := node.folder / "encryption.keys")}})
    install_keys(saved, node)
    assert "systemctl reload" in encryption(node, "enable", "--saved-copy", str(saved), status=2)
    reload(node, "reloaded")
    (tmp_path / "link").symlink_to(key_file)
    shutil.copy(keygen(key_file), tmp_path / "newer")
    (tmp_path / "backups" / "2026-01-01T000000Z").mkdir(parents=True)
    for copy, cause in (
        (tmp_path / "link", "the key file itself"),
        (tmp_path / "none", "cannot be read"),
        (saved, "lacks key 2"),
        (shutil.copy(key_file, node.root / "copy"), "beside the content"),
        (shutil.copy(key_file, tmp_path / "backups"), "beside the content"),
        (keygen(tmp_path / "other"), "a different key 1"),
        (keygen(tmp_path / "newer"), "newer keys than the nodes"),
    ):
        assert cause in encryption(node, "enable", "--saved-copy", str(copy), status=2)
    assert "Encryption is off" in encryption(node, "status")
    assert identity(node)["version"] == 1


def test_a_key_number_of_the_directory_is_not_reused(start_daemon, saved):
    """The metadata may be older than the directory, and know nothing of its key."""
    node = start_daemon()
    install_keys(keygen(saved), node)
    (node.root / "identity.json").write_text(
        json.dumps(identity(node) | {"version": 2, "fingerprints": {"1": "a"}})
    )
    assert "a different key 1" in encryption(node, "enable", "--saved-copy", str(saved), status=2)
    assert "Encryption is off" in encryption(node, "status")


def test_a_change_of_the_scope_and_an_unused_key_are_reported(node, saved):
    arguments = ("enable", "--saved-copy", str(saved))
    assert "now decrypts the disks" in encryption(node, *arguments, "--except-disks")
    assert "now also encrypts the disks" in encryption(node, *arguments)
    assert "Added key 2" in encryption(node, "keygen", str(node.folder / "encryption.keys"))
    assert "has the newer key 2" in encryption(node, "rewrite")


@pytest.fixture
def bucket():
    s3 = shared_server()
    names = {"bucket_name": s3.bucket, "key_prefix": new_prefix(), "endpoint": s3.endpoint, "addressing": "path"}
    names |= {"access_key": s3.access_key, "secret_key": s3.secret_key}
    return {f"s3_{name}": value for name, value in names.items()}


def objects(bucket):
    s3 = shared_server()
    with closing(s3.client()) as client:
        return {
            key.removeprefix(bucket["s3_key_prefix"]): client.get_object(Bucket=s3.bucket, Key=key)["Body"].read()
            for key in s3.keys(bucket["s3_key_prefix"])
        }


@pytest.mark.moto
def test_the_bucket_is_marked_and_converted(start_daemon, bucket, saved, tmp_path):
    settings = {"backend": bucket | {"default_backend": "s3", "garbage_delay": 0, "inline_max_size": 0}}
    node, content = start_daemon(settings), MARKER * 20
    node.client().stored("/old", content)
    enable(saved, node, options=["--except-disks"])
    marker = json.loads(objects(bucket)["callfs-store"])
    assert (marker["version"], marker["fingerprints"]) == (2, identity(node)["fingerprints"])
    assert node.client().request("COPY", "/dav/old", headers={"Destination": "/dav/copy"}).status == 201
    assert "Not converted in the bucket: 1 replaced" in encryption(node, "rewrite")
    assert sum(MARKER in each for each in objects(bucket).values()) == 1
    assert "Deleted 1 object" in encryption(node, "rewrite", "--keep-old", "0")
    sizes = [len(data) for key, data in objects(bucket).items() if key not in ("callfs-store", "callfs-claim")]
    assert sizes == [len(content) + 56 + 38 * 16] * 2
    assert [node.client().content(path) for path in ("/old", "/copy")] == [content] * 2

    with closing(shared_server().client()) as client:
        changed = json.dumps(marker | {"fingerprints": {"2": "another"}})
        client.put_object(
            Bucket=bucket["s3_bucket_name"], Key=f"{bucket['s3_key_prefix']}callfs-store", Body=changed
        )
    install_keys(keygen(saved), node)
    assert "the bucket has objects under a different key 2" in encryption(
        node, "enable", "--saved-copy", str(saved), status=2
    )
    node.restart()
    assert json.loads(objects(bucket)["callfs-store"])["fingerprints"].keys() == {"1", "2"}
