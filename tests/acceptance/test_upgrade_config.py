"""A node starts with the files with which the previous release served, and changes none of them."""

import secrets
from contextlib import closing

from callfs.encryption.key_file import add_key
from tests.support.daemon import Daemon, callfs

KEY = "a-key-from-notepad-0123456789"


def test_the_files_of_the_previous_release(tmp_path, released_code):
    settings = {
        "auth": {"api_key_users": {"dora": {"file": "dora.key"}}},
        "backend": {"localfs_root_path": "~/data"},
        "erasure": {"shard_path": "/unused"},
        "encryption": {"key_file": "keys"},
    }
    released = {"PYTHONPATH": str(released_code)}
    with closing(Daemon(tmp_path, settings, secure=True, fresh=True, environment=released)) as node:
        trust = node.trust()
        node.trust, node.keys["dora"] = lambda: trust, KEY
        (node.folder / "~/data").mkdir(parents=True)
        (node.folder / "dora.key").write_text(f"{KEY}\n")
        add_key(node.folder / "keys", secrets.token_bytes)
        files = [node.config_path, node.cert_path, node.key_path, node.folder / "dora.key", node.folder / "keys"]
        for path in files:
            path.write_text(path.read_text(), "utf-16", newline="\r\n")
        saved, content = [path.read_bytes() for path in files], secrets.token_bytes(200_000)
        with closing(node.start().client("dora")) as dora:
            dora.stored("/f", content)
        assert node.terminate() == 0

        node.environment = {"HOME": str(tmp_path / "elsewhere")}
        with closing(node.start().client("dora")) as dora:
            assert dora.content("/f") == content
        checked = callfs("config", "validate", "-c", str(node.config_path))
        assert checked.returncode == 0
        for text in (node.log_text(), checked.stderr):
            assert [path for path in files if f"{path} is UTF-16" not in text] == []
            assert "backend.localfs_root_path: is a path below" in text
            assert "erasure.shard_path: has no effect, because" in text
        assert [path.read_bytes() for path in files] == saved
