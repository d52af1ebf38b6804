"""Alice's computer, on which real programs change a document in a share. The mounts need root privileges."""

import json
import os
import secrets
import shutil
import subprocess
from contextlib import closing, contextmanager, nullcontext, suppress
from pathlib import Path
from tempfile import mkdtemp

from callfs.client import Client
from tests.acceptance.conftest import ROOMY_LIMITS
from tests.programs.catalog import DIRECTORY, DOCUMENT, NEW, OLD
from tests.support.forking import die_with_parent
from tests.support.sftp import openssh_options, sftp_address, sftp_settings
from tests.support.waiting import eventually

_SEARCH_PATH = f"{os.environ['PATH']}:/usr/sbin:/sbin"
_UPLOAD_SECONDS = 40
"""The limit for a mount's delayed uploads. rclone waits for 5 seconds, and davfs2 for 10 to 20."""

SSHFS_OPTIONS = "idmap=user,reconnect,dir_cache=no,attr_timeout=0,entry_timeout=0"
RCLONE_OPTIONS = "--vfs-cache-mode writes --dir-cache-time 1s"


def server_settings():
    """Return the settings of a daemon for workstations."""
    return {"limits": ROOMY_LIMITS, **sftp_settings()}


def require(needs):
    for each in needs.split():
        package, _, program = each.partition(":")
        assert shutil.which(program or package, path=_SEARCH_PATH), (
            f"{package} is missing: apt-get install {package}"
        )


class Workstation:
    """
    A new share of Alice and Bob with a document, and a shell in which Alice has a newer copy of its directory.

    :param is_private: whether the document and its directory are private. The local modes say the opposite.
    :param owner: the user who creates the document.
    :param is_hurried: whether the mounts shorten the delay of their uploads to a second.
    """

    def __init__(self, daemon, is_private, owner="alice", is_hurried=False):
        self.daemon, self._is_hurried = daemon, is_hurried
        self.share = f"/team-{secrets.token_hex(4)}"
        self.directory = f"{self.share}/{DIRECTORY}"
        self.document = f"{self.directory}/{DOCUMENT}"
        self._umask = 0o022 if is_private else 0o077
        self._home = Path(mkdtemp(prefix="callfs-programs-"))
        self._home.chmod(0o711)  # davfs2 drops its privileges before it uses its cache
        self._mount_point = self._home / "mnt"
        self._environment = {
            "PATH": f"{self._home}/bin:{_SEARCH_PATH}",
            "HOME": str(self._home),
            "TMPDIR": f"{self._home}/tmp",
            "HOST": daemon.host,
            "KEY": daemon.keys["alice"],
            "SHARE": self.share,
            "DOC": f"{self._mount_point}/{DIRECTORY}/{DOCUMENT}",
        }
        self._shell(f"mkdir bin mnt tmp {DIRECTORY}; printf '{NEW.decode()}' > {DIRECTORY}/{DOCUMENT}")
        self._shell(f"touch -d '1 minute ago' {DIRECTORY}")  # not the same second as the server's directory
        with Client(daemon.origin, daemon.keys["carol"]) as admin:
            admin.create_share(self.share, {"user:alice": "write", "user:bob": "write"})
            admin.create_key(user="alice", path=self.share, ssh_public_key=self._set_up_ssh())
        with Client(daemon.origin, daemon.keys[owner]) as client:
            client.mkdir(self.directory, private=is_private)
            client.write(self.document, OLD, private=is_private)

    def close(self):
        shutil.rmtree(self._home)

    def run(self, program, transport):
        """Run a program, and wait until the server has all of its changes."""
        require(program.needs)
        if transport == "sftp":
            self._environment["URL"] = "sftp://alice@{}:{}{}".format(*sftp_address(self.daemon), self.share)
        else:
            self._environment["URL"] = "dav://alice@{}:{}/dav{}".format(*self.daemon.address, self.share)
        mount = {"sshfs": self._sshfs, "rclone": self._rclone, "davfs2": self._davfs2}.get(transport, nullcontext)
        with mount(), closing(self.daemon.client("carol")) as admin:
            self._shell(program.script)
            eventually(
                lambda: admin.get(self.document).body == NEW, within_seconds=_UPLOAD_SECONDS, what="the new content"
            )

    def _set_up_ssh(self):
        """Make every program's ``ssh`` use a new key and trust the daemon. Return the public key."""
        require("openssh-client:ssh")
        self._shell("ssh-keygen -q -t ed25519 -N '' -f id")
        options = openssh_options(self.daemon, self._home, self._home / "id")
        (self._home / "ssh_config").write_text(
            "".join(f"{each[2:]}\n" for each in options if each.startswith("-o"))
        )
        wrapper = self._home / "bin/ssh"
        wrapper.write_text(f'#!/bin/sh\nexec {shutil.which("ssh")} -F {self._home}/ssh_config "$@"\n')
        wrapper.chmod(0o700)
        return (self._home / "id.pub").read_text()

    def _start(self, script):
        # The output goes to a file, because a program's background processes would keep a pipe open.
        with (self._home / "output").open("ab") as output:
            return subprocess.Popen(
                ["bash", "-euo", "pipefail", "-c", script],
                cwd=self._home,
                env=self._environment,
                umask=self._umask,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                preexec_fn=die_with_parent,
            )

    def _shell(self, script):
        assert self._start(script).wait() == 0, f"{script}\n{self._output()}"

    def _output(self):
        return (self._home / "output").read_text(errors="replace")

    # The mounts, with the options of the manual

    @contextmanager
    def _fuse(self, command):
        process = self._start(f"exec {command}")
        eventually(lambda: self._mount_point.is_mount() or process.poll() is not None, what="the mount")
        assert process.poll() is None, self._output()
        try:
            yield
        finally:
            self._shell("fusermount3 -uz mnt")
            process.wait(_UPLOAD_SECONDS)

    @contextmanager
    def _sshfs(self):
        require("sshfs")
        with self._fuse(f"sshfs -f -o {SSHFS_OPTIONS} alice@$HOST:$SHARE mnt"):
            yield
            eventually(lambda: not self._has_hidden_files(), what="the removal of the hidden files")
            os.statvfs(self._mount_point)  # its reply follows those of the requests for which sshfs does not wait

    def _has_hidden_files(self):
        with closing(self.daemon.client("carol")) as admin:
            return b".fuse_hidden" in admin.request("GET", f"/v1/directories{self.directory}").body

    @contextmanager
    def _rclone(self):
        require("rclone")
        url = f"{self.daemon.origin}/dav/"
        self._shell(f"rclone config create files webdav url={url} vendor=owncloud user=alice pass=$KEY --obscure")
        delay = "--vfs-write-back 1s" if self._is_hurried else ""
        with self._fuse(f"rclone mount files:$SHARE mnt {RCLONE_OPTIONS} {delay}"):
            yield
            eventually(self._is_rclone_idle, within_seconds=_UPLOAD_SECONDS, what="the end of rclone's uploads")

    def _is_rclone_idle(self):
        records = (self._home / ".cache/rclone/vfsMeta").rglob("*")
        with suppress(FileNotFoundError, json.JSONDecodeError):  # rclone is changing a record
            return not any(json.loads(each.read_text())["Dirty"] for each in records if each.is_file())
        return False

    @contextmanager
    def _davfs2(self):
        require("davfs2:mount.davfs")
        delay = "delay_upload 1\n" if self._is_hurried else ""
        (self._home / "davfs2.conf").write_text(f"cache_dir {self._home}/cache\n{delay}")
        self._shell(f"""
            umask 022
            install -d -g davfs2 -m 775 cache
            echo $KEY | mount -t davfs -o conf=$HOME/davfs2.conf,username=alice {self.daemon.origin}/dav$SHARE/ mnt
        """)
        pid_file = Path("/var/run/mount.davfs", "-".join(self._mount_point.parts[1:]) + ".pid")
        try:
            eventually(pid_file.exists, what="the start of davfs2")
            yield
        finally:
            self._shell("umount --internal-only --lazy mnt")  # the helper would poll only every three seconds
            eventually(lambda: not pid_file.exists(), within_seconds=_UPLOAD_SECONDS, what="the end of davfs2")
