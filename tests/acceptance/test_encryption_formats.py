"""The reference describes encrypted content well enough to read it without CallFS."""

import hashlib
import hmac
import json
import os
import subprocess
import sys

import msgspec
import pytest
from cryptography.cobblestone import Cobblestone256Decryptor

from tests.support.encryption import enable
from tests.support.manual import block

pytestmark = pytest.mark.slow

WITHOUT_CALLFS = "import sys; sys.modules['callfs'] = None\n"


def derived(secret, info):
    """Return the first block of HKDF-Expand with SHA-256."""
    return hmac.digest(secret, info + b"\x01", "sha256")


def test_the_script_decrypts_the_blobs_of_a_node(start_daemon, tmp_path):
    node, key_file, script = start_daemon(), tmp_path / "saved.keys", tmp_path / "decrypt.py"
    script.write_text(WITHOUT_CALLFS + block("formats", section="Encrypted content"))
    files = {}
    for number, size in ((1, 3_000_001), (2, 4 * 16384)):
        enable(key_file, node)
        files[number] = os.urandom(size)
        node.client().stored(f"/file-{number}", files[number])

    secrets = {}
    for number, secret, checksum in map(str.split, key_file.read_text().splitlines()[1:]):
        secrets[int(number)] = bytes.fromhex(secret)
        assert hashlib.sha256(bytes([int(number)]) + bytes.fromhex(secret)).hexdigest()[:8] == checksum
    blobs = {int(blob.name[0]): blob for blob in node.blobs()}
    identity = json.loads((blobs[1].parents[2] / "identity.json").read_text())
    fingerprints = {
        str(number): derived(each, b"callfs fingerprint")[:16].hex() for number, each in secrets.items()
    }
    assert (identity["version"], identity["fingerprints"]) == (2, fingerprints)

    def decrypt(blob):
        return subprocess.run([sys.executable, "-I", script, key_file, blob], capture_output=True, check=False)

    for number, content in files.items():
        blob, size = blobs[number], len(content)
        assert blob.stat().st_size == 56 + size + 16 * (size // 16384 + 1)
        done = decrypt(blob)
        assert (done.returncode, done.stderr, done.stdout == content) == (0, b"", True)
        key = derived(secrets[number], b"callfs message key")
        decryptor = Cobblestone256Decryptor(key, f"callfs label {blob.name}".encode())
        label = decryptor.update(os.getxattr(blob, "user.callfs.encrypted")) + decryptor.finalize()
        assert msgspec.msgpack.decode(label)[:3] == [f"/file-{number}", "alice", b""]

    (truncated := tmp_path / blobs[2].name).write_bytes(blobs[2].read_bytes()[:-16])
    assert b"InvalidTag" in decrypt(truncated).stderr
