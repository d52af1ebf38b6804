"""The target of ``callfs user``, whose commands also work with a node's configuration while it is stopped."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import TYPE_CHECKING

import click

from callfs.cli.administrator import local_client, server_client, uses_configuration
from callfs.cli.files.failures import report_failures
from callfs.cli.options import config_path, load_configuration
from callfs.cli.running_daemon import running_pid
from callfs.client import CallFSError, Client, ConnectionFailed

if TYPE_CHECKING:
    from callfs.config.loader import LoadedConfig

_PROBE_SECONDS = 5.0


class UserChangeError(CallFSError):
    """The change cannot be made. The message gives the reason."""


class Target:
    """
    The local node or the server of ``callfs ls``. It is named on standard error.

    :param server: the value of ``--server``.
    :ivar local: the local node's configuration, or ``None`` for a server.
    """

    def __init__(self, server: str) -> None:
        self._server = server
        self.local: LoadedConfig | None = None
        if uses_configuration(server, prefers_node=True):
            self.local = loaded = load_configuration(config_path(), warn=False)
            click.echo(f"Target: the local node ({loaded.path or 'configured by the environment'})", err=True)

    @contextmanager
    def client(self) -> Iterator[Client]:
        """Provide an administrator's client for the target."""
        if self.local is None:
            with server_client(self._server) as client:
                click.echo(f"Target: the server {client.url}", err=True)
                yield client
            return
        if not self.is_running():
            raise ConnectionFailed("no daemon is running here with this configuration; start it first", sent=False)
        with local_client(self.local.config) as client:
            yield client

    def probe(self) -> AbstractContextManager[Client]:
        """Provide a client for the local node that gives up quickly, for commands that can work without it."""
        assert self.local is not None
        return local_client(self.local.config, _PROBE_SECONDS)

    def is_running(self) -> bool:
        """Return whether the local node's daemon is running."""
        assert self.local is not None
        if self.local.config.backend.localfs_root_path is not None:
            return running_pid(self.local.config) is not None
        try:
            with self.probe() as client:
                client.whoami()
        except CallFSError as error:
            return not isinstance(error, ConnectionFailed)
        return True


@contextmanager
def connected(command: str, server: str) -> Iterator[Client]:
    """Provide a client for the target, and report any error in the block."""
    with report_failures(command), Target(server).client() as client:
        yield client
