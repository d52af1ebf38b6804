"""Starts a configured node, under systemd or in the foreground, and waits until it is a ready voter."""

import math
import os
import shlex
import signal
import subprocess  # nosec B404
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from threading import Event, Thread

import click

from callfs.cli.cluster.data_owner import acting_as_owner, become_owner
from callfs.cli.cluster.enrollment import ROUTES
from callfs.cli.cluster.failure import SetupFailed, reporting
from callfs.cli.cluster.status import NodeView, parse_node_view
from callfs.cli.connect import FAILURE_STATUS, connect
from callfs.cli.running_daemon import running_pid
from callfs.client.daemon import DaemonFailure
from callfs.config.files import HIDDEN_DIRECTORIES, SYSTEM_FILE
from callfs.config.schema import Config
from callfs.encryption.key_file import load_keyring
from callfs.encryption.keys import Keyring
from callfs.errors import KeysUnusable
from callfs.raft.membership import NO_DISK
from callfs.runtime.file_status import exists, is_directory
lazy from callfs.cli.server import run_server

_UNIT_DIRECTORIES = ("/etc/systemd/system", "/lib/systemd/system", "/usr/lib/systemd/system")
_STATE_DIRECTORY = Path("/var/lib/callfs")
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
        self._is_stopped = False
        self.is_service = (
            path == SYSTEM_FILE
            and is_directory(Path("/run/systemd/system"))
            and any(exists(Path(directory, "callfs.service")) for directory in _UNIT_DIRECTORIES)
        )

    def require_access(self, config: Config, previous: Config | None) -> None:
        """
        Check that the service, if there is one, can write to a new data directory.

        :raises SetupFailed: it cannot. The message has the commands that allow it.
        """
        root = config.backend.localfs_root_path
        is_unchanged = previous is not None and previous.backend.localfs_root_path == root
        if not self.is_service or root is None or is_unchanged or root.is_relative_to(_STATE_DIRECTORY):
            return
        user, paths = (_systemctl("show", "--value", f"--property={name}") for name in ("User", "ReadWritePaths"))
        user = user or "root"
        with suppress(FileNotFoundError, KeyError):
            is_listed = any(root.is_relative_to(each.lstrip("-+")) for each in shlex.split(paths))
            if is_listed and root.owner() == user:
                return
        quoted = shlex.quote(str(root))
        raise SetupFailed(
            f"the service cannot write to {root}, so nothing was changed. The directory must be outside /home, "
            f"/root and /tmp. Create it:\n\n    install -d -o {user} -g {user} -m 750 {quoted}\n\n"
            "Add these lines with 'systemctl edit callfs', and run this command again:\n\n"
            f"    [Unit]\n    RequiresMountsFor={quoted}\n    [Service]\n    ReadWritePaths={quoted}"
        )

    def load_keys(self, config: Config) -> Keyring:
        """
        Return the keys in the key file.

        :raises KeysUnusable: the file is damaged, or the daemon could not read it.
        """
        if (path := config.encryption.key_file) is None:
            return Keyring()
        if self.is_service:
            if "CALLFS_ENCRYPTION__KEY_FILE=" in _systemctl("show", "--value", "--property=Environment"):
                return load_keyring(path)  # systemd passes it as a credential
            if any(each.is_relative_to(hidden) for each in (path, path.resolve()) for hidden in HIDDEN_DIRECTORIES):
                raise KeysUnusable(f"the service's sandbox hides {path}; move it to /etc/callfs")
        keys = load_keyring(path)
        try:
            with acting_as_owner(*config.data_paths()):
                load_keyring(path)
        except KeysUnusable:
            raise KeysUnusable(
                f"the owner of the data directory cannot read {path}; give the file that user's group and mode 640"
            ) from None
        return keys

    def stop(self) -> None:
        """Stop the service, if there is one. If the command ends without starting it again, report that."""
        if self.is_service and not self._is_stopped:
            _systemctl("stop")
            self._is_stopped = True
            click.get_current_context().call_on_close(self._report_if_stopped)

    def _report_if_stopped(self) -> None:
        if self._is_stopped:
            click.echo("The service has been stopped. To start it, run 'systemctl start callfs'.", err=True)

    def start(self, command: str, config: Config, join: Callable[[], object] | None, summary: Summary) -> None:
        """
        Start the daemon unless it is running, and print a summary once it is ready.

        Without a service, this process becomes the daemon, and exits when the daemon stops.

        :param command: the command's name, for error messages.
        :param join: asks the cluster to add the node. It is called once the daemon is listening.
        """
        if self.is_service:
            _systemctl("start", "--no-block")
            self._is_stopped = False
        elif running_pid(config) is None:
            sys.exit(self._run_in_foreground(command, config, join, summary))
        click.echo(summary(wait_until_ready(config, join, _READY_TIMEOUT_SECONDS)))

    def _run_in_foreground(
        self, command: str, config: Config, join: Callable[[], object] | None, summary: Summary
    ) -> int:
        failed = Event()

        def finish() -> None:
            try:
                with reporting(command):
                    click.echo(summary(wait_until_ready(config, join, math.inf)), err=True)
            except BaseException:
                failed.set()
                os.kill(os.getpid(), signal.SIGTERM)
                raise

        click.echo(
            f"Running the node in the foreground. To start it later: callfs server -c {self._path}", err=True
        )
        if sys.stdout.isatty():
            os.environ.setdefault("CALLFS_LOG__FORMAT", "console")
        become_owner(config.backend.localfs_root_path)
        status = run_server(self._path, on_start=Thread(target=finish, daemon=True).start)
        return FAILURE_STATUS if failed.is_set() else status


Summary = Callable[[NodeView], str]


def _systemctl(*arguments: str) -> str:
    command = ["systemctl", *arguments, "callfs"]
    stdout = subprocess.PIPE if arguments[0] == "show" else None
    result = subprocess.run(command, check=False, stdout=stdout, text=True)  # nosec B603  # constant arguments
    if result.returncode != 0:
        raise SetupFailed(f"'{' '.join(command)}' failed; fix the cause, and run this command again")
    return (result.stdout or "").strip()


def wait_until_ready(config: Config, join: Callable[[], object] | None, timeout_seconds: float) -> NodeView:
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
            raise SetupFailed(
                f"node {view.node_id} has no cluster metadata; run 'callfs cluster join URL', with --replace if "
                "its disk was lost"
            )
        if view is not None and join is None and _is_disowned(config, view):
            raise SetupFailed(
                f"the cluster rejects node {view.node_id}, because its disk was rolled back to an earlier state. "
                f"Stop it, move {config.raft.data_dir} elsewhere, and run 'callfs cluster join URL --replace'"
            )
        if (waited := time.monotonic() - started) > timeout_seconds:
            raise SetupFailed(
                f"the node is not ready yet: {obstacle}\nCheck its log (journalctl -u callfs), and run this "
                "command again. If its disk was lost, run 'callfs cluster join URL --replace'"
            )
        # The daemon logs every request, and may wait hours for a quorum.
        time.sleep(min(_MIN_POLL_SECONDS + waited / 20, _MAX_POLL_SECONDS))


def _is_disowned(config: Config, view: NodeView) -> bool:
    """Return whether the leader has invalidated this node's disk. The node itself is not told."""
    for member in view.members:
        if member.node_id != view.node_id and member.node_id not in view.unreachable:
            with suppress(DaemonFailure):
                status = connect(config, member.api_endpoint, _PROBE_TIMEOUT_SECONDS).get(f"{ROUTES}/status")
                if status["role"] == "leader":
                    return (view.node_id, NO_DISK) in [
                        (each["node_id"], each["disk_id"]) for each in status["members"]
                    ]
    return False
