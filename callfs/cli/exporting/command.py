"""``callfs export``: writes the files of a node to a directory, without its daemon."""

import os
import resource
import secrets
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from pathlib import Path

import click

from callfs import paths
from callfs.backends.localfs.root import DataDirectory
from callfs.cli.exporting.services import running_services
from callfs.cli.files.failures import Failures, UsageFailure, continuing, report_failures
from callfs.cli.files.progress import ProgressMeter
from callfs.cli.interrupt import cleanup_on_signal, exit_on_signals
from callfs.cli.json_report import json_report, record
from callfs.cli.keys import command_keys, key_file_option, keys_as_usage
from callfs.cli.options import config_option, config_path, load_configuration
from callfs.cli.running_daemon import running_pid
from callfs.config.schema import Config
from callfs.errors import InvalidPath
from callfs.metadata.storage.encryption import encryption_of
from callfs.offline.catalog import Catalog, StoreCatalog
from callfs.offline.content import ContentReader
from callfs.offline.generation import BLOBS, IDENTITY, MANIFEST
from callfs.offline.keys import confirm_directory
from callfs.offline.tree_writer import TreeWriter
from callfs.runtime.disk_check import require_disk
from callfs.runtime.file_status import exists, is_directory, is_file


def _canonical(_context: click.Context, _parameter: click.Parameter, value: str | None) -> str | None:
    if value == "":
        raise click.BadParameter("it is empty; use / for all files")
    try:
        return None if value is None else paths.canonical(value)
    except InvalidPath as error:
        raise click.BadParameter(str(error)) from error


def _with_blobs(_context: click.Context, _parameter: click.Parameter, value: Sequence[Path]) -> Sequence[Path]:
    for each in value:
        if not exists(each / "identity.json") and not exists(each / "backup.json"):
            raise click.BadParameter(f"{each} is neither a data directory nor a single backup")
    return value


path_option = click.option(
    "--path", metavar="PATH", callback=_canonical, help="Select only this file or directory."
)
data_dir_option = click.option(
    "--data-dir",
    "data_dirs",
    metavar="DIR",
    multiple=True,
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    callback=_with_blobs,
    help="Also look for content in this data directory or backup, such as another node's. Can be repeated.",
)


@click.command()
@config_option
@path_option
@data_dir_option
@key_file_option
@click.argument("directory", type=click.Path(file_okay=False, readable=False, path_type=Path))
@json_report()
def export(directory: Path, path: str | None, data_dirs: Sequence[Path]) -> None:
    """
    Write the files of a stopped node to DIRECTORY as ordinary files, with their times and private modes.

    Content is read from the node's disk, the bucket and the other nodes that are running, and is verified against
    its SHA-256. A file that cannot be read or written is reported and skipped. Nothing in DIRECTORY is overwritten.
    If the command is interrupted, run it again to resume. The parent of DIRECTORY must exist.

    Exit status: 0 on success, 2 on a usage or configuration error, 3 if PATH or the parent does not exist, 4 if
    access is denied, 5 if names are already taken in DIRECTORY, 1 on any other failure.
    """
    config: Config = load_configuration(config_path(), warn=False).config
    path, root = path or paths.ROOT, config.backend.localfs_root_path
    exit_on_signals("export")
    with report_failures("export") as failures, keys_as_usage():
        refuse_overlap(directory, [*config.data_paths(), *data_dirs])
        keys = command_keys(config)
        for each in (root, *data_dirs):
            confirm_directory(keys, each)
        if running_pid(config) is not None:
            failures.note("the daemon is running, so files that change during the export may be left out")
        with running_services(config, keys) as services:
            identity = None if root is None else services.call(DataDirectory(root, secrets.token_bytes).identity)
            store = services.open_store(None if identity is None else identity.store_id)
            if not config.raft_metadata and len(services.call(store.instances)) > 1:
                failures.note("other nodes share the metadata; files that they change meanwhile may be left out")
            catalog = StoreCatalog(services.call, store, path)
            keys.confirm(encryption_of(catalog.chain[0].inode).fingerprints)
            if catalog.chain[-1].inode.path != path:
                raise FileNotFoundError(f"{path} does not exist")
            reader = ContentReader([*filter(None, [root]), *data_dirs], services, keys=keys)
            write_tree(catalog, reader, directory, failures)


def write_tree(catalog: Catalog, reader: ContentReader, directory: Path, failures: Failures) -> None:
    """Write a catalog to a directory, and print a summary."""
    require_disk(directory, remember=True)
    # The writer holds a descriptor for each level of the tree.
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    writer = TreeWriter(catalog, reader, TerminalObserver(failures))
    writer.write(directory)
    if writer.ignores_modes:
        failures.add(OSError(f"the file system of {directory} does not keep private files private"))
    record(copied=writer.written.count, bytes=writer.written.size, unchanged=writer.unchanged.count)
    click.echo(f"Wrote and verified {writer.written} in {directory}.")
    if writer.unchanged.count:
        click.echo(f"It already had {writer.unchanged}.")
    if failures:
        failures.note(
            "the result is incomplete, as listed above; a directory that is listed was skipped with its entries. "
            "Fix the cause and run the command again"
        )


def refuse_overlap(target: Path, protected: Iterable[Path]) -> None:
    """
    Check that a target neither contains nor is in any of the given paths, also through symlinks and bind mounts.

    The target must not be in any other data directory or backup either.

    :raises UsageFailure: it does.
    """
    real = Path(os.path.realpath(target))
    others = [
        each
        for each in (real, *real.parents)
        if is_directory(each / BLOBS) and any(is_file(each / name) for name in (IDENTITY, MANIFEST))
    ]
    for each in (*protected, *others):
        for inner, outer in ((target, each), (each, target)):
            real = Path(os.path.realpath(inner))
            for ancestor in (real, *real.parents):
                with suppress(OSError):
                    if ancestor.samefile(outer):
                        raise UsageFailure(f"{target} overlaps {each}; choose a directory outside of it")


class TerminalObserver(ProgressMeter):
    """The :class:`callfs.offline.tree_writer.Observer` that shows a progress meter and collects failures."""

    def __init__(self, failures: Failures) -> None:
        super().__init__()
        self._failures = failures

    def continuing(self, path: str) -> AbstractContextManager[None]:
        return continuing(self._report, path)

    def _report(self, error: Exception, path: str) -> None:
        if isinstance(error, OSError) and error.strerror:
            error = OSError(error.errno, error.strerror)  # its file name is relative or temporary
        self.print_above(partial(self._failures.add, error, paths.shortened(path)))

    @contextmanager
    def running(self, cleanup: Callable[[], None]) -> Iterator[None]:
        with self, cleanup_on_signal(cleanup):
            yield
