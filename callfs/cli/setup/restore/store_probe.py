"""Looks for a store in PostgreSQL or Redis. A child process does so, because a reactor can run only once."""

import sys
from typing import Any

import click
from twisted.python.threadpool import ThreadPool

from callfs.cli.options import config_option
from callfs.cli.setup.installation import Installation
from callfs.cli.store_job import run_with_store
from callfs.metadata.interfaces import IMetadataStore, UnfinishedImport, WrongStore

_MISSING_STATUS = 3


def lacks_store(installation: Installation, store_id: str) -> bool:
    """Return whether the database server responds without that store. Other failures are only printed."""
    return installation.run(f"--store-id={store_id}", module=__name__) == _MISSING_STATUS


@click.command()
@config_option
@click.option("--store-id", required=True)
def _probe(store_id: str) -> None:
    async def job(store: IMetadataStore, _reactor: Any, _pool: ThreadPool) -> None:
        try:
            await store.open(expected_id=store_id)
        except WrongStore, UnfinishedImport:
            sys.exit(_MISSING_STATUS)

    run_with_store("setup", job, read_only=True)


if __name__ == "__main__":
    _probe()
