"""The ``twistd callfs`` plugin, which runs the daemon under twistd."""

import os
import sys
from pathlib import Path
from typing import Any

from twisted.application.service import IService
from twisted.python import usage

from callfs.config.loader import LoadedConfig, load
from callfs.config.sources import ConfigurationError
from callfs.daemon.workers.fork_server import prefork
from callfs.errors import StartupError
from callfs.runtime.imports import frozen_imports
from callfs.telemetry.log import LogObserver
from callfs.telemetry.log_stream import observer_on, standard_output

_PROCESS_OPTION_DEFAULTS = {"uid": None, "gid": None, "chroot": None, "umask": None, "rundir": "."}
"""Defaults of the twistd options that, like daemonizing, alter the process after the service is created."""


class Options(usage.Options):
    """The options of ``twistd callfs``."""

    optParameters = [
        ["config", "c", None, "The configuration file. If omitted, the default locations are searched."],
    ]


def makeService(options: Options) -> IService:
    """
    Create the node that the options describe.

    :raises SystemExit: the configuration or a certificate is unusable. The problems are written to standard error.
    """
    path = None if options["config"] is None else Path(options["config"])
    directory = Path.cwd()

    def read() -> LoadedConfig:
        return load(path, os.environ, directory)

    try:
        loaded = read()
    except ConfigurationError as error:
        sys.stderr.write(f"{error}\n")
        raise SystemExit(2) from None
    twistd: Any = options.parent or {}
    is_process_unchanged = twistd.get("nodaemon") and all(
        twistd.get(name) == default for name, default in _PROCESS_OPTION_DEFAULTS.items()
    )
    fork_server = prefork(loaded.config, may_fork=bool(is_process_unchanged))
    with frozen_imports():
        from twisted.internet import reactor

        from callfs.daemon.twistd import TwistdNode

    observer = _log_observer(options)
    try:
        node = TwistdNode(loaded, reactor, observer=observer, reload=read, fork_server=fork_server)
    except (StartupError, OSError) as error:
        sys.stderr.write(f"{error}\n")
        raise SystemExit(1) from None
    node.pid_file = twistd.get("pidfile")
    return node


def _log_observer(options: Options) -> LogObserver:
    """
    Return an observer for twistd's ``--logfile``, by default standard output, or ``twistd.log`` if daemonized.
    """
    twistd: Any = options.parent or {}
    name = twistd.get("logfile") or ("-" if twistd.get("nodaemon") else "twistd.log")
    if name == "-":
        return standard_output()
    return observer_on(os.open(name, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o640))
