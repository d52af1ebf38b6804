"""Construction of the SFTP server and its listener."""

from collections.abc import Callable
from functools import partial

from twisted.internet.protocol import Factory

from callfs.auth.authenticator import Authenticator
from callfs.config.schema import Config
from callfs.fs.filesystem import Filesystem
from callfs.fs.host_keys import stored_host_keys
from callfs.sftp import algorithms
from callfs.sftp.host_keys import HostKeys
from callfs.sftp.server import Server
from callfs.sftp.transport import Connection
from callfs.web.server.site import CallFSSite


def build_host_keys(config: Config, filesystem: Filesystem) -> HostKeys:
    """Build the host keys, or raise :class:`callfs.errors.StartupError` if a file is unusable."""
    context = filesystem.context
    return HostKeys(config.sftp.host_key_files, partial(stored_host_keys, context), context.jobs)


def add_sftp_listener(
    config: Config,
    filesystem: Filesystem,
    authenticator: Authenticator,
    host_keys: HostKeys,
    site: CallFSSite,
    disk_space: Callable[[], tuple[int, int] | None],
) -> Factory:
    """Return the factory for the port at ``sftp.listen_addr``. Workers serve its connections."""
    context = filesystem.context
    server = Server(
        filesystem=filesystem,
        authenticator=authenticator,
        host_keys=host_keys,
        algorithms=algorithms.LEGACY if config.sftp.legacy_algorithms else algorithms.DEFAULT,
        background=context.background,
        clock=context.clock,
        memory=context.memory,
        now=context.now,
        metrics=context.metrics,
        token_bytes=context.token_bytes,
        is_ready=lambda: site.ready,
        max_file_bytes=config.server.max_upload_bytes,
        shutdown_seconds=config.server.shutdown_timeout,
        disk_space=disk_space,
        slow_request_seconds=lambda: site.settings.slow_request_seconds,
    )
    return site.add_protocol(partial(Connection, server))
