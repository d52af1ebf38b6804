"""Cleans up the files left behind by a missing SQLite database."""

from __future__ import annotations

import time

import click

from callfs.config.schema import Config


def move_stale_wal_aside(config: Config) -> None:
    """
    Rename the write-ahead log of a missing database, so that it is not applied to the new one.

    The log is kept, because it holds the latest changes if the database was merely moved without it.
    """
    database = config.metadata_path
    if config.metadata_store.type != "sqlite" or database is None or database.exists():
        return
    database.with_name(f"{database.name}-shm").unlink(missing_ok=True)
    log = database.with_name(f"{database.name}-wal")
    if log.exists() and log.stat().st_size:
        renamed = log.with_name(f"{log.name}.{time.time_ns()}")
        log.rename(renamed)
        click.echo(
            f"{log} was left behind by a database that no longer exists. It was renamed to {renamed.name}.",
            err=True,
        )
