"""Runs the scheduled backup of a server that becomes a cluster, and extends it to all nodes."""

import time

import click

from callfs.cli.cluster.failure import SetupFailed
from callfs.cli.setup import systemd
from callfs.offline.reporting import CommandFailed
from callfs.runtime.durable_files import replace_durably
from callfs.runtime.file_status import is_directory

_DROP_IN = systemd.DROP_IN.with_name("cluster.conf")
_SCOPE = {"BACKUP_SCOPE": "--cluster"}
_TIMEOUT_SECONDS = 14 * 86_400


def backup_directory() -> str:
    """Return the directory of the scheduled backups, or an empty string if there are none."""
    try:
        return systemd.read_unit(systemd.BACKUP).environment.get("BACKUP_DIRECTORY", "")
    except CommandFailed:  # an installation from source may lack the unit
        return ""


def require_current_unit() -> None:
    """Raise :class:`SetupFailed` if backups are scheduled with a unit that cannot cover a cluster."""
    if backup_directory() and "BACKUP_SCOPE" not in systemd.read_unit(systemd.BACKUP).environment:
        raise SetupFailed(f"{systemd.BACKUP} lacks the variable BACKUP_SCOPE; {systemd.REPLACE_UNITS}")


def cover_cluster() -> None:
    """Make the backup unit save the content of all nodes, if it has been configured."""
    if not is_directory(_DROP_IN.parent):
        return
    require_current_unit()
    replace_durably(_DROP_IN, systemd.environment_text(_SCOPE).encode(), 0o644)
    systemd.systemctl("daemon-reload")


def back_up(advice: str) -> None:
    """
    Run the scheduled backup, and wait for it.

    :param advice: the last sentence of the error if it fails.
    """
    click.echo(f"Backing up to {backup_directory()}...")
    started = time.time()
    try:
        systemd.systemctl("start", systemd.BACKUP, timeout_seconds=_TIMEOUT_SECONDS)
    except CommandFailed as error:
        log = systemd.recent_log(systemd.BACKUP, started)
        raise SetupFailed("\n".join([f"the backup failed: {error}", *log, advice])) from None
