"""Runs ``callfs sync --two-way``."""

from __future__ import annotations

import os
import re
import shlex
import socket
import time
from dataclasses import dataclass
from functools import partial

from callfs.cli.files.excludes import Excludes
from callfs.cli.files.failures import Failures, UsageFailure
from callfs.cli.files.home_hint import suggest_home_if_denied
from callfs.cli.files.progress import ProgressMeter
from callfs.cli.files.remote_paths import RemotePath, Servers, canonical
from callfs.cli.files.undo import quoted
from callfs.cli.two_way.directory import SyncDirectory, forget, tidy
from callfs.cli.two_way.disk import STATE, Disk
from callfs.cli.two_way.engine import Context, Pass
from callfs.cli.two_way.halts import Halt, Resolution
from callfs.cli.two_way.output import Output
from callfs.cli.two_way.server import Server
from callfs.cli.two_way.watch import watch
from callfs.client import FileNotFound
from callfs.client.parallel import IN_FLIGHT
from callfs.client.readers import LOCAL


@dataclass(frozen=True, kw_only=True)
class Request:
    """The arguments and options of the command."""

    local: str
    remote: RemotePath
    excludes: tuple[str, ...]
    resolve: str | None
    watch: bool
    forget: bool
    dry_run: bool
    default_modes: bool
    verbose: bool
    as_json: bool
    jobs: int | None

    @property
    def resolution(self) -> Resolution | None:
        """The value of ``--resolve``."""
        return None if self.resolve is None else Resolution(self.resolve)

    def command_line(self) -> str:
        """Return the command for a single pass, with the options that decide what is synced."""
        remote = quoted(self.remote) if self.remote.server else f":{quoted(self.remote)}"
        options = [f"--exclude={pattern}" for pattern in self.excludes] + ["--default-modes"] * self.default_modes
        local = shlex.quote(os.path.abspath(self.local))
        return f"callfs sync --two-way {local} {remote} {shlex.join(options)}".strip()


def run(request: Request, failures: Failures) -> None:
    """Carry out a request. Errors of single entries are added to ``failures``."""
    if request.forget:
        if not forget(request.local):
            raise FileNotFoundError(f"{request.local} has no two-way sync to forget")
        failures.note(f"{request.local} is no longer synced; its files and {STATE}/trash are unchanged")
        return
    lists_all = request.verbose or request.dry_run
    output = Output(failures, request.remote, request.command_line(), lists_all=lists_all, as_json=request.as_json)
    try:
        _sync(request, output)
    except Halt as halt:
        raise halt.explained(request.command_line(), prefix="stopped: ") from halt


def _sync(request: Request, output: Output) -> None:
    excludes = Excludes(request.excludes)
    servers = Servers()
    server = Server(servers.client(request.remote), canonical(request.remote.path))
    directory = SyncDirectory(
        request.local, starts_anew=request.resolution in (Resolution.MERGE, Resolution.SERVER)
    )
    uses_modes = not request.default_modes
    context_for = partial(
        Context,
        server=server,
        observer=output,
        excludes=excludes,
        jobs=request.jobs or IN_FLIGHT,
        label=_label,
        seconds=time.time,
        sleep=time.sleep,
    )
    lacks_root = directory.is_new and _lacks_root(server, request)
    if lacks_root:
        suggest_home_if_denied(output.failures, servers, request.remote)
    if request.dry_run:
        server.may_be_missing = lacks_root
        _preview(request, directory, context_for(disk=Disk(request.local, uses_modes=uses_modes)), output)
        return
    with directory.opened(uses_modes=uses_modes) as disk:
        if lacks_root:
            local = disk.status("")
            server.mkdir("", LOCAL if local is not None and local.is_private else "", None)
            _check_server(server)
        if directory.is_new and uses_modes and server.private_root is not None:
            directory.make_private()
        context = context_for(disk=disk)
        if request.watch:
            watch(context, output, partial(directory.state, disk, server.root))
        with directory.state(disk, server.root) as state, ProgressMeter() as output.meter:
            tidy(disk, state, is_complete=False)  # a full disk may need that
            sync = Pass(context, state, request.resolution)
            sync.run()
            tidy(disk, state, is_complete=not sync.errors)
    output.fail(sync.errors)
    output.summarize()


def _lacks_root(server: Server, request: Request) -> bool:
    """Check the server of a new sync, and return whether its directory is missing. One of the two must exist."""
    try:
        entry = server.client.stat(server.locate(""))
    except FileNotFound:
        if not os.path.exists(request.local):
            raise
        return True
    if not entry.is_directory:
        raise UsageFailure(f"{entry.path} is not a directory")
    _check_server(server)
    return False


def _check_server(server: Server) -> None:
    server.check_root()
    server.changes(None)  # an old server is refused before the state is created


def _preview(request: Request, directory: SyncDirectory, context: Context, output: Output) -> None:
    with directory.state(context.disk, context.server.root, is_read_only=True) as state:
        sync = Pass(context, state, request.resolution)
        operations = sync.preview()
        for each in operations:
            output.performed(each)
        output.fail(sync.errors)
        output.summarize(is_dry_run=True)
        sync.check_brake(operations)


def _label() -> str:
    machine = re.sub(r"[^\w-]", "", socket.gethostname().partition(".")[0], flags=re.ASCII)[:32]
    return f"{machine} {time.strftime('%Y-%m-%d %H%M%S')}".strip()
