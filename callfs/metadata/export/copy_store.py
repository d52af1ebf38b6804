"""
Exports a store's metadata as JSON Lines, and imports an export into an empty store.

An import is a sequence of short transactions, and daemons refuse to open the store until the last one. Before that
last step, every record is read back and compared with the export.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Any

from callfs.errors import OutcomeUnknown
from callfs.ids import TokenBytes
from callfs.metadata.commands import BeginImport, ClearImport, Command, FinishImport, ImportRecords
from callfs.metadata.export_format import (
    Counts,
    ExportWriter,
    Header,
    InodeRecord,
    Record,
    TableRecord,
    Tally,
)
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.storage.encryption import NO_ENCRYPTION, Encryption, encryption_of
from callfs.metadata.timeline import Timeline, change_timeline

Progress = Callable[[int], None]
"""A callback that receives the number of records processed since its previous call."""

_IMPORT_ID_BYTES = 16


class ImportMismatch(Exception):
    """Raised when the store does not match the export. The message is meant for the operator."""


async def export_metadata(
    store: IMetadataStore,
    write: Callable[[bytes], object],
    at: int,
    progress: Progress,
    observe: Callable[[Record], object] | None,
    check_encryption: Callable[[Encryption], object],
    position: TableRecord | None = None,
) -> Counts:
    """
    Write an entire store as JSON Lines.

    :param store: an open store.
    :param write: called with one or more complete lines, on any thread. An exception aborts the export.
    :param at: the timestamp of the export.
    :param observe: called with each record, on any thread.
    :param check_encryption: called with the exported state before anything is written, on any thread.
    :param position: the record of :mod:`callfs.fs.changes.position`, which takes the place of the stored one.
    :return: the record counts.
    :raises callfs.errors.MetadataUnavailable: see :meth:`IMetadataStore.export`.
    """
    writer: ExportWriter | None = None

    def begun(records: Sequence[Record]) -> ExportWriter:
        # The state of encryption is in the root, which is the first record.
        nonlocal writer
        if writer is None:
            check_encryption(encryption_in(records))
            writer = ExportWriter(Header(store_id=store.store_id, at=at))
            write(writer.begin())
        return writer

    pending = [] if position is None else [position]

    def in_order(records: Sequence[Record]) -> Iterator[Record]:
        for record in records:
            if pending and isinstance(record, TableRecord) and record.key >= pending[0].key:
                yield (added := pending.pop())
                if record.key == added.key:
                    continue
            yield record

    def consume(records: Sequence[Record]) -> None:
        if pending and records and isinstance(records[-1], TableRecord):
            records = list(in_order(records))
        if records:
            write(begun(records).records(records))
        if observe is not None:
            for record in records:
                observe(record)
        progress(len(records))

    await store.export(consume)
    if pending:
        consume([pending.pop()])
    write((finished := begun(())).end())
    return finished.counts


def encryption_in(first: Sequence[Record]) -> Encryption:
    """Return the state of encryption, given the first records of an export."""
    return encryption_of(first[0].inode) if first and isinstance(first[0], InodeRecord) else NO_ENCRYPTION


class Import:
    """
    An import into an empty store. Call :meth:`begin`, :meth:`add` repeatedly, :meth:`check`, then :meth:`finish`.

    :param store: a store opened for importing.
    :param now: returns the current wall-clock timestamp.
    """

    def __init__(self, store: IMetadataStore, *, now: Callable[[], int], token_bytes: TokenBytes) -> None:
        self._store = store
        self._now = now
        self._id = token_bytes(_IMPORT_ID_BYTES).hex()

    async def begin(self, again: bool) -> None:
        """
        Start the import. Daemons refuse to open the store until it is finished.

        :param again: first clear the data left by an unfinished import.
        :raises callfs.errors.Conflict: the store is not empty, or it has an unfinished import and ``again`` is
            false.
        """
        await self._store.apply(BeginImport(at=self._now(), import_id=self._id, again=again))
        while again:
            cleared = await self._store.apply(ClearImport(at=self._now(), import_id=self._id))
            again = cleared.count > 0

    async def add(self, records: Sequence[Record]) -> None:
        """
        Import one batch from :func:`callfs.metadata.export_format.batch_records`. Batches must be added in order.
        """
        await self._store.apply(ImportRecords(at=self._now(), import_id=self._id, records=tuple(records)))

    async def check(self, expected: Tally, progress: Progress) -> None:
        """
        Read all records back and verify the store.

        :param expected: the tally of all imported records.
        :raises ImportMismatch: the store's records differ from the export or are inconsistent.
        """
        found = Tally()

        def consume(records: Sequence[Record]) -> None:
            found.add(records)
            progress(len(records))

        await self._store.export(consume)
        if found != expected:
            raise ImportMismatch("the records read back from the store don't match the export")
        findings = await self._store.verify()
        if findings:
            raise ImportMismatch(f"the export is inconsistent: {findings[0]}")

    async def finish(self, store_id: str, commands: Iterable[Command[Any]] = ()) -> None:
        """
        Finish the import, then reopen the store as a daemon would.

        :param store_id: the ID that the store adopts.
        :param commands: see :attr:`callfs.metadata.export.reader.ExportReader.commands`.
        :raises ImportMismatch: the reopened store has a different ID.
        :raises callfs.metadata.interfaces.StoreUnusable: the store cannot be opened.
        """
        for command in commands:
            await self._store.apply(command)
        if self._store.may_rewind:  # the witnesses describe the old store, whose feed this one lacks
            await change_timeline(self._store, self._now(), lambda _: Timeline(began_at=self._now()))
        # If the response is lost, reopening the store reveals the outcome.
        with suppress(OutcomeUnknown):
            await self._store.apply(FinishImport(at=self._now(), import_id=self._id, store_id=store_id))
        await self._store.close()
        await self._store.open()
        if self._store.store_id != store_id:
            raise ImportMismatch(
                "the store's ID differs from the export's; check whether another process used the store"
            )
