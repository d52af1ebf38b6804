"""
The fork server, the process from which workers are forked so that they start in milliseconds.

The fork server has no reactor, threads, locks or connections. Once it has imported everything that workers need, a
fork of it is equivalent to a fresh process. It exits with the main process, and the workers exit with it.

=========  ====================================================  ==================================================
Kind       Method                                                Used if
=========  ====================================================  ==================================================
Idle       A separate interpreter pins the modules, and imports  Workers run only under load. The first one takes
           them only while there are workers.                    about half a second to start.
Preforked  The main process forks the server before it creates   Workers always run. Nothing is imported twice, and
           any of those resources.                               all processes share the modules' memory.
Spawned    A separate interpreter imports the modules at once.   ``twistd`` daemonizes or changes user, or a
                                                                 preforked server was killed.
=========  ====================================================  ==================================================

A preforked server would cost an idle node about 30 MiB, because the main process copies every shared page on which
it changes a reference count. The workers of a spawned server need more memory, because they share no modules
with the main process.
"""

import os
import signal
import socket
import sys
import threading
from collections.abc import Sequence
from contextlib import ExitStack, suppress

from callfs.config.schema import AUTO, Config
from callfs.daemon.modules import REACTOR, load_modules
from callfs.daemon.process import node_budget
from callfs.daemon.workers import fork_server_main
from callfs.runtime.pinned_modules import UPGRADED, is_upgraded
from callfs.runtime.shared_memory import shared_memory

_REASON_BYTES = 1024
_SEE_LOG = "the cause is in the log above"


class ForkServer:
    """
    The main process's handle on the fork server.

    :param modules: the modules to import in addition to those that every worker needs.
    :param starts_idle: whether the server imports the modules only while there are workers.
    """

    def __init__(self, modules: Sequence[str], starts_idle: bool = False) -> None:
        self._modules = modules
        self._starts_idle = starts_idle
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
                    fork_server_main.serve(server_end)
                except BaseException:
                    sys.excepthook(*sys.exc_info())
                finally:
                    os._exit(1)
        self._control = control

    def start(self) -> None:
        """
        Spawn the server unless it is running. It can be sent requests while it is still importing modules.

        :raises OSError: the process cannot be created, or it would run another version of CallFS.
        """
        if self._pid:
            return
        if is_upgraded():
            raise OSError(UPGRADED)
        with ExitStack() as stack:
            manifest = fork_server_main.NO_MANIFEST
            if self._starts_idle:
                content = fork_server_main.manifest()
                file = stack.enter_context(open(shared_memory("modules", len(content)), "wb", buffering=0))
                os.pwrite(file.fileno(), content, 0)
                os.set_inheritable(file.fileno(), True)
                manifest = str(file.fileno())
            control, server_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
            stack.enter_context(server_end).set_inheritable(True)
            arguments = str(server_end.fileno()), manifest, *self._modules
            command = [sys.executable, "-P", "-m", fork_server_main.__name__, *arguments]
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
        *(["callfs.locks.redis.service"] if config.dlm.type == "redis" else []),
        *(["callfs.backends.s3.backend"] if config.backend.s3_bucket_name is not None else []),
        *(["callfs.web.server.http3.endpoint"] if config.server.enable_quic else []),
        *(["callfs.daemon.s3_api"] if config.s3.listen_addr else []),
        *(["callfs.daemon.sftp"] if config.sftp.listen_addr else []),
    ]


def prefork(config: Config, may_fork: bool = True) -> ForkServer | None:
    """
    Load the node's modules, and fork the fork server from this process if that is the best kind.

    :param may_fork: false if this process will still daemonize, or change its user or directory.
    :return: the server, which may not be running yet, or ``None`` if the node has no workers.
    """
    modules = extra_modules(config)
    # Only the main process orders certificates. The libraries read their metadata, so pinning is not enough.
    load_modules([*modules, *(["callfs.daemon.tls.acme_order"] if config.server.acme_domains else [])])
    if node_budget(config).workers == 1:
        return None
    starts_idle = _can_start_idle(config)
    server = ForkServer(modules, starts_idle)
    if may_fork and not starts_idle and REACTOR not in sys.modules and threading.active_count() == 1:
        # On failure, startup tries again once the log is available to report the error.
        with suppress(OSError):
            server.fork()
    return server


def _can_start_idle(config: Config) -> bool:
    """Return whether the node rests without workers, and their modules can be imported from pinned files alone."""
    # Importing the PostgreSQL driver reads its package metadata, and importing the Redis store reads Lua scripts.
    reads_files = config.metadata_store.type in ("postgres", "redis") or config.dlm.type == "redis"
    # HTTP/3 always has a worker, and every SFTP session would wait for one.
    needs_workers = config.server.workers != AUTO or config.server.enable_quic or config.sftp.listen_addr
    return not needs_workers and not reads_files
