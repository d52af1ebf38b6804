"""
The fork server's process: ``python -m callfs.daemon.workers.fork_server_main CONTROL MANIFEST MODULE...``.

``CONTROL`` is the descriptor on which workers are requested. ``MANIFEST`` is ``-`` if the server imports the
workers' modules at once. For a server that starts idle, it is the descriptor of the list of modules to pin.

The imports of this module are most of an idle server's memory, so it avoids large ones such as ``typing``.
"""

import ctypes
import importlib
import marshal
import os
import select
import signal
import socket
import sys
from collections.abc import Sequence
from contextlib import suppress

from callfs.daemon.modules import LATE_PACKAGES, load_modules
from callfs.runtime import pinned_files, pinned_modules

NO_MANIFEST = "-"

_MAX_DESCRIPTORS = 16
_PR_SET_PDEATHSIG = 1
_STDOUT = 1
_MAIN_PROCESS_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
"""Signals that a terminal or supervisor sends to all processes, and that only the main process handles."""
_CHECK_MILLISECONDS = 3000
"""The interval at which a server that started idle checks whether its last worker has exited."""


def manifest() -> bytes:
    """Return the list of modules for an idle server, which are those that the calling process has imported."""
    return marshal.dumps((pinned_modules.INSTALLATION, pinned_modules.imported_modules()))


def serve(control: socket.socket) -> None:
    """Fork a worker for each request. The workers' modules must have been imported."""
    _ignore_signals()
    while True:
        _fork_worker(control)


def _serve_on_demand(control: socket.socket, manifest_descriptor: int, modules: Sequence[str]) -> None:
    """Import the workers' modules at the first request, and become idle again after the last worker has exited."""
    _ignore_signals()
    _pin(manifest_descriptor)
    if not control.recv(1, socket.MSG_PEEK):
        return
    load_modules(modules)
    requests = select.poll()
    requests.register(control, select.POLLIN)
    timeout: int | None = _CHECK_MILLISECONDS
    while True:
        if requests.poll(timeout):
            _fork_worker(control, manifest_descriptor)
        elif not _has_workers():
            # Only a new interpreter frees the modules. It inherits both descriptors, and any waiting request.
            if pinned_files.are_current() and not pinned_modules.is_upgraded():
                with suppress(OSError):
                    os.execv(sys.executable, sys.orig_argv)  # noqa: S606 # nosec B606
            timeout = None  # this process has the only copy of the node's version


def _pin(manifest_descriptor: int) -> None:
    content = os.pread(manifest_descriptor, os.fstat(manifest_descriptor).st_size, 0)
    installation, paths = marshal.loads(content)  # noqa: S302 # nosec B302  # from the main process
    pinned_modules.pin_packages(LATE_PACKAGES)
    pinned_modules.pin_modules(paths)
    if installation != pinned_modules.INSTALLATION or pinned_modules.is_upgraded():
        sys.exit(pinned_modules.UPGRADED)


def _ignore_signals() -> None:
    for number in (*_MAIN_PROCESS_SIGNALS, signal.SIGCHLD):
        signal.signal(number, signal.SIG_IGN)


def _has_workers() -> bool:
    try:
        os.waitpid(-1, os.WNOHANG)
    except ChildProcessError:
        return False
    return True


def _fork_worker(control: socket.socket, *own_descriptors: int) -> None:
    """Wait for a request and fork a worker, which closes ``own_descriptors``. Exit if the main process has."""
    request, descriptors, _, _ = socket.recv_fds(control, 1, _MAX_DESCRIPTORS)
    if not request:
        os._exit(0)
    server = os.getpid()
    try:
        is_worker = os.fork() == 0
    except OSError as error:
        is_worker = False
        with suppress(OSError):
            control.send(str(error).encode(), socket.MSG_DONTWAIT)
    for descriptor in own_descriptors if is_worker else descriptors:
        os.close(descriptor)
    if is_worker:
        control.close()
        _run_worker(server, descriptors)


def _run_worker(server: int, descriptors: Sequence[int]) -> None:
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() == server:
        log, channel, clients, *shared = descriptors
        os.dup2(log, _STDOUT)
        os.close(log)
        importlib.import_module("callfs.daemon.workers.worker").run_worker(channel, clients, shared)
    os._exit(0)


def main(control: str, manifest_descriptor: str, *modules: str) -> None:
    """Run the fork server in a separate Python interpreter."""
    requests = socket.socket(fileno=int(control))
    if manifest_descriptor == NO_MANIFEST:
        load_modules(modules)
        serve(requests)
    else:
        _serve_on_demand(requests, int(manifest_descriptor), modules)


if __name__ == "__main__":
    main(*sys.argv[1:])
