"""Restores a path of a backup into the running node, through the importer."""

import io
import shlex
from collections import deque
from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import pairwise
from pathlib import Path
from urllib.parse import quote

from msgspec.structs import replace

from callfs import paths
from callfs.cli.connect import connect
from callfs.cli.files.failures import Failures
from callfs.cli.files.trees import join
from callfs.cli.importing.importer import import_tree
from callfs.cli.importing.node import Node
from callfs.cli.importing.plan import ImportOptions, is_private, mode_for
from callfs.cli.importing.source import Attributes, Content, Source, SourceEntry
from callfs.client.daemon import DaemonFailure
from callfs.config.schema import Config
from callfs.grants import settings_of
from callfs.metadata.export_format import InodeRecord
from callfs.metadata.file_digests import known_sha256
from callfs.metadata.system_attributes import of_content
from callfs.model import DEFAULT_CONTENT_TYPE, Inode
from callfs.offline.catalog import Catalog
from callfs.offline.content import Chunks, ContentReader
from callfs.offline.generation import read_manifest
from callfs.publishing import publication_of

_MAX_BUFFERED_BYTES = 4 << 20
"""Larger files are read twice, because the importer cannot start over with another copy."""


class _Entry(SourceEntry, frozen=True, kw_only=True):
    record: InodeRecord


class BackupSource(Source):
    """
    The selected path of a backup, with some of its ancestors but none of their other entries.

    :param top: the position of the source's root in the catalog's chain.
    :param is_top_restored: whether the root gets its time from the backup.
    :param is_exposed: whether a private directory above the root no longer protects it.
    """

    batch_size = 256
    verb = "Restored"

    def __init__(
        self,
        generation: Path,
        catalog: Catalog,
        reader: ContentReader,
        top: int,
        is_top_restored: bool,
        is_exposed: bool,
    ) -> None:
        self._generation = generation.absolute()
        self._manifest = read_manifest(generation)
        self._catalog = catalog
        self._reader = reader
        self._top = catalog.chain[top]
        self._is_top_restored = is_top_restored
        self._is_exposed = is_exposed
        self._next_in_chain = {each.inode.id: child for each, child in pairwise(catalog.chain)}

    def locate(self, path: str) -> str:
        return f"{self._generation}:{self._path(path)}"

    def identify(self, path: str) -> str:
        # The same directory name may refer to another backup later.
        return f"{self._manifest.store_id}@{self._manifest.at}:{self._path(path)}"

    def _path(self, path: str) -> str:
        return paths.join(self._top.inode.path, path) if path else self._top.inode.path

    def root(self) -> SourceEntry:
        entry = _entry("", self._top)
        mtime = entry.mtime if self._is_top_restored else None
        return replace(entry, mode=mode_for(entry, self._is_exposed), mtime=mtime)

    def children(self, directory: SourceEntry) -> Iterator[SourceEntry]:
        assert isinstance(directory, _Entry)
        inode = directory.record.inode
        only = self._next_in_chain.get(inode.id)
        for record in self._catalog.children(inode) if only is None else [only]:
            yield _entry(join(directory.path, paths.name(record.inode.path)), record)

    @contextmanager
    def open(self, file: SourceEntry) -> Iterator[Content]:
        assert isinstance(file, _Entry)
        inode, buffer = file.record.inode, io.BytesIO()

        def check(chunks: Chunks) -> None:
            nonlocal buffer
            if inode.size <= _MAX_BUFFERED_BYTES:
                buffer = io.BytesIO(b"".join(chunks))
            deque(chunks, 0)

        def read(size: int) -> bytes:
            nonlocal buffer
            if not (data := buffer.read(size)) and inode.size > _MAX_BUFFERED_BYTES:
                buffer = io.BytesIO(next(rest, b""))
                return buffer.read(size)
            return data

        with closing(self._reader.read(file.record, check)()) as rest:
            attributes = Attributes(inode.content_type or DEFAULT_CONTENT_TYPE, of_content(inode.headers))
            yield Content(replace(file, attributes=attributes), read)


def _entry(path: str, record: InodeRecord) -> _Entry:
    inode = record.inode
    return _Entry(
        path,
        is_directory=inode.is_directory,
        size=inode.size,
        mtime=inode.mtime,
        mode=inode.mode & 0o777,
        owner=inode.owner,
        sha256=known_sha256(inode),
        record=record,
    )


def restore_into_node(
    config: Config, generation: Path, catalog: Catalog, reader: ContentReader, overwrite: bool, failures: Failures
) -> None:
    """Restore the selected path. Missing ancestors are restored too, because they may be what kept it private."""
    chain = [each.inode for each in catalog.chain]
    directories = [each.path for each in chain if each.is_directory]
    with closing(Node(config)) as node:
        found = node.inspect(directories)
    existing = sum(each is not None for each in found)
    top = min(existing, len(directories) - 1)
    is_exposed = any(
        is_private(then.mode) and not (now is not None and is_private(now.mode) and now.owner == then.owner)
        for then, now in zip(chain[:top], found, strict=False)
    )
    source = BackupSource(generation, catalog, reader, top, top == existing or chain[-1].is_directory, is_exposed)
    import_tree(config, source, chain[top].path, ImportOptions(overwrite=overwrite, checksum=True), failures)
    _report_missing_grants(config, catalog, chain[top:-1] if top == existing else [], failures)


def _report_missing_grants(config: Config, catalog: Catalog, ancestors: list[Inode], failures: Failures) -> None:
    """Name the grants that the restored directories had and now lack. They may have been revoked on purpose."""
    daemon, selected = connect(config), catalog.chain[-1].inode
    pending = [*ancestors, selected] if selected.is_directory else list(ancestors)
    while pending:
        directory = pending.pop()
        if directory not in ancestors:
            pending += (each.inode for each in catalog.children(directory) if each.inode.is_directory)
        grants, publication = settings_of(directory).grants, publication_of(directory)
        was_published = publication != publication.ended()
        if not (grants or was_published):
            continue
        try:
            current = daemon.get(f"/v1/grants{quote(directory.path)}")["grants"]
        except DaemonFailure as failure:
            failures.add(
                OSError(f"its grants were not restored, and cannot be compared: {failure}"), directory.path
            )
            continue
        current = [each for each in current if each["directory"] == directory.path]
        if was_published and not any("source" in each for each in current):
            message = "its bucket policy and ACLs were not restored; unless they were ended, set them again"
            failures.add(OSError(message), directory.path)
        subjects = {each["subject"] for each in current if "source" not in each}
        for subject in sorted(grants.keys() - subjects):
            command = shlex.join(["callfs", "grant", directory.path, subject, grants[subject].label])
            failures.add(OSError(f"a grant was not restored; unless it was revoked, run: {command}"))
