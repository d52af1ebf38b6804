"""
The fork server, the process from which workers are forked so that they start in milliseconds.

The fork server has imported everything that workers need, and has no reactor, threads, locks or connections. A fork
of it is therefore equivalent to a fresh process. It exits with the main process, and the workers exit with it.

If possible, the main process forks the server from itself before creating any of those resources. Nothing is then
imported twice, and all processes share the memory of the imported modules. Otherwise the server runs in a separate
Python interpreter.

The separate interpreter is needed if ``twistd`` daemonizes or changes user, or if the fork server was killed.
"""

from __future__ import annotations

import ctypes
import importlib
import os
import signal
import socket
import sys
import threading
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from callfs.config.schema import Config
from callfs.daemon.process import node_budget
from callfs.runtime.imports import frozen_imports

_REACTOR = "twisted.internet.reactor"
_COMMON_MODULES = ("callfs.daemon.workers.worker", "twisted.internet.default", "encodings.idna")
"""Modules that every worker needs: the worker itself, the reactor's components, and a codec that ports look up."""

_REASON_BYTES = 1024
_MAX_DESCRIPTORS = 16
_SEE_LOG = "the cause is in the log above"
_PR_SET_PDEATHSIG = 1
_STDOUT = 1
_MAIN_PROCESS_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
"""Signals that a terminal or supervisor sends to all processes, and that only the main process handles."""


class ForkServer:
    """
    The main process's handle on the fork server.

    :param modules: the modules to import in addition to those that every worker needs.
    """

    def __init__(self, modules: Sequence[str]) -> None:
        self._modules = modules
        self._control: socket.socket
        self._pid = 0

    def fork(self) -> None:
        """
        Fork the server from this process, which must have imported the workers' modules and have no reactor or
        threads.

        :raises OSError: the process cannot be created.
        """
        control, server_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with server_end:
            self._pid = os.fork()
            if self._pid == 0:
                try:
                    control.close()
                    _serve(server_end)
                except BaseException:
                    sys.excepthook(*sys.exc_info())
                finally:
                    os._exit(1)
        self._control = control

    def start(self) -> None:
        """
        Spawn the server unless it is running. It can be sent requests while it is still importing modules.

        :raises OSError: the process cannot be created.
        """
        if self._pid:
            return
        control, server_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with server_end:
            server_end.set_inheritable(True)
            command = [sys.executable, "-P", "-m", __name__, str(server_end.fileno()), *self._modules]
            environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
            try:
                self._pid = os.posix_spawn(sys.executable, command, environment)
            except OSError:
                control.close()
                raise
        self._control = control

    def fork_worker(self, clients: socket.socket, log: int, shared: Sequence[int]) -> socket.socket:
        """
        Fork a worker. The fork server is restarted if it has exited.

        :param clients: the socket on which the worker receives its clients. The worker gets a duplicate of this and
            of the other descriptors.
        :param log: the log output, which becomes the worker's standard output.
        :param shared: see :func:`callfs.daemon.workers.worker.run_worker`.
        :return: the non-blocking socket for the channel to the worker. Its other end is closed if the worker fails
            to start or exits.
        :raises OSError: the process cannot be created.
        """
        channel, worker_end = socket.socketpair()
        with worker_end:
            channel.setblocking(False)
            worker_end.setblocking(False)
            try:
                self._request_fork(log, worker_end.fileno(), clients.fileno(), *shared)
            except OSError:
                channel.close()
                raise
        return channel

    def _request_fork(self, *descriptors: int) -> None:
        message = [b"w"], descriptors
        if self._pid:
            with suppress(OSError):
                socket.send_fds(self._control, *message)
                return
            # The fork server was killed, and its workers died with it.
            self.kill()
        self.start()
        socket.send_fds(self._control, *message)

    def failure_reason(self) -> str:
        """Return the reason why a requested worker did not start, as far as this process can tell."""
        if self._pid:
            try:
                reason = self._control.recv(_REASON_BYTES, socket.MSG_DONTWAIT)
            except BlockingIOError:
                return _SEE_LOG
            except ConnectionError:
                reason = b""
            if reason:
                return reason.decode()
            status = os.waitstatus_to_exitcode(self._wait())
            if status < 0:
                return f"the fork server was killed by {signal.Signals(-status).name}"
        return _SEE_LOG

    def kill(self) -> None:
        """Kill the fork server, and with it any remaining workers."""
        if self._pid:
            os.kill(self._pid, signal.SIGKILL)
            self._wait()

    def _wait(self) -> int:
        """Wait for the fork server to exit, and return its wait status."""
        pid, self._pid = self._pid, 0
        self._control.close()
        return os.waitpid(pid, 0)[1]


def reap(worker: int) -> None:
    """
    Reap a worker that has exited.

    Workers that outlive the fork server are reparented to PID 1, which in a container is this process.
    """
    if worker:
        with suppress(ChildProcessError):
            os.waitpid(worker, os.WNOHANG)


def extra_modules(config: Config) -> Sequence[str]:
    """Return the additional modules that workers need for this configuration."""
    store = config.metadata_store.type
    return [
        *(["callfs.metadata.raft.shared_store"] if config.raft_metadata else []),
        *([f"callfs.metadata.{store}.store"] if store in ("postgres", "redis") else []),
        *(["callfs.backends.s3.backend"] if config.backend.s3_bucket_name is not None else []),
        *(["callfs.web.server.http3.endpoint"] if config.server.enable_quic else []),
        *(["callfs.daemon.s3_api"] if config.s3.listen_addr else []),
        *(["callfs.daemon.sftp"] if config.sftp.listen_addr else []),
    ]


def prefork(config: Config) -> ForkServer | None:
    """
    Import the workers' modules and fork the fork server from this process.

    :return: the server, or ``None`` if none is needed or if it must run in a separate interpreter.
    """
    can_fork = _REACTOR not in sys.modules and threading.active_count() == 1
    if not can_fork or node_budget(config).workers == 1:
        return None
    modules = extra_modules(config)
    _import_all(modules)
    server = ForkServer(modules)
    # On failure, startup tries again once the log is available to report the error.
    with suppress(OSError):
        server.fork()
    return server


class _LazyReactor:
    """
    A stand-in for the reactor in modules that import it before one is installed, as Klein does without using it.

    Once the process has a reactor, the stand-in delegates to it.
    """

    def callLater(self, *args: Any, **kwargs: Any) -> Any:
        """Delegate to the reactor. txredisapi binds this method at import time."""
        return self.__getattr__("callLater")(*args, **kwargs)

    def __getattr__(self, name: str) -> Any:
        reactor: Any = sys.modules.get(_REACTOR)
        if reactor is None or reactor is self:
            raise AttributeError(f"the reactor attribute {name} was accessed at import time")
        return getattr(reactor, name)


def _import_all(modules: Sequence[str]) -> None:
    lazy_reactor: Any = _LazyReactor()
    sys.modules[_REACTOR] = lazy_reactor
    package = vars(importlib.import_module("twisted.internet"))
    package["reactor"] = lazy_reactor
    with frozen_imports():
        for module in (*_COMMON_MODULES, *modules):
            importlib.import_module(module)
    del sys.modules[_REACTOR], package["reactor"]


def _serve(control: socket.socket) -> None:
    """Run the fork server's loop. In each forked child, run a worker."""
    for number in _MAIN_PROCESS_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    server = os.getpid()
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    while True:
        request, descriptors, _, _ = socket.recv_fds(control, 1, _MAX_DESCRIPTORS)
        if not request:
            os._exit(0)
        try:
            if os.fork() == 0:
                break
        except OSError as error:
            with suppress(OSError):
                control.send(str(error).encode(), socket.MSG_DONTWAIT)
        for descriptor in descriptors:
            os.close(descriptor)
    control.close()
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() == server:
        log, channel, clients, *shared = descriptors
        os.dup2(log, _STDOUT)
        os.close(log)
        importlib.import_module("callfs.daemon.workers.worker").run_worker(channel, clients, shared)
    os._exit(0)


def main(control: int, modules: Sequence[str]) -> None:
    """Run the fork server in a separate Python interpreter."""
    _import_all(modules)
    _serve(socket.socket(fileno=control))


if __name__ == "__main__":
    main(int(sys.argv[1]), sys.argv[2:])
