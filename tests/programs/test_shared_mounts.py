"""Two members work in one share with real programs, each through their own mount and their own node or worker."""

import os
import secrets
import subprocess
import sys
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

import paramiko
import pytest

from callfs.client import Client
from tests.programs.workstation import RCLONE_OPTIONS, SSHFS_OPTIONS, require
from tests.support.caller import Caller
from tests.support.cluster import WITH_SFTP, at_once
from tests.support.daemon import Daemon, callfs
from tests.support.forking import die_with_parent
from tests.support.raftcluster import running_raft_cluster
from tests.support.sftp import connect, openssh_options, sftp_address, sftp_settings
from tests.support.sshd import new_key, public_key
from tests.support.waiting import eventually

pytestmark = [pytest.mark.tools, pytest.mark.root]

REPOSITORY = Path(__file__).parents[2]


class Computer:
    """The computer of a new restricted user. Its rclone has the remotes ``webdav`` and ``sftp``."""

    def __init__(self, node, admin, home, share, stack):
        self.node, self.home, self.share, self._stack = node, home, share, stack
        self.user = f"user-{secrets.token_hex(4)}"
        self.mount = home / "mnt"
        self.mount.mkdir(parents=True)
        admin.add_user(self.user, restricted=True)
        self.key = admin.create_key(user=self.user).key
        admin.create_key(user=self.user, ssh_public_key=public_key(new_key(home / "id")))
        self._environment = {"PATH": os.environ["PATH"], "HOME": str(home)}

    def run(self, *command, check=True):
        done = subprocess.run(
            command, cwd=self.home, env=self._environment, capture_output=True, text=True, check=False, timeout=60
        )
        assert not (check and done.returncode), done.stderr
        return done

    def start(self, *command, **options):
        process = subprocess.Popen(
            command, cwd=self.home, env=self._environment, preexec_fn=die_with_parent, **options
        )
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return process

    def _mount(self, *command):
        process = self.start(*command, self.mount)
        eventually(lambda: self.mount.is_mount() or process.poll() is not None, what="the mount")
        assert process.poll() is None
        self._stack.callback(self.run, "fusermount3", "-uz", self.mount)

    def mount_sshfs(self):
        options = openssh_options(self.node, self.home, self.home / "id")
        self._mount("sshfs", "-f", "-o", SSHFS_OPTIONS, *options, f"{self.user}@{self.node.host}:{self.share}")

    def configure_rclone(self):
        host, port = sftp_address(self.node)
        create, login = ("rclone", "config", "create", "--obscure"), (f"user={self.user}", f"pass={self.key}")
        self.run(*create, "webdav", "webdav", f"url={self.node.origin}/dav/", "vendor=owncloud", *login)
        self.run(*create, "sftp", "sftp", f"host={host}", f"port={port}", *login)

    def mount_rclone(self):
        self.configure_rclone()
        self._mount("rclone", "mount", *RCLONE_OPTIONS.split(), f"webdav:{self.share}")


@pytest.fixture(scope="module", params=["nodes", pytest.param("workers", marks=pytest.mark.full)])
def nodes(request, tmp_path_factory):
    require("sshfs rclone git sqlite3")
    folder = tmp_path_factory.mktemp("mounts")
    if request.param == "nodes":
        with running_raft_cluster(folder, settings=WITH_SFTP) as cluster:
            yield cluster.nodes[:2]
    else:
        with closing(Daemon(folder, {"server": {"workers": 2}, **sftp_settings()})) as daemon:
            yield [daemon.start()] * 2


@pytest.fixture
def admin(nodes):
    with Client(nodes[0].origin, nodes[0].keys["carol"]) as client:
        yield client


@pytest.fixture
def share():
    return f"/team-{secrets.token_hex(4)}"


@pytest.fixture
def computers(nodes, admin, share, tmp_path):
    with ExitStack() as stack:
        both = [Computer(node, admin, tmp_path / str(number), share, stack) for number, node in enumerate(nodes)]
        admin.create_share(share, {f"user:{each.user}": "write" for each in both})
        yield both


@pytest.fixture
def on_sshfs(computers):
    for each in computers:
        each.mount_sshfs()
    return computers


def test_the_manual_and_the_web_ui_print_the_tested_options():
    manual = (REPOSITORY / "docs/use/clients.rst").read_text()
    assert f"-o {SSHFS_OPTIONS} " in manual
    assert f"/mnt/files {RCLONE_OPTIONS}\n" in manual
    assert f'/mnt/files {RCLONE_OPTIONS}"' in (REPOSITORY / "callfs/web/ui/static/account/devices.js").read_text()


def test_only_one_mount_holds_a_lock_file(on_sshfs):
    first, second = on_sshfs
    with (first.mount / "config.lock").open("x"):
        refused = second.run("git", "config", "-f", "mnt/config", "a.b", "c", check=False)
        assert "could not lock" in refused.stderr
        assert not list(second.mount.iterdir())


def test_racing_git_loses_no_update(on_sshfs, admin, share):
    admin.write(f"{share}/config", b"")

    def set_options(computer):
        names = [f"{computer.user}.option{number}" for number in range(25)]
        command = ("git", "config", "-f", "mnt/config")
        return [name for name in names if not computer.run(*command, name, "1", check=False).returncode]

    succeeded = [name for names in at_once([partial(set_options, each) for each in on_sshfs]) for name in names]
    stored = on_sshfs[0].run("git", "config", "-f", "mnt/config", "--list", "--name-only").stdout.split()
    assert sorted(stored) == sorted(succeeded) != []


def test_sshfs_sees_each_update_at_once(on_sshfs, admin, share):
    admin.write(f"{share}/list", expected := b"start\n")
    for computer in on_sshfs * 2:
        path = computer.mount / "list"
        assert path.read_bytes() == expected
        path.write_bytes(expected := expected + b"more\n")
        eventually(lambda: admin.read(f"{share}/list") == expected)
        assert path.stat().st_size == len(expected)


def test_rclone_sees_an_update_soon(computers, admin, share):
    admin.write(f"{share}/list", b"start\n")
    for each in computers:
        each.mount_rclone()
        assert (each.mount / "list").read_bytes() == b"start\n"
    first, second = computers
    (first.mount / "list").write_bytes(b"start\nmore\n")
    # Without the manual's options, this takes five minutes.
    eventually(lambda: (second.mount / "list").stat().st_size == 11, within_seconds=40)
    assert (second.mount / "list").read_bytes() == b"start\nmore\n"


def test_sqlite_loses_no_committed_row(on_sshfs):
    first, second = on_sshfs
    shell = first.start("sqlite3", "mnt/db", stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    print("create table t(x); insert into t values (1); select 'done';", file=shell.stdin, flush=True)
    assert shell.stdout.readline() == "done\n"
    second.run("sqlite3", "mnt/db", "insert into t values (2)")
    shell.communicate("insert into t values (3);\n")
    assert second.run("sqlite3", "mnt/db", "select * from t").stdout.split() == ["1", "2"]
    assert shell.returncode
    assert first.run("sqlite3", "mnt/db", "insert into t values (3); select sum(x) from t").stdout == "6\n"
    # FUSE releases files in the background, and hides a deleted journal under another name until then.
    eventually(lambda: [each.name for each in first.mount.iterdir()] == ["db"], what="the removal of the journal")


def test_a_cut_overwrite_ends_with_its_trash_item(tmp_path):
    daemon = Daemon(tmp_path, sftp_settings())
    with closing(daemon.start()), Client(daemon.origin, daemon.keys["carol"]) as admin, ExitStack() as stack:
        computer = Computer(daemon, admin, tmp_path / "computer", "/team", stack)
        admin.create_share("/team", {f"user:{computer.user}": "write"})
        admin.write("/team/file", b"intact")
        key = paramiko.Ed25519Key.from_private_key_file(computer.home / "id")
        with closing(connect(daemon, computer.user, key)) as session:
            opened = session.open("/team/file", "wb", bufsize=0)
            opened.write(b"cut")
        eventually(lambda: any("kept_as" in each for each in daemon.events()))
        daemon.restart(launcher=(sys.executable, "-m", "tests.support.later_daemon", "33"))
        computer.mount_sshfs()
        assert (computer.mount / "file").read_bytes() == b"intact"


@pytest.mark.parametrize("remote", ["webdav", "sftp"])
def test_rclone_keeps_a_file_that_it_fails_to_replace(computers, admin, share, remote):
    computer, path = computers[1], f"{share}/file"
    admin.write(path, b"intact")
    token = admin.share(path, max_uses=0).token
    assert not callfs("policy", "set", share, "--quota", "100KiB", "-c", str(computer.node.config_path)).returncode
    (computer.home / "file").write_bytes(bytes(3_000_000))
    computer.configure_rclone()
    once = ("--retries=1", "--low-level-retries=1")
    assert computer.run("rclone", "copyto", *once, "file", f"{remote}:{path}", check=False).returncode
    with closing(computer.node.client(None)) as guest:
        assert guest.request("GET", f"/download/{token}").body == b"intact"
    assert computer.run("rclone", "cat", f"{remote}:{path}").stdout == "intact"


def test_a_cut_upload_guards_the_file_on_the_other_node(computers, admin, share):
    admin.write(f"{share}/file", b"intact")
    target, agent = f"/dav{share}/file", {"User-Agent": "rclone/v1.60.1"}
    near, far = (Caller(each.node, computers[0].user, computers[0].key) for each in computers)
    with near.connect() as wire:
        headers = {"Content-Length": "1000000", "Expect": "100-continue"}
        wire.send_request("PUT", target, near.authorization() | agent | headers)
        assert wire.read_head().status == 100
        wire.reset()
    with closing(far):  # the condition keeps an early attempt from deleting the file
        eventually(lambda: far.request("DELETE", target, None, agent | {"If-Match": '"other"'}).status == 409)


def test_a_decomposed_name_returns_as_it_was_sent(computers):
    first, second = computers
    name = "Cafe\u0301/menu\u0308"
    (first.home / "files" / name).parent.mkdir(parents=True)
    (first.home / "files" / name).write_text("menu")
    first.configure_rclone()
    first.run("rclone", "sync", "files", f"webdav:{first.share}")
    second.mount_sshfs()
    assert (second.mount / name).read_text() == "menu"
    assert first.run("rclone", "lsf", "-R", "--files-only", f"webdav:{first.share}").stdout == f"{name}\n"


def test_rsync_repeats_closed_modes_but_chmod_fails(computers, admin, share):
    first, second = computers
    admin.write(f"{share}/existing/plain", b"")
    script = "umask 077; mkdir -p src/d; echo 1 > src/d/f; echo 2 > src/g; chmod 640 src/g; chmod 750 src/d"
    first.run("sh", "-ec", f"{script}; touch -d yesterday src")
    for each in computers:  # the second mount is a session that has written nothing
        each.mount_sshfs()
        each.run("rsync", "-a", f"{first.home}/src/", "mnt/existing/")
    assert second.run("chmod", "600", "mnt/existing/plain", check=False).returncode
    assert not any(each.is_private for each in admin.list(share, recursive=True))


def test_rsync_passes_over_unchanged_files_that_it_has_not_uploaded(on_sshfs, admin, share):
    first, second = on_sshfs
    first.run("sh", "-ec", "umask 077; mkdir src; echo 1 > src/closed; touch -d yesterday src src/closed")
    with Client(first.node.origin, first.key) as client:
        client.upload(first.home / "src/closed", f"{share}/d/closed", readers="local")
        client.write(f"{share}/d/plain", b"")
    first.run("rsync", "-a", "src/", "mnt/d/")
    assert first.run("chmod", "600", "mnt/d/plain", check=False).returncode
    second.run("sh", "-ec", "umask 077; rsync -rt mnt/d/ copy/; touch -d '1 hour ago' copy")
    for _ in range(2):
        second.run("rsync", "-a", "copy/", "mnt/d/")
    assert not any(each.is_private for each in admin.list(share, recursive=True))


def test_the_limits_that_the_sharing_guide_states(on_sshfs, admin, share):
    first, second = on_sshfs
    with Client(first.node.origin, first.key) as client:
        client.write(f"{share}/photo", b"unedited")
        client.mkdir(f"{share}/old")
        client.mkdir(f"{share}/old/private", private=True)
    token = admin.share(f"{share}/photo", max_uses=0).token
    first.run("sh", "-ec", "cd mnt; echo edited > photo_tmp; mv photo photo_original; mv photo_tmp photo")
    with closing(first.node.client(None)) as guest:
        assert guest.request("GET", f"/download/{token}").body == b"unedited"
    admin.move(f"{share}/old", f"{share}/new")
    (first.mount / "old/private/secret").mkdir(parents=True)
    assert (second.mount / "old/private/secret").is_dir()
