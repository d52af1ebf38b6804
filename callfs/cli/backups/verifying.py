"""``callfs backup --verify``."""

import os
from contextlib import suppress
from pathlib import Path

import click

from callfs.cli.backups.recording import record_if_newest
from callfs.cli.json_report import record_error, record_item
from callfs.cli.keys import command_keys
from callfs.cli.options import config_path
from callfs.cli.output import os_error_text
from callfs.cli.store_job import FAILURE_STATUS, TERMINAL, status_for
from callfs.config.loader import load
from callfs.config.sources import ConfigurationError
from callfs.daemon.process import wall_clock
from callfs.errors import KeysUnusable
from callfs.offline.backup.verify import verify_backups
from callfs.offline.catalog import Inventory
from callfs.offline.generation import (
    NoBackup,
)


def run_verify(directory: Path) -> int:
    """Run ``--verify``, and return the exit status."""
    config = None
    if config_path() is not None:
        with suppress(ConfigurationError):
            config = load(config_path(), os.environ, Path.cwd()).config

    def show(generation: Path, is_intact: bool = False) -> None:
        record_item("backups", path=str(generation.absolute()), intact=is_intact)

    def on_intact(generation: Path, inventory: Inventory) -> None:
        show(generation, is_intact=True)
        record_if_newest(config, generation, inventory)

    status = FAILURE_STATUS
    try:
        if verify_backups(directory, wall_clock(), TERMINAL, on_intact, show, command_keys(config)):
            return 0
        problem = "the problems listed above were found; check the disk, restore any files that the server "
        problem += "has lost from an older backup, and create a new backup"
    except (NoBackup, KeysUnusable) as error:
        problem, status = str(error), status_for(error)
    except OSError as error:
        problem = os_error_text(error)
    click.echo(f"callfs backup: {problem}", err=True)
    record_error(problem)
    return status
