"""``callfs server``: runs the daemon in the foreground."""

import os
import sys
from collections.abc import Callable
from pathlib import Path

import click
from twisted.logger import globalLogBeginner

from callfs.cli.options import config_option, config_path, load_configuration
from callfs.config.loader import load
from callfs.daemon.workers.fork_server import prefork
from callfs.errors import StartupError
from callfs.runtime.failpoints import Failpoint, no_failpoint
from callfs.runtime.imports import frozen_imports
from callfs.telemetry.log_stream import standard_output

FAILURE_STATUS = 1


@click.command()
@config_option
def server() -> None:
    """
    Run the daemon in the foreground until SIGTERM or SIGINT.

    The log goes to standard output. SIGHUP reloads the certificates, the sections auth, limits, webhooks and
    notifications, and all log settings except audit_path.

    Exit status: 0 after a graceful shutdown, 1 if the daemon could not start or had to stop, 2 on a configuration
    error, or if an encryption key is missing or wrong.
    """
    sys.exit(run_server(config_path()))


def run_server(
    path: Path | None, failpoint: Failpoint = no_failpoint, on_start: Callable[[], object] = lambda: None
) -> int:
    """
    Run a node until it is signaled to stop.

    :param path: the configuration file, or ``None`` to search the default locations.
    :param failpoint: called at named steps of a write. Tests use it to kill the process there.
    :param on_start: called when the node begins to start. The process must not create threads before that.
    :return: the exit status.
    """
    loaded = load_configuration(path, warn=False)
    fork_server = prefork(loaded.config)
    with frozen_imports():
        from twisted.internet import reactor

        from callfs.daemon.service import NodeService

    observer = standard_output()
    globalLogBeginner.beginLoggingTo([observer], redirectStandardIO=False)
    try:
        service = NodeService(
            loaded,
            reactor,
            observer=observer,
            reload=lambda: load(path, os.environ, Path.cwd()),
            failpoint=failpoint,
            fork_server=fork_server,
        )
    except (StartupError, OSError) as error:
        click.echo(f"callfs server: {error}", err=True)
        return FAILURE_STATUS
    reactor.addSystemEventTrigger("before", "shutdown", service.stopService)
    reactor.callWhenRunning(service.startService)
    on_start()
    reactor.run()
    return service.failure_status if service.failed else 0
