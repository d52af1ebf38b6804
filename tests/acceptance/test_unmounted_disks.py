"""No command takes a bare mount point for its disk."""

import re
import sys
from contextlib import closing

import pytest

from tests.support.daemon import Daemon
from tests.support.forking import child_environment, run
from tests.support.loop_disks import loop_disks

pytestmark = pytest.mark.root


@pytest.fixture
def disks(tmp_path):
    with loop_disks(tmp_path) as disks:
        yield disks


@pytest.fixture
def callfs(tmp_path, disks):
    def command(line):
        login = {"CALLFS_CLIENT_URL": node.origin, "CALLFS_CLIENT_KEY": node.keys["alice"]}
        environment = child_environment(login | {"XDG_STATE_HOME": str(tmp_path / "state")})
        arguments = [*disks.forking_wrapper, sys.executable, "-m", "callfs", *line.split()]
        return run(arguments, folder=tmp_path, environment=environment)

    with closing(Daemon(tmp_path).start()) as node, closing(node.client()) as client:
        assert client.request("PUT", "/v1/files/docs/a", b"text").status == 201
        yield command


def test_a_disk_in_fstab(tmp_path, disks, callfs):
    assert callfs("backup backups").returncode == 0
    config = (tmp_path / "config.yaml").read_text()
    (tmp_path / "new.yaml").write_text(config.replace(str(tmp_path), str(disks.point)))
    (tmp_path / "fstab").write_text(f"/dev/absent {disks.point} ext4 nofail\n")
    disks.run(f"touch -a /etc/fstab; mount --bind {tmp_path}/fstab /etc/fstab")
    for line in (
        "backup disk/x",
        "restore -c new.yaml backups",
        "restore backups --to disk/x",
        "export disk/x",
        "metadata export disk/x",
        "import disk /x",
        "sync :/docs disk/x",
        "sync --watch :/docs disk",
        "sync --delete --allow-empty disk :/docs",
        "get /docs/a disk/",
        "put disk /x",
        "serve disk/x",
        "config init --directory disk/x",
        "tls self-signed --directory disk/x",
        "encryption keygen disk/x",
    ):
        done = callfs(line)
        assert (done.returncode > 0, "is not mounted" in done.stderr) == (True, True), (line, done.stderr)
        assert not list(disks.point.iterdir()), line


@pytest.mark.parametrize("mkfs", ["mkfs.ext4", pytest.param("mkfs.xfs", marks=pytest.mark.full)])
def test_a_disk_that_was_there_before(disks, callfs, mkfs):
    lines = ("sync :/docs disk/copy", "export disk/export", "backup disk/backups")
    disks.create(mkfs, "a")
    assert [callfs(line).returncode for line in lines] == [0, 0, 0]
    disks.release()
    for line in ("sync --watch :/docs disk/copy", "get /docs/a disk/copy/", *lines):
        done = callfs(line)
        assert (done.returncode > 0, "mount its disk" in done.stderr) == (True, True), (line, done.stderr)
        assert not list(disks.point.iterdir()), line

    disks.mount("a")
    disks.run(f"rm -r {disks.point}/copy")
    assert callfs(lines[0]).returncode == 0
    disks.release()
    disks.run(re.search(r"'(rm .*)'", done.stderr)[1])
    assert callfs(lines[-1]).returncode == 0
