"""An intact store behind a denied directory is never taken for a missing or a new one."""

import os
import subprocess
import sys
from contextlib import closing

import pytest

from tests.support.ports import free_port

pytestmark = [pytest.mark.tools, pytest.mark.root]

WITHOUT_PRIVILEGES = ("setpriv", "--bounding-set=-dac_override,-dac_read_search", "--inh-caps=-all")
TWISTD = (os.path.join(os.path.dirname(sys.executable), "twistd"), "--nodaemon", "--pidfile=", "callfs")
CALLFS = (sys.executable, "-m", "callfs")
WRONG_CLAIMS = ("empty", "restore", "not exist", "n't exist", "there is no", "restoring", "Traceback")


def files_below(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


@pytest.mark.parametrize("denied", ["metadata", "metadata/inner", "content"])
@pytest.mark.parametrize("store", ["sqlite", "raft"])
def test_every_command_names_the_cause(start_daemon, tmp_path, store, denied):
    (metadata := tmp_path / "metadata/inner").mkdir(parents=True)
    (tmp_path / "content").mkdir()
    settings = {"backend": {"localfs_root_path": str(tmp_path / "content/root")}}
    if store == "raft":
        settings |= raft_settings(metadata)
    else:
        settings["metadata_store"] = {"sqlite_path": str(metadata / "callfs.sqlite3")}
    node, content = start_daemon(settings), os.urandom(200_000)
    with closing(node.client()) as client:
        client.stored("/file", content)
    assert node.terminate() == 0
    before = files_below(tmp_path / denied)

    (tmp_path / denied).chmod(0)
    commands = ["server", "fsck", f"backup {tmp_path}/backups", f"metadata export {tmp_path}/export", "doctor"]
    wrong = []
    for command in (TWISTD, *((*CALLFS, *each.split()) for each in commands)):
        line = [*WITHOUT_PRIVILEGES, *command, "-c", str(node.config_path)]
        done = subprocess.run(line, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=60)
        output = done.stdout.replace(str(tmp_path), "")
        is_refused = done.returncode == 1 and "Permission denied" in output
        needs_nothing_there = denied == "content" and "export" in command and done.returncode == 0
        if not (is_refused or needs_nothing_there) or any(each in output for each in WRONG_CLAIMS):
            wrong.append(f"{command[3:]}: {done.returncode}: {output}")
    (tmp_path / denied).chmod(0o700)

    assert not wrong, "\n".join(wrong)
    assert files_below(tmp_path / denied) == before
    with closing(node.start().client()) as client:
        assert client.content("/file") == content


def raft_settings(directory):
    address = f"127.0.0.1:{free_port()}"
    raft = {"enabled": True, "bootstrap": True, "data_dir": str(directory), "bind_addr": address}
    return {"metadata_store": {"type": "raft"}, "raft": raft}
