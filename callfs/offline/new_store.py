"""Fills an empty metadata store from an export, a backup or a salvage."""

import secrets
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from callfs.errors import CallFSError
from callfs.ids import blob_created_at
from callfs.jobs.maintenance.fsck_hold import HOLD_KEY, hold_record
from callfs.metadata.commands import Command
from callfs.metadata.export.copy_store import Import, ImportMismatch
from callfs.metadata.export.reader import ExportUnreadable
from callfs.metadata.export_format import Record, TableRecord, Tally, batch_records
from callfs.metadata.interfaces import IMetadataStore, StoreUnusable
from callfs.offline.blob_tree import BlobTree
from callfs.offline.generation import BLOBS, NoBackup
from callfs.offline.reporting import CommandFailed, Environment


class NewStore:
    """
    An import that no daemon can use before :meth:`finish`.

    :param store: a store that was opened for importing.
    :param retry_command: the command to suggest after a failure.
    """

    def __init__(self, store: IMetadataStore, environment: Environment, retry_command: str) -> None:
        self._import = Import(store, now=environment.now, token_bytes=secrets.token_bytes)
        self._environment = environment
        self._retry_command = retry_command

    async def begin(self, again: bool = True) -> None:
        """See :meth:`callfs.metadata.export.copy_store.Import.begin`."""
        await self._import.begin(again)

    async def fill(self, records: Iterable[Record], total: int | None = None) -> None:
        """Import records, and verify them by reading them back. Iterating over them may block."""
        tally, batches, report = Tally(), batch_records(records), self._environment.report
        with self._explaining():
            with report.progress("Importing", total) as advance:
                while batch := await self._environment.in_thread(next, batches, ()):
                    tally.add(batch)
                    await self._import.add(batch)
                    advance(len(batch))
            with report.progress("Checking", tally.counts.all) as advance:
                await self._import.check(tally, advance)

    async def finish(self, store_id: str, commands: Iterable[Command[Any]] = ()) -> None:
        """Apply the commands that complete the export, give the store its ID, and release it for use."""
        with self._explaining():
            await self._import.finish(store_id, commands)

    @contextmanager
    def _explaining(self) -> Iterator[None]:
        try:
            yield
        except (CallFSError, StoreUnusable, ExportUnreadable, NoBackup, ImportMismatch) as error:
            raise CommandFailed(
                f"{error}. The import is incomplete, and no daemon will use this store. Fix the cause, then run "
                f"'{self._retry_command}'"
            ) from error


def with_hold(records: Iterable[Record], now: int, root: Path | None) -> Iterator[Record]:
    """
    Add the hold on all blobs that exist now; see :mod:`callfs.jobs.maintenance.fsck_hold`.

    :param root: this node's data directory. Its blobs are covered even if the clock is behind.
    """
    newest = None if root is None else max(map(blob_created_at, BlobTree(root / BLOBS).ids()), default=None)
    yield from (each for each in records if not (isinstance(each, TableRecord) and each.key == HOLD_KEY))
    yield hold_record(now if newest is None else max(now, newest + 1))
