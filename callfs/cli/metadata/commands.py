"""``callfs metadata``: exports the metadata of one store and imports it into another."""

import os
import sys
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any, BinaryIO

import click
from twisted.internet.threads import deferToThreadPool
from twisted.python.threadpool import ThreadPool

from callfs.cli.interrupt import cleanup_on_signal
from callfs.cli.keys import command_keys
from callfs.cli.options import config_option, config_path, load_configuration
from callfs.cli.output import count_text
from callfs.cli.store_job import TERMINAL, job_environment, run_with_store
from callfs.config.schema import Config
from callfs.daemon.process import wall_clock
from callfs.fs.changes.position import exported_record, read_position
from callfs.ids import is_blob_id
from callfs.metadata.export.copy_store import encryption_in, export_metadata
from callfs.metadata.export.reader import ExportReader
from callfs.metadata.export_format import Counts, InodeRecord, InstanceRecord, Record, batch_records
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.timeline import read_timeline
from callfs.model import ROOT_INODE_ID
from callfs.offline.catalog import FileFinder, read_records
from callfs.offline.generation import NoBackup, read_identity
from callfs.offline.keys import confirm_store
from callfs.offline.new_store import NewStore
from callfs.offline.reporting import CommandFailed
from callfs.runtime.disk_check import require_disk
from callfs.runtime.durable_files import sync_directory
from callfs.storage.display import display_path

STDIO = "-"
"""The file name that stands for standard input or output."""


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

    The export is not encrypted, even if the store's content is. Use 'callfs backup' for an encrypted copy.

    Exit status: 0 on success, 1 on failure or if a file is damaged, 2 on a usage or configuration error.
    """

    keys = command_keys(None)

    async def job(store: IMetadataStore, reactor: Any, pool: ThreadPool) -> None:
        await store.open()
        encryption = await confirm_store(keys, store)
        statistics = await store.statistics()
        total = statistics.files + statistics.directories + statistics.links
        total += statistics.garbage
        finder = FileFinder(keys)
        with open_output(file) as stream, TERMINAL.progress("Exporting", total) as advance:
            counts = await export_metadata(
                store,
                stream.write,
                wall_clock(),
                advance,
                finder.file_of,
                lambda each: keys.confirm(each.fingerprints),
                exported_record(await read_position(store)),
            )
        click.echo(f"Exported {_format_counts(counts)}.", err=True)
        if encryption.fingerprints:
            TERMINAL.warn(
                "The export is not encrypted: names, owners and digests are in the clear, and inline files are as "
                "they are stored. Importing it needs the key file."
            )
        if store.may_rewind and (await read_timeline(store)).is_alarming:
            TERMINAL.warn(
                "This store has lost commits, and the export does not include that alarm. After an import, repeat "
                "recent revocations and run 'callfs fsck --adopt-unclaimed'."
            )
        _fail_if_damaged(finder, "The export is complete and can be imported")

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

    Exit status: 0 on success, 1 on failure or if a file is damaged, 2 on a usage or configuration error.
    """

    keys = command_keys(None)

    async def job(store: IMetadataStore, reactor: Any, pool: ThreadPool) -> None:
        with open_input(file) as stream:
            is_seekable = file != STDIO
            check = partial(_check_node_id, load_configuration(config_path(), warn=False).config)
            prescanned = (
                await deferToThreadPool(reactor, pool, validate_export, stream, check) if is_seekable else None
            )
            if not is_seekable:  # a store that is in use must be reported before the command waits for input
                await store.open(importing=True)
            reader, finder, environment = ExportReader(), FileFinder(keys), job_environment(reactor, pool)

            def checked(record: Record) -> Record:
                if isinstance(record, InodeRecord) and record.inode.id == ROOT_INODE_ID:
                    keys.confirm(encryption_in([record]).fingerprints, "the export")
                finder.file_of(record)
                return record

            batches = batch_records(map(checked, read_records(stream, reader)))
            # Read the first batch before starting, so that input that is not an export leaves the store untouched.
            first = await environment.in_thread(next, batches, ())
            if is_seekable:
                await store.open(importing=True)
            new = NewStore(store, environment, "callfs metadata import --again")
            await new.begin(again)
            total = None if prescanned is None else prescanned.counts.all
            await new.fill(chain(first, chain.from_iterable(batches)), total)
            await new.finish(reader.header.store_id, reader.commands)
        click.echo(f"Imported {_format_counts(reader.counts)}.")
        _fail_if_damaged(finder, "The store is ready for use")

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


def _check_node_id(config: Config, record: Record) -> None:
    """Refuse to start a Raft log, which keeps its node's ID, under an ID that the data directory rejects."""
    root, own = config.backend.localfs_root_path, config.instance_discovery.instance_id
    if not (isinstance(record, InstanceRecord) and config.raft_metadata and root is not None):
        return
    with suppress(NoBackup):
        if record.instance.id != own and record.instance.root_id == read_identity(root).root_id:
            raise CommandFailed(
                f"{root} belongs to node {record.instance.id}, but this node is named {own}; set "
                f"instance_discovery.instance_id to {record.instance.id}. Nothing was changed"
            )


def _fail_if_damaged(finder: FileFinder, outcome: str) -> None:
    for path in finder.damaged:
        TERMINAL.warn(f"damaged (inline): {path}")
    if finder.damaged:
        files = count_text(len(finder.damaged), "file")
        raise CommandFailed(f"the content of {files} is damaged, as listed above. {outcome}")


def _format_counts(counts: Counts) -> str:
    parts = (
        count_text(counts.inodes, "file or directory", "files and directories"),
        count_text(counts.links, "link"),
        count_text(counts.garbage, "garbage queue entry", "garbage queue entries"),
        count_text(counts.condemned, "condemned blob"),
        count_text(counts.instances, "node"),
    )
    return ", ".join((*parts, count_text(counts.records, "other record")) if counts.records else parts)


@contextmanager
def open_output(name: str) -> Iterator[BinaryIO]:
    """
    Create a file that only its owner can read. It is synced after the block, or removed if the block fails.

    :raises OSError: the file cannot be written. An existing file raises ``FileExistsError``.
    """
    if name == STDIO:
        with _open_stdout() as stream:
            yield stream
        return
    require_disk(name)
    descriptor = os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    try:
        with cleanup_on_signal(lambda: os.unlink(name)), open(descriptor, "wb") as file:
            yield file
            file.flush()
            os.fsync(file.fileno())
        sync_directory(str(Path(name).resolve().parent))
    except BaseException:
        with suppress(OSError):
            os.unlink(name)
        raise


@contextmanager
def _open_stdout() -> Iterator[BinaryIO]:
    try:
        yield sys.stdout.buffer
        sys.stdout.buffer.flush()
    except OSError:
        # The reader is gone. Redirect the buffered data so that the flush at interpreter exit does not fail again.
        devnull = os.open(os.devnull, os.O_WRONLY)
        os.dup2(devnull, sys.stdout.fileno())
        os.close(devnull)
        raise


@contextmanager
def open_input(name: str) -> Iterator[BinaryIO]:
    """
    Open the file for reading.

    :raises OSError: the file cannot be opened.
    """
    if name == STDIO:
        yield sys.stdin.buffer
        return
    with open(name, "rb") as file:
        yield file


def validate_export(stream: BinaryIO, check: Callable[[Record], None]) -> ExportReader:
    """
    Validate a whole export before it is used, then rewind the stream. This call blocks.

    :param check: called with each record.
    :return: the reader, which holds the export's header and totals.
    :raises callfs.metadata.export.reader.ExportUnreadable: the export is invalid.
    :raises OSError: the stream cannot be read.
    """
    reader = ExportReader()
    deque(map(check, read_records(stream, reader)), 0)
    stream.seek(0)
    return reader
