"""
Builds one consistent tree from the remains of a store. Methods block.

Only an intact, current row gives access. Three rules follow from that:

- An entry without such a row is *closed*: it belongs to root, is private, and has no grants. The backup may supply
  its other attributes, but not these, because they may have changed since.
- An entry whose place is unknown, or is known only from the backup, is *adrift*. It may have been deleted, so the
  grants and links at and below it are dropped. If it has no place, it goes to the closed directory ``/recovered``.
- A retained item is judged by its former ancestors, so it is closed if one of them may be lost.
"""

import secrets
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import chain
from typing import Any

import msgspec
from msgspec.structs import replace

from callfs import paths
from callfs.encryption.keys import Fingerprints
from callfs.grants import ACCESS_ATTRIBUTE, DirectoryAccess, encode_settings, settings_of
from callfs.ids import new_inode_id
from callfs.metadata.buckets.versioning import VERSIONS
from callfs.metadata.export.reader import record_problem
from callfs.metadata.export_format import GarbageRecord, InodeRecord
from callfs.metadata.history.authors import edits_of, last_move
from callfs.metadata.history.items import HIDDEN_DIRECTORIES, Kind, index_name, retained_of
from callfs.metadata.history.policy import own_history, root_defaults, with_history
from callfs.metadata.sql.rows import inode_from_row
from callfs.metadata.sql.walk import Entry, walk, walk_all
from callfs.metadata.sqlite.rows import pack_id
from callfs.metadata.storage.encryption import NO_ENCRYPTION, Encryption, encryption_of, with_encryption
from callfs.metadata.storage.policy import NEW_STORE_POLICY, own_policy, with_policy
from callfs.metadata.storage.stored import recorded
from callfs.metadata.storage.topology import topology_of
from callfs.metadata.system_attributes import (
    RETAINED,
    Trait,
    names_with,
    with_attribute,
)
from callfs.model import (
    FIRM_ID,
    HISTORY_ID,
    REMOVED_INODE_ID,
    ROOT_INODE,
    ROOT_INODE_ID,
    ROOT_USER,
    BlobRef,
    Inode,
    InodeType,
    LocalPlacement,
    S3Placement,
)
from callfs.offline.catalog import File
from callfs.offline.salvage.file_content import DAMAGED, ContentFinder, Doubt
from callfs.offline.salvage.recovered_tree import RECOVERED, hash_id
from callfs.offline.salvage.remains import BLOB_INDEX, NAME_INDEX, Remains, scratch_database
from callfs.publishing import PUBLISHED_ATTRIBUTE, Publication, publication_of
from callfs.storage.display import ExportedPaths

_TABLES = """
CREATE TABLE entries (id PRIMARY KEY, parent, name, is_directory, data, UNIQUE (parent, name));
CREATE TABLE placed (id PRIMARY KEY) WITHOUT ROWID;
CREATE TABLE adrift (id PRIMARY KEY) WITHOUT ROWID;
CREATE TABLE removed (id PRIMARY KEY) WITHOUT ROWID;
CREATE TABLE garbage (data)
"""
_MARK_TREES = """WITH RECURSIVE tree (id) AS ({} UNION SELECT e.id FROM tree JOIN entries e ON e.parent = tree.id)
    INSERT OR IGNORE INTO {} SELECT id FROM tree"""
_INVALID = (ValueError, TypeError, msgspec.DecodeError)
_GARBAGE_DELAY_MICROSECONDS = 7 * 24 * 3600 * 1_000_000

CLOSED = "permissions lost, now private to root"
MOVED = "place lost"


class _Item(msgspec.Struct, frozen=True):
    """
    An entry and what was lost of it. The last segment of the inode's path is its name.

    :param is_closed: whether its permissions were replaced, so that only administrators can access it.
    :param is_outdated: whether its content may be an earlier one.
    """

    inode: Inode
    notes: tuple[str, ...] = ()
    data: bytes = b""
    is_closed: bool = False
    is_outdated: bool = False


_decode = msgspec.msgpack.Decoder(_Item).decode


class SalvagedTree:
    """
    The salvaged files and directories. Call :meth:`build`, and then iterate over :meth:`records` once.

    :param lose: called with a message for each loss.
    :ivar files: the number of files that were salvaged.
    :ivar has_gaps: whether entries may be lost without a trace.
    :ivar enabled_key: the key that was made active because the store's own choice is lost, or 0.
    :ivar has_recovered: whether the directory for entries without a place was needed.
    """

    def __init__(self, remains: Remains, finder: ContentFinder, now: int, lose: Callable[[str], None]) -> None:
        self.files = 0
        self.has_gaps = {"inodes", NAME_INDEX} <= remains.incomplete
        self.has_recovered = False
        self.enabled_key = 0
        self._remains = remains
        self._finder = finder
        self._now = now
        self._lose = lose
        self._execute = scratch_database(_TABLES).execute
        self._recovered_id = new_inode_id(now, secrets.token_bytes)

    def build(self, default_keep: int, keeps_writers: bool, fingerprints: Fingerprints) -> None:
        """
        Merge all sources.

        :param default_keep: the root's ``keep`` in seconds, if its policy is lost.
        :param keeps_writers: whether a file that only a label describes belongs to its writer instead of root.
        :param fingerprints: the keys that any of the sources has used.
        """
        self._add_known_entries()
        has_only_labels = not self._execute("SELECT 1 FROM entries LIMIT 1").fetchall()
        root = self._get(ROOT_INODE_ID)
        self._add_top(default_keep, has_only_labels)
        self._record_keys(NO_ENCRYPTION if root is None else encryption_of(root.inode), fingerprints)
        self._attach_content()
        self._connect()
        self._check_items()
        self._add_labeled(has_only_labels, keeps_writers)
        self._execute(_MARK_TREES.format("SELECT id FROM adrift", "adrift"))

    def in_place(self, inode_id: str) -> Inode | None:
        """Return an entry of the new tree, unless it is adrift. Its path is only its name."""
        item = self._get(inode_id)
        if item is None or self._is("adrift", inode_id) or self._is("removed", inode_id) or item.is_outdated:
            return None
        return item.inode if item.inode.is_directory or item.inode.blob is not None else None

    def is_removed(self, inode_id: str) -> bool:
        """Return whether an entry was about to be deleted."""
        return self._is("removed", inode_id)

    def _is(self, table: str, inode_id: str) -> bool:
        return bool(self._execute(f"SELECT 1 FROM {table} WHERE id = ?", (inode_id,)).fetchall())  # noqa: S608

    def _get(self, inode_id: str) -> _Item | None:
        rows = self._execute("SELECT data FROM entries WHERE id = ?", (inode_id,)).fetchall()
        return _decode(rows[0][0]) if rows else None

    def _select(self, condition: str) -> Iterator[_Item]:
        """Yield the entries that meet a condition. The caller may change and add entries meanwhile."""
        query = f"SELECT rowid, data FROM entries NOT INDEXED WHERE rowid > ? AND {condition} ORDER BY 1 LIMIT 1"  # noqa: S608
        position = 0
        while rows := self._execute(query, (position,)).fetchall():
            position = rows[0][0]
            yield _decode(rows[0][1])

    def _is_taken(self, inode: Inode) -> bool:
        query = "SELECT 1 FROM entries WHERE parent = ? AND name = ? AND id <> ?"
        return bool(self._execute(query, (inode.parent_id, paths.name(inode.path), inode.id)).fetchall())

    def _put(self, item: _Item) -> None:
        """Add or change an entry. If its name is taken or invalid, it has no parent for now."""
        inode = item.inode
        parent = inode.parent_id if _is_valid(inode) and not self._is_taken(inode) else None
        self._execute(
            "INSERT INTO entries VALUES (?1, ?2, ?3, ?4, ?5) ON CONFLICT (id) DO UPDATE SET parent = ?2, "
            "name = ?3, data = ?5",
            (inode.id, parent, paths.name(inode.path), inode.is_directory, msgspec.msgpack.encode(item)),
        )

    def _blank(self, inode_id: str, is_directory: bool) -> Inode:
        """Return a closed entry without a place."""
        kind, mode = (InodeType.DIRECTORY, 0o700) if is_directory else (InodeType.FILE, 0o600)
        at = self._now
        return replace(
            ROOT_INODE,
            id=inode_id,
            path=f"/{inode_id}",
            parent_id="",
            type=kind,
            mode=mode,
            mtime=at,
            ctime=at,
            created_at=at,
        )

    def _is_new(self, inode_id: str) -> bool:
        is_reserved = inode_id in (ROOT_INODE_ID, REMOVED_INODE_ID, *HIDDEN_DIRECTORIES.values())
        return len(inode_id) == len(ROOT_INODE_ID) and not is_reserved and not self._is("entries", inode_id)

    def _add_known_entries(self) -> None:
        remains = self._remains
        for row in remains.rows("inodes"):
            (parent, name, key), inode = row[:3], None
            with suppress(*_INVALID):
                inode = _inode_of(row)
            if inode is None or "/" in name or not _is_valid(inode):
                self.has_gaps |= NAME_INDEX in remains.incomplete and key.hex() != REMOVED_INODE_ID
                continue
            # A page that missed a write is well-formed, but contradicts the index.
            indexed = remains.find(NAME_INDEX, key)
            is_confirmed = indexed == [[key, parent, name]] or (not indexed and NAME_INDEX in remains.incomplete)
            if is_confirmed and not remains.doubt:
                self._put(_Item(inode))
            elif self._is_new(inode.id):
                self._put_adrift(_closed(_Item(inode)))
        for key, parent, name in remains.rows(NAME_INDEX):
            if self._is_new(key.hex()):
                saved = remains.saved("id", key.hex())
                is_file = remains.find("blobs", key) or remains.find(BLOB_INDEX, key)
                inode = self._blank(key.hex(), not is_file) if saved is None else _without_content(saved.inode)
                if inode.parent_id != parent.hex():
                    inode = with_attribute(inode, RETAINED, None)
                self._put(_closed(_Item(replace(inode, parent_id=parent.hex(), path=f"/{name}"))))
        for inode in remains.all_saved() if self.has_gaps else ():
            if self._is_new(inode.id):
                self._put_adrift(_closed(_Item(_without_content(inode))))
        for key, *_ in remains.rows("blobs"):
            # Content on a disk is left to its label, which has a path.
            blob = self._finder.from_rows(key.hex()) if self._is_new(key.hex()) else None
            if blob is not None and not self._finder.is_on_disks(blob):
                self._put(_Item(self._blank(key.hex(), False)))

    def _put_adrift(self, item: _Item) -> None:
        self._put(item)
        self._execute("INSERT OR IGNORE INTO adrift VALUES (?)", (item.inode.id,))

    def _add_top(self, default_keep: int, has_only_labels: bool) -> None:
        """Add the root and the hidden directories, unless they have survived."""
        if not self._is("entries", ROOT_INODE_ID):
            saved = self._remains.saved("id", ROOT_INODE_ID)
            new = with_history(with_policy(ROOT_INODE, NEW_STORE_POLICY), root_defaults(default_keep))
            root = new if saved is None else saved.inode
            if has_only_labels:
                self._put(_Item(root))
            else:
                root = with_attribute(root, ACCESS_ATTRIBUTE, encode_settings(DirectoryAccess({}, False)))
                self._put(_Item(root, ("grants and policies lost, and only administrators may create entries",)))
        for path, inode_id in HIDDEN_DIRECTORIES.items():
            if not self._is("entries", inode_id):
                self._put(_Item(replace(ROOT_INODE, id=inode_id, path=path)))

    def _record_keys(self, survived: Encryption, fingerprints: Fingerprints) -> None:
        """Enable the newest key unless the root's state has survived, so that plaintext is never a surprise."""
        if not fingerprints.keys() <= survived.fingerprints.keys():
            root, self.enabled_key = self._get(ROOT_INODE_ID), max(fingerprints)
            assert root is not None
            encryption = Encryption(dict(sorted(fingerprints.items())), self.enabled_key)
            self._put(replace(root, inode=with_encryption(root.inode, encryption)))

    def _attach_content(self) -> None:
        finder = self._finder
        for item in self._select("NOT is_directory"):
            if (blob := finder.from_rows(item.inode.id, needs_all=True)) is not None and finder.claim(blob):
                self._put(self._with_content(item, blob, None))
        finder.survey()
        for item in self._select("NOT is_directory"):
            if item.inode.blob is None and (found := finder.substitute(item.inode)) is not None:
                self._put(self._with_content(item, *found))
        for _, blob_id, _ in self._remains.rows("contents") if "blobs" in self._remains.incomplete else ():
            if (
                (blob := finder.inline(blob_id)) is not None
                and not finder.labeled.has(blob_id)
                and finder.claim(blob)
            ):
                self._put(self._with_content(_Item(self._blank(hash_id(blob_id), False)), blob, Doubt.UNVERIFIED))

    def _with_content(self, item: _Item, blob: BlobRef, doubt: Doubt | None) -> _Item:
        is_outdated = doubt is Doubt.OUTDATED
        content_id = None if is_outdated else item.inode.content_id
        inode = replace(item.inode, blob=blob, content_id=content_id or hash_id(blob.id))
        if content_id is None:
            # These attributes may describe other content.
            saved = self._remains.saved("id", inode.id)
            is_same = not is_outdated and saved is not None and saved.inode.blob == blob
            for name in () if is_same else names_with(Trait.DESCRIBES_BYTES):
                inode = with_attribute(inode, name, None)
        notes = (*item.notes, doubt.value) if doubt else item.notes
        item = _Item(inode, notes, is_closed=item.is_closed, is_outdated=item.is_outdated or is_outdated)
        return _closed(item) if is_outdated else item  # the earlier content may have been private

    def _connect(self) -> None:
        """Give every entry a path."""
        self._execute(_MARK_TREES.format("SELECT ?", "removed"), (REMOVED_INODE_ID,))
        for item in self._select("parent IS NOT NULL"):
            if self._is_new(item.inode.parent_id):
                self._put(_Item(self._blank(item.inode.parent_id, True)))
        self._execute(
            "UPDATE entries SET parent = NULL WHERE parent IN (SELECT id FROM entries WHERE NOT is_directory)"
        )
        self._execute(_MARK_TREES.format("VALUES (?), (?)", "placed"), (ROOT_INODE_ID, REMOVED_INODE_ID))
        # What remains after the tops of the detached trees is in a cycle.
        for condition in ("parent IS NULL", "NOT EXISTS (SELECT 1 FROM placed WHERE id = entries.id)"):
            for item in self._select(condition):
                self._move_to_recovered(item)
                self._execute(_MARK_TREES.format("SELECT ?", "placed"), (item.inode.id,))

    def _recovered(self) -> str:
        """Create the directory for entries without a place, and return its ID. An existing one may be readable."""
        if not self.has_recovered:
            self.has_recovered, number = True, 1
            inode = replace(self._blank(self._recovered_id, True), parent_id=ROOT_INODE_ID, path=RECOVERED)
            while self._is_taken(inode):
                inode = replace(inode, path=f"{RECOVERED}-{(number := number + 1)}")
            self._put_adrift(_Item(inode))
            self._execute("INSERT INTO placed VALUES (?)", (inode.id,))
        return self._recovered_id

    def _move_to_recovered(self, item: _Item) -> None:
        inode, was = item.inode, paths.name(item.inode.path)
        if RETAINED in (inode.headers or ()):
            was = retained_of(inode).path
        inode = replace(with_attribute(inode, RETAINED, None), parent_id=self._recovered(), path=f"/{inode.id}")
        self._put(
            replace(item, inode=inode, notes=(*item.notes, MOVED if was == inode.id else f"{MOVED}, was {was}"))
        )

    def _check_items(self) -> None:
        self._execute(_MARK_TREES.format("SELECT id FROM adrift", "adrift"))
        for item in self._select(f"parent IN ('{HISTORY_ID}', '{FIRM_ID}')"):
            retained = retained_of(item.inode)
            is_exposed = any(
                self._is("adrift", each) or (self.has_gaps and not self._is("entries", each))
                for each in retained.ancestor_ids
            )
            if retained.kind is Kind.VERSION:
                # Its record and its path decide the permissions on an S3 version.
                key = VERSIONS.prefix + index_name(retained.path, retained.position)
                if is_exposed or item.is_closed or self.has_gaps or not self._remains.find("records", key):
                    self._move_to_recovered(item)
            elif is_exposed:
                self._put_adrift(_closed(item))

    def _add_labeled(self, at_their_paths: bool, keeps_writers: bool) -> None:
        """Add the content that only labels describe. Beside other entries, even its names must stay private."""
        if not self._finder.labeled.arrange():
            return
        tops = {ROOT_INODE_ID: ROOT_INODE_ID}
        if not at_their_paths:
            tops = dict.fromkeys((ROOT_INODE_ID, hash_id(RECOVERED)), self._recovered())
        for record in self._finder.labeled.records(self._now, has_grants=keeps_writers):
            if isinstance(record, GarbageRecord):
                self._execute("INSERT INTO garbage VALUES (?)", (msgspec.msgpack.encode(record.blob),))
            elif (inode := record.inode).id not in tops and (inode.blob is None or self._finder.claim(inode.blob)):
                # The IDs derive from the paths, so an earlier rebuild may have used them.
                own, parent = (
                    tops.get(each) or hash_id(self._recovered_id + each) for each in (inode.id, inode.parent_id)
                )
                inode = replace(inode, id=own, parent_id=parent, path=f"/{paths.name(inode.path)}")
                item = _Item(replace(inode, path=f"/{own}") if self._is_taken(inode) else inode, (), record.content)
                self._put(item if keeps_writers else _closed(item))

    def records(self) -> Iterator[InodeRecord | GarbageRecord]:
        """Yield the entries, with parents before their children, and then the garbage. Report their losses."""
        exported = ExportedPaths()
        for position in chain([ROOT_INODE], walk_all(self._below)):
            item = self._get(position.id)
            assert item is not None
            inode, notes = replace(item.inode, path=position.path), list(item.notes)
            if (access := settings_of(inode)).grants and self._is("adrift", inode.id):
                inode = with_attribute(inode, ACCESS_ATTRIBUTE, encode_settings(replace(access, grants={})))
                notes.append(f"grants removed ({_describe_grants(access)})")
            if _unpublished(inode) != inode and self._is("adrift", inode.id):
                inode = _unpublished(inode)
                notes.append("bucket policy and ACLs removed")
            file = File(inode, exported.former(inode), item.data)
            if inode.is_directory:
                yield file.record
            elif inode.blob is None:
                notes = ["lost"]
            else:
                record, is_readable = self._finder.complete(file)
                notes += [] if is_readable else [DAMAGED]
                self.files += is_readable
                yield record
            for note in notes:
                self._lose(f"{note}: {file.path}")
        for blob in self._garbage():
            garbage = GarbageRecord(blob=blob, not_before_at=self._now + _GARBAGE_DELAY_MICROSECONDS)
            if record_problem(garbage) is None:
                yield garbage

    def _below(self, path: str, inode_id: str) -> Iterator[Inode]:
        def children(parent: str, after: str, limit: int) -> list[Entry]:
            query = (
                "SELECT name, id, is_directory, data FROM entries WHERE parent = ? AND name > ? ORDER BY 1 LIMIT ?"
            )
            return [Entry(*row) for row in self._execute(query, (parent, after, limit))]

        for found, entry in walk(children, lambda _parent, _names: (), (path, inode_id), "", None):
            yield replace(_decode(entry.row).inode, path=found)

    def _garbage(self) -> Iterator[BlobRef]:
        for item in self._select("EXISTS (SELECT 1 FROM removed WHERE id = entries.id)"):
            yield from () if item.inode.blob is None else item.inode.blob.stored_blobs()
        surplus = (msgspec.msgpack.decode(data, type=BlobRef) for (data,) in self._execute("SELECT * FROM garbage"))
        queued = (
            BlobRef(blob_id, size, sha256, LocalPlacement(node) if node else S3Placement())
            for _, blob_id, _, node, size, sha256, _ in self._remains.rows("garbage")
        )
        yield from filter(self._finder.claim, chain(surplus, queued))


def recorded_keys(remains: Remains) -> Fingerprints:
    """Return the fingerprints in the root's row, if that is readable."""
    for row in remains.find("inodes", pack_id(ROOT_INODE_ID)):
        with suppress(*_INVALID):
            return encryption_of(_inode_of(row)).fingerprints
    return {}


def _inode_of(row: list[Any]) -> Inode:
    parent, name, key, *columns, headers, _ = row
    return inode_from_row((key, parent, name, *columns, *[None] * 6, headers, None), f"/{name}")


def _without_content(saved: Inode) -> Inode:
    return replace(saved, path=f"/{paths.name(saved.path)}", blob=None, content_id=None)


def _closed(item: _Item) -> _Item:
    """Return an entry that only administrators can access, with a note of the permissions that it last had."""
    inode, note = item.inode, CLOSED
    if item.is_closed:
        return item
    if (grants := _describe_grants(settings_of(inode))) or inode.owner != ROOT_USER or inode.mode & 0o077:
        note += f" (last known: {', '.join(filter(None, (inode.owner, f'{inode.mode:o}', grants)))})"
    inode = replace(
        with_attribute(_unpublished(inode), ACCESS_ATTRIBUTE, None), owner=ROOT_USER, mode=inode.mode & 0o700
    )
    return replace(item, inode=inode, notes=(*item.notes, note), is_closed=True)


def _unpublished(inode: Inode) -> Inode:
    """Return an entry with only its public access block, which may suspend the grants of its subdirectories."""
    kept = Publication(block=publication_of(inode).block).encode()
    return with_attribute(inode, PUBLISHED_ATTRIBUTE, kept)


def _describe_grants(access: DirectoryAccess) -> str:
    return ", ".join(f"{subject} {level.label}" for subject, level in access.grants.items())


_DECODERS = (
    settings_of,
    publication_of,
    own_history,
    own_policy,
    recorded,
    topology_of,
    encryption_of,
    edits_of,
    last_move,
)


def _is_valid(inode: Inode) -> bool:
    """Return whether an inode's name, place and attributes are well-formed."""
    try:
        msgspec.convert(inode.headers, dict[str, str] | None)
        for decode in _DECODERS if inode.headers else ():
            decode(inode)
    except _INVALID:
        return False
    is_top = inode.id == ROOT_INODE_ID or inode.id in HIDDEN_DIRECTORIES.values()
    if not is_top and paths.is_hidden(inode.path):
        return False
    as_directory = inode if is_top else replace(inode, type=InodeType.DIRECTORY, blob=None, content_id=None)
    return record_problem(InodeRecord(inode=as_directory)) is None
