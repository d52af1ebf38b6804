"""Runs ``callfs sync --two-way``."""

import os
import re
import shlex
import socket
import time
from dataclasses import dataclass, replace
from functools import partial

from callfs.cli.files.excludes import ExcludeOptions, Excludes
from callfs.cli.files.failures import Failures, UsageFailure, format_error
from callfs.cli.files.home_hint import suggest_home_if_denied
from callfs.cli.files.progress import ProgressMeter
from callfs.cli.files.remote_paths import RemotePath, Servers, canonical
from callfs.cli.files.undo import quoted
from callfs.cli.two_way.directory import SyncDirectory, asking_sync, forget, tidy
from callfs.cli.two_way.disk import STATE, Disk
from callfs.cli.two_way.engine import Context, Pass
from callfs.cli.two_way.halts import Commands, Halt, Resolution
from callfs.cli.two_way.locks import TURN, AlreadyRunning, locked
from callfs.cli.two_way.monitor import Monitor
from callfs.cli.two_way.notifier import Notifier
from callfs.cli.two_way.output import Output
from callfs.cli.two_way.server import Server
from callfs.cli.two_way.status import Status
from callfs.cli.two_way.watch import Watch
from callfs.client import FileNotFound
from callfs.client.parallel import IN_FLIGHT
from callfs.client.readers import LOCAL
from callfs.runtime.file_status import exists


@dataclass(frozen=True, kw_only=True)
class Request:
    """The arguments and options of the command."""

    local: str
    remote: RemotePath
    excludes: ExcludeOptions
    resolve: str | None
    watch: bool
    forget: bool
    dry_run: bool
    default_modes: bool
    verbose: bool
    as_json: bool
    jobs: int | None
    notify: str | None

    @property
    def resolution(self) -> Resolution | None:
        """The value of ``--resolve``."""
        return None if self.resolve is None else Resolution(self.resolve)

    @property
    def remote_word(self) -> str:
        """The remote directory as an argument."""
        return quoted(self.remote) if self.remote.server else f":{quoted(self.remote)}"

    def commands(self) -> Commands:
        """Return the commands for advice. That of a single pass has the options that decide what is synced."""
        options = [f"--exclude={pattern}" for pattern in self.excludes.added]
        options += ["--default-modes"] * self.default_modes
        local = shlex.quote(os.path.abspath(self.local))
        sync = f"callfs sync --two-way {local} {self.remote_word} {shlex.join(options)}".strip()
        return Commands(sync, f"callfs rollback {self.remote_word}")


def run(request: Request, failures: Failures) -> None:
    """Carry out a request. Errors of single entries are added to ``failures``."""
    if request.forget:
        if not forget(request.local):
            raise FileNotFoundError(f"{request.local} has no two-way sync to forget")
        failures.note(f"{request.local} is no longer synced; its files and {STATE}/trash are unchanged")
        return
    notifier = None if request.notify is None else Notifier(request.notify, request.local)
    running = asking_sync(request.local) if request.resolve else None
    if running is not None:  # an answer must not sync what the question has left out
        if set(request.excludes.applied_to(running.excludes, failures.note)) != set(running.excludes):
            raise UsageFailure("the running sync would keep its patterns; stop it before you change them")
        request = replace(request, default_modes=request.default_modes or running.default_modes)
    lists_all = request.verbose or request.dry_run
    output = Output(failures, request.remote, request.commands(), lists_all=lists_all, as_json=request.as_json)
    try:
        _sync(request, output, notifier, is_answer=running is not None)
    except Exception as error:
        if notifier is not None and not isinstance(error, AlreadyRunning):
            with failures.continuing("--notify"):
                notifier.send("stopped", f"the sync has stopped: {format_error(output.explained(error))}")
        if isinstance(error, Halt):
            raise error.explained(request.commands(), prefix="stopped: ") from error
        raise


def _sync(request: Request, output: Output, notifier: Notifier | None, *, is_answer: bool) -> None:
    servers = Servers()
    server = Server(servers.client(request.remote), canonical(request.remote.path))
    directory = SyncDirectory(
        request.local, starts_anew=request.resolution in (Resolution.MERGE, Resolution.SERVER)
    )
    excludes = Excludes(request.excludes.applied_to(directory.saved_excludes(), output.failures.note))
    directory.excludes = excludes.patterns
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
        asks=is_answer or notifier is not None,
    )
    lacks_root = directory.is_new and _lacks_root(server, request)
    if lacks_root:
        suggest_home_if_denied(output.failures, servers, request.remote)
    if request.dry_run:
        server.may_be_missing = lacks_root
        _preview(request, directory, context_for(disk=Disk(request.local, uses_modes=uses_modes)), output)
        return
    if is_answer:
        with directory.borrowed(uses_modes=uses_modes) as disk:
            _report(_run_pass(request, directory, context_for(disk=disk), output), output)
        return
    with directory.opened(uses_modes=uses_modes) as disk:
        if lacks_root:
            local = disk.status("")
            server.mkdir("", LOCAL if local is not None and local.is_private else "", None)
            _check_server(server)
        if directory.is_new and uses_modes and server.private_root is not None:
            directory.make_private()
        context = context_for(disk=disk)
        status = Status(
            remote=request.remote_word,
            excludes=list(excludes.patterns),
            default_modes=request.default_modes,
            asks=context.asks,
        )
        monitor = Monitor(request.local, status, output, notifier)
        if request.watch:
            output.on_progress = monitor.progressed
            Watch(context, directory, output, monitor).run()
        with locked(request.local, TURN), monitor.running():
            sync = _run_pass(request, directory, context, output)
            monitor.pass_ended(sync.errors, sync.questions, transfers=0)
    _report(sync, output)


def _run_pass(request: Request, directory: SyncDirectory, context: Context, output: Output) -> Pass:
    with directory.state(context.disk, context.server.root) as state, ProgressMeter() as output.meter:
        tidy(context.disk, state, output, is_complete=False)  # a full disk may need that
        sync = Pass(context, state, request.resolution)
        sync.run()
        tidy(context.disk, state, output, is_complete=not sync.errors)
    return sync


def _report(sync: Pass, output: Output) -> None:
    output.fail(sync.errors)
    output.update_questions(sync.questions, fails=True)
    output.summarize()


def _lacks_root(server: Server, request: Request) -> bool:
    """Check the server of a new sync, and return whether its directory is missing. One of the two must exist."""
    try:
        entry = server.client.stat(server.locate(""))
    except FileNotFound:
        if not exists(request.local):
            raise
        return True
    if not entry.is_directory:
        raise UsageFailure(f"{entry.path} is not a directory")
    _check_server(server)
    return False


def _check_server(server: Server) -> None:
    server.check_root()
    server.changes(None)  # a server that cannot tell its epoch is refused before the state is created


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
