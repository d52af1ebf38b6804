"""Starts a configured node, under systemd or in the foreground, and waits until it is a ready voter."""

from __future__ import annotations

import math
import os
import pwd
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from threading import Event, Thread

import click

from callfs.cli.cluster.enrollment import ROUTES
from callfs.cli.cluster.failure import SetupFailed, reporting
from callfs.cli.cluster.status import NodeView, parse_node_view
from callfs.cli.connect import FAILURE_STATUS, connect
from callfs.cli.running_daemon import running_pid
from callfs.client.daemon import DaemonFailure
from callfs.config.files import SYSTEM_FILE
from callfs.config.schema import Config

_UNIT_DIRECTORIES = ("/etc/systemd/system", "/lib/systemd/system", "/usr/lib/systemd/system")
_READY_TIMEOUT_SECONDS = 120.0
_PROBE_TIMEOUT_SECONDS = 5.0
_MIN_POLL_SECONDS, _MAX_POLL_SECONDS = 0.1, 5.0


class Daemon:
    """
    The daemon of a configuration file.

    :ivar is_service: whether systemd runs it.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self.is_service = (
            path == SYSTEM_FILE
            and Path("/run/systemd/system").is_dir()
            and any(Path(directory, "callfs.service").exists() for directory in _UNIT_DIRECTORIES)
        )

    def stop(self) -> None:
        """Stop the service, if there is one."""
        if self.is_service:
            _systemctl("stop")

    def start(self, command: str, config: Config, join: Callable[[], object] | None, summary: Summary) -> None:
        """
        Start the daemon unless it is running, and print a summary once it is ready.

        Without a service, this process becomes the daemon, and exits when the daemon stops.

        :param command: the command's name, for error messages.
        :param join: asks the cluster to add the node. It is called once the daemon is listening.
        """
        if self.is_service:
            _systemctl("start", "--no-block")
        elif running_pid(config) is None:
            sys.exit(self._run_in_foreground(command, config, join, summary))
        click.echo(summary(_wait_until_ready(config, join, _READY_TIMEOUT_SECONDS)))

    def _run_in_foreground(
        self, command: str, config: Config, join: Callable[[], object] | None, summary: Summary
    ) -> int:
        from callfs.cli.server import run_server

        failed = Event()

        def finish() -> None:
            try:
                with reporting(command):
                    click.echo(summary(_wait_until_ready(config, join, math.inf)), err=True)
            except BaseException:
                failed.set()
                os.kill(os.getpid(), signal.SIGTERM)
                raise

        click.echo(
            f"Running the node in the foreground. To start it later: callfs server -c {self._path}", err=True
        )
        if sys.stdout.isatty():
            os.environ.setdefault("CALLFS_LOG__FORMAT", "console")
        _become_owner(config.backend.localfs_root_path)
        status = run_server(self._path, on_start=Thread(target=finish, daemon=True).start)
        return FAILURE_STATUS if failed.is_set() else status


Summary = Callable[[NodeView], str]


def _systemctl(*arguments: str) -> None:
    command = ["systemctl", *arguments, "callfs"]
    if subprocess.run(command, check=False).returncode != 0:
        raise SetupFailed(f"'{' '.join(command)}' failed; fix the cause, and run this command again")


def _become_owner(directory: Path | None) -> None:
    """If running as root, switch to the user who owns the data directory."""
    if os.geteuid() != 0 or directory is None or not directory.exists() or (owner := directory.stat()).st_uid == 0:
        return
    groups = [owner.st_gid]
    with suppress(KeyError):
        user = pwd.getpwuid(owner.st_uid)
        groups = os.getgrouplist(user.pw_name, user.pw_gid)
    os.chdir(directory)
    os.setgroups(groups)
    os.setgid(owner.st_gid)
    os.setuid(owner.st_uid)


def _wait_until_ready(config: Config, join: Callable[[], object] | None, timeout_seconds: float) -> NodeView:
    """Join the cluster if necessary, and return the node's view once it is a voter and serves requests."""
    client = connect(config, timeout_seconds=_PROBE_TIMEOUT_SECONDS)
    started, has_asked = time.monotonic(), False
    while True:
        view, obstacle = None, "it is still catching up with the cluster"
        try:
            view = parse_node_view(client.get(f"{ROUTES}/status"))
            if any(each.voter for each in view.members if each.node_id == view.node_id):
                client.get("/health/ready")
                return view
        except DaemonFailure as failure:
            obstacle = str(failure)
        if view is not None and view.removed:
            raise SetupFailed(
                f"node {view.node_id} was removed from its cluster. To add it again, stop it, move "
                f"{config.raft.data_dir} elsewhere, and run 'callfs cluster join URL'"
            )
        if view is not None and join is not None and not has_asked:
            join()
            has_asked = True
        if view is not None and join is None and not view.cluster_id:
            raise SetupFailed(f"node {view.node_id} has no cluster metadata; run 'callfs cluster join URL'")
        if (waited := time.monotonic() - started) > timeout_seconds:
            raise SetupFailed(
                f"the node is not ready yet: {obstacle}\nCheck its log (journalctl -u callfs), and run this "
                "command again"
            )
        # The daemon logs every request, and may wait hours for a quorum.
        time.sleep(min(_MIN_POLL_SECONDS + waited / 20, _MAX_POLL_SECONDS))
