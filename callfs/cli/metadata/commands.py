"""``callfs metadata``: exports the metadata of one store and imports it into another."""

from __future__ import annotations

import secrets
import sys
from typing import Any

import click
from twisted.internet.threads import deferToThreadPool
from twisted.python.threadpool import ThreadPool

from callfs.cli.metadata.export_file import STDIO, Batches, open_input, open_output, spool, validate_export
from callfs.cli.options import config_option
from callfs.cli.output import count_text
from callfs.cli.store_job import run_with_store
from callfs.daemon.process import wall_clock
from callfs.errors import CallFSError
from callfs.fs.display import display_path
from callfs.ids import is_blob_id
from callfs.metadata.export.copy_store import Import, ImportMismatch, export_metadata
from callfs.metadata.export.format import Counts
from callfs.metadata.export.reader import ExportReader, ExportUnreadable
from callfs.metadata.features import Feature
from callfs.metadata.interfaces import IMetadataStore, StoreUnusable
from callfs.offline.reporting import CommandFailed


@click.group()
@config_option
def metadata() -> None:
    """
    Migrate the metadata to another store, or find the file that owns a blob.

    Paths, attributes, links and queues can be migrated between any two store types (SQLite, PostgreSQL, Redis,
    Raft). File content stays where it is.
    """


@metadata.command("export")
@config_option
@click.argument("file", metavar="[FILE|-]", default=STDIO, type=click.Path(dir_okay=False, allow_dash=True))
def export_command(file: str) -> None:
    """
    Export the configured metadata store to FILE or to standard output.

    Each line is a JSON object, and the last line holds a checksum of the others. An existing FILE is never
    overwritten.

    Stop all daemons first, because later changes are not included in the export. With Raft, each node has its own
    copy and this node's copy is exported: stop all writes, run the export on the leader while its daemon is
    running, and then stop the daemons.

    Exit status: 0 on success, 1 on failure, 2 on a usage or configuration error.
    """

    async def job(store: IMetadataStore, reactor: Any, pool: ThreadPool) -> None:
        await store.open()
        statistics = await store.statistics()
        total = statistics.files + statistics.directories + statistics.links
        total += statistics.garbage + statistics.replications
        with open_output(file) as stream, _progress("Exporting", total) as bar:
            counts = await export_metadata(store, stream.write, wall_clock(), bar.update)
        click.echo(f"Exported {_format_counts(counts)}.", err=True)

    run_with_store("metadata export", job, read_only=True)


@metadata.command("import")
@config_option
@click.option("--again", is_flag=True, help="Discard an unfinished import and start over.")
@click.argument(
    "file", metavar="[FILE|-]", default=STDIO, type=click.Path(exists=True, dir_okay=False, allow_dash=True)
)
def import_command(file: str, again: bool) -> None:
    """
    Import FILE or standard input into the configured store, which must be empty.

    All records are read back and verified, and no daemon opens the store until that is done. The store takes on the
    identity of the exported store, so the nodes' data directories still match it.

    Exit status: 0 on success, 1 on failure, 2 on a usage or configuration error.
    """

    async def job(store: IMetadataStore, reactor: Any, pool: ThreadPool) -> None:
        with open_input(file) as stream:
            supports_all = store.supports(Feature.FORMAT_3)
            if file == STDIO and not supports_all:
                # Spool the input, because records that the store cannot hold must be detected before the import
                # starts.
                stream = await deferToThreadPool(reactor, pool, spool, stream)
            is_seekable = file != STDIO or not supports_all
            prescanned = await deferToThreadPool(reactor, pool, validate_export, stream) if is_seekable else None
            await store.open(importing=True)
            counts = await import_batches(store, Batches(stream), reactor, pool, prescanned, again)
        click.echo(f"Imported {_format_counts(counts)}.")

    run_with_store("metadata import", job, read_only=False)


@metadata.command("find")
@config_option
@click.argument("blob_id", metavar="BLOB")
def find_command(blob_id: str) -> None:
    """
    Print the path of the file that owns the blob BLOB.

    BLOB is the blob_id of a log event. The command can run while the daemon is running.

    Exit status: 0 if the path was printed, 1 on failure or if no file owns the blob, 2 on a usage or configuration
    error.
    """
    if not is_blob_id(blob_id):
        raise click.BadParameter(f"{blob_id!r} is not a valid blob ID", param_hint="BLOB")

    async def job(store: IMetadataStore, _reactor: Any, _pool: ThreadPool) -> None:
        await store.open()
        inode = await store.get_by_blob(blob_id)
        if inode is None:
            raise CommandFailed(
                f"no file references the blob {blob_id}; it was replaced or removed, or was never referenced"
            )
        click.echo(await display_path(store, inode.path))

    run_with_store("metadata find", job, read_only=True)


async def import_batches(
    store: IMetadataStore,
    batches: Batches,
    reactor: Any,
    pool: ThreadPool,
    prescanned: ExportReader | None,
    again: bool,
    retry_command: str = "callfs metadata import --again",
) -> Counts:
    """
    Import the records from ``batches``.

    :param prescanned: the reader that validated the whole export in advance, if there was one.
    :param again: whether to discard the remains of an unfinished import.
    :param retry_command: the command to suggest after a failure.
    """
    # Read the first batch before starting, so that input that is not an export leaves the store untouched.
    records = await deferToThreadPool(reactor, pool, batches.next)
    reader = batches.reader
    importer = Import(store, now=wall_clock, token_bytes=secrets.token_bytes)
    if prescanned is None:
        await importer.begin(again)
    else:
        await importer.begin(again, prescanned.required_feature)
    try:
        with _progress("Importing", None if prescanned is None else prescanned.tally.counts.all) as bar:
            while records:
                await importer.add(records)
                bar.update(len(records))
                records = await deferToThreadPool(reactor, pool, batches.next)
        with _progress("Checking", reader.tally.counts.all) as bar:
            await importer.check(reader.tally, bar.update)
        await importer.finish(reader.header.store_id)
    except (CallFSError, StoreUnusable, ExportUnreadable, ImportMismatch) as error:
        raise CommandFailed(
            f"{error}. The import is incomplete, and no daemon will use this store. Fix the cause, then run "
            f"'{retry_command}'"
        ) from error
    return reader.tally.counts


def _progress(label: str, total: int | None) -> Any:
    return click.progressbar(
        length=total or 0, label=label, file=sys.stderr, show_pos=True, hidden=not total or not sys.stderr.isatty()
    )


def _format_counts(counts: Counts) -> str:
    parts = (
        count_text(counts.inodes, "file or directory", "files and directories"),
        count_text(counts.links, "link"),
        count_text(counts.garbage, "garbage queue entry", "garbage queue entries"),
        count_text(counts.condemned, "condemned blob"),
        count_text(counts.instances, "node"),
        count_text(counts.replications, "pending replica"),
    )
    return ", ".join((*parts, count_text(counts.records, "other record")) if counts.records else parts)
