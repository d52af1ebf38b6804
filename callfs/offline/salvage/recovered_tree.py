"""
Merges the blobs of all disks into a file tree.

Each blob, or each set of shards that decodes correctly, is first a *version* of the file at the path in its label.
Versions of a path with the same content are then merged into one file with several copies. The newest file gets the
path. The others go to ``/recovered``, since one may have been renamed before the next was written.

Labels have no modes, so everything is private. A home belongs to its user, and any other directory with files of
several users to root. Grants then lead each writer to their files: see :meth:`RecoveredTree._access_to`.
"""

import hashlib
import re
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import groupby
from operator import itemgetter

import msgspec

from callfs.account_rules import HOMES
from callfs.errors import InvalidPath
from callfs.grants import (
    ACCESS_ATTRIBUTE,
    MAX_GRANTS_PER_DIRECTORY,
    NO_SETTINGS,
    USER,
    DirectoryAccess,
    encode_settings,
)
from callfs.ids import blob_created_at, is_blob_id, slot_of
from callfs.metadata.export_format import GarbageRecord, InodeRecord
from callfs.metadata.storage.layout import placement_at
from callfs.metadata.storage.stored import Stored, implied_goal, with_stored
from callfs.metadata.system_attributes import with_attribute
from callfs.model import (
    DIRECTORY_MODE,
    ROOT_INODE,
    ROOT_INODE_ID,
    ROOT_USER,
    BlobRef,
    Inode,
    InodeType,
    Level,
    Shard,
)
from callfs.offline.salvage.reassembly import is_plausible, reassemble
from callfs.offline.salvage.remains import scratch_database
from callfs.offline.salvage.survey import BlobSource, FoundBlob
from callfs.paths import ancestors, canonical, is_within, name, parent
from callfs.runtime.written_file import PART_PREFIX
from callfs.storage.placement.rules import with_copies

RECOVERED = "/recovered"
"""The directory for content whose path is unknown."""

_GARBAGE_DELAY_MICROSECONDS = 7 * 24 * 3600 * 1_000_000
_USER = re.compile(r"[A-Za-z0-9._@-]{1,64}")
_TABLES = """
CREATE TABLE shards (coding_id TEXT, node TEXT, found BLOB);
CREATE TABLE unlabeled (sha256 BLOB, node TEXT, found BLOB);
CREATE INDEX unlabeled_by_digest ON unlabeled (sha256);
CREATE TABLE versions (path TEXT, version BLOB, id TEXT);
CREATE INDEX versions_by_id ON versions (id);
CREATE TABLE files (path TEXT PRIMARY KEY, version BLOB);
CREATE TABLE writers (path TEXT, user TEXT, is_direct, PRIMARY KEY (path, user)) WITHOUT ROWID;
CREATE TABLE garbage (blob BLOB);
"""


class _Version(msgspec.Struct, frozen=True, array_like=True):
    """
    Content that once had a path.

    :param digest_prefix: the part of the SHA-256 that the label records.
    :param checksums: the chunk checksums of erasure-coded content.
    :param origin: a description of the content, for the case that it does not get the path in its label.
    """

    blob: BlobRef
    owner: str
    written_at: int
    mtime: int
    is_intact: bool = True
    digest_prefix: bytes = b""
    checksums: bytes = b""
    origin: str = ""


_encode = msgspec.msgpack.encode
_decode_version = msgspec.msgpack.Decoder(_Version).decode
_decode_found = msgspec.msgpack.Decoder(FoundBlob).decode


class RecoveredTree:
    """
    The file tree reconstructed from the labels of all blobs. Its methods block.

    :param disks: the disks, and possibly the bucket, by location.
    :ivar unknown: the number of files whose original path is unknown or cannot be used.
    :ivar warnings: the messages about unreadable blobs.
    :ivar problems: one message for each file that has no intact content.
    """

    def __init__(self, disks: Mapping[str, BlobSource]) -> None:
        self.unknown = 0
        self.warnings: list[str] = []
        self.problems: list[str] = []
        self._disks = disks
        self._lock = threading.Lock()
        self._database = scratch_database(_TABLES)

    def survey(self, is_wanted: Callable[[str], bool], keeps_fragments: bool = True) -> None:
        """
        Read the blobs whose IDs a predicate selects.

        :param keeps_fragments: whether shards that do not form a file become files themselves.
        """
        execute = self._database.execute

        def select(blob_id: str) -> bool:
            with self._lock:
                return is_wanted(blob_id)

        with ThreadPoolExecutor(len(self._disks)) as threads:
            list(threads.map(partial(self._survey, select), self._disks))
        for _, rows in groupby(execute("SELECT * FROM shards ORDER BY coding_id"), itemgetter(0)):
            self._add_coded([(node, _decode_found(found)) for _, node, found in rows], keeps_fragments)
        for node, found in execute("SELECT node, found FROM unlabeled"):
            self._add_unnamed(node, _decode_found(found))

    def has(self, blob_id: str) -> bool:
        """Return whether the survey has found content with an ID."""
        return bool(self._database.execute("SELECT 1 FROM versions WHERE id = ?", (blob_id,)).fetchall())

    def take(self, blob_id: str) -> tuple[BlobRef, bool] | None:
        """Remove surveyed content whose file is known. Return it, and whether it was verified."""
        for (data,) in self._database.execute(
            "DELETE FROM versions WHERE id = ? RETURNING version", (blob_id,)
        ).fetchall():
            version = _decode_version(data)
            return version.blob, version.is_intact and version.written_at > 0
        return None

    def arrange(self) -> int:
        """Give the surveyed content its paths, and return the number of files."""
        execute = self._database.execute
        for (data,) in execute("SELECT version FROM versions WHERE path IS NULL"):
            self._add_file(None, _decode_version(data))
        for path, rows in groupby(
            execute("SELECT * FROM versions WHERE path IS NOT NULL ORDER BY path"), itemgetter(0)
        ):
            *older, newest = sorted(self._merge([_decode_version(row[1]) for row in rows]), key=_age)
            self._add_file(path, newest)
            for version in older:
                self._add_file(None, msgspec.structs.replace(version, origin=f"earlier version of {path}"))
        # A path that is a directory for other files cannot also be a file.
        conflicts = execute("SELECT * FROM files WHERE path IN (SELECT path FROM writers)").fetchall()
        for path, version in conflicts:
            moved = msgspec.structs.replace(_decode_version(version), origin=f"file at {path}, now a directory")
            execute(
                "UPDATE files SET path = ?, version = ? WHERE path = ?",
                (self._fallback(moved), _encode(moved), path),
            )
        count: int = execute("SELECT count(*) FROM files").fetchone()[0]
        return count

    def origin(self, path: str) -> str:
        """Describe an arranged file that is named after its blob. Return an empty string for any other file."""
        (data,) = self._database.execute("SELECT version FROM files WHERE path = ?", (path,)).fetchone()
        return _decode_version(data).origin

    def _survey(self, is_wanted: Callable[[str], bool], node: str) -> None:
        after = ""
        while page := self._disks[node].survey(after, is_wanted):
            with self._lock:
                for found in page:
                    self._add_blob(node, found)
            after = page[-1].id

    def _add_blob(self, node: str, found: FoundBlob) -> None:
        if found.error:
            self.warnings.append(
                f"Cannot read the blob {found.id} on {node} ({found.error}); it counts as damaged."
            )
        if found.shard is not None and is_plausible(found.shard):
            self._insert("shards", found.shard.coding_id, node, _encode(found))
        elif (label := found.label) is None:
            self._insert("unlabeled", found.sha256, node, _encode(found))
        else:
            # Keep the label's digest, so that damaged content is never served as intact.
            sha256 = (label.sha256 + found.sha256[len(label.sha256) :])[: len(found.sha256)]
            if found.matches_crc:
                sha256 = found.sha256  # as for its copies in the bucket and the encrypted ones
            elif found.error and not label.sha256:
                # The digest of a damaged encrypted blob is unknown. This one matches no other version.
                sha256 = hashlib.sha256(found.id.encode()).digest()
            version = _Version(
                BlobRef(found.id, found.size, sha256, placement_at(node)),
                label.user,
                label.written_at or blob_created_at(found.id),
                label.written_at or found.modified_at,
                is_intact=sha256 == found.sha256,
                digest_prefix=label.sha256,
            )
            self._add_version(label.path, version)

    def _add_coded(self, found: list[tuple[str, FoundBlob]], keeps_fragments: bool) -> None:
        """Add the version that the shards of one encoding form. If they form none, add each as a file."""
        found.sort(key=lambda each: each[1].id)
        labeled = [(node, blob, blob.shard) for node, blob in found if blob.shard is not None]
        label = labeled[-1][2]
        intact = {own.index: (node, blob) for node, blob, own in labeled if blob.sha256 == own.shard_sha256}
        sources = tuple(
            Shard(index, blob.id, blob.size, blob.sha256, placement_at(node))
            for index, (node, blob) in sorted(intact.items())
        )
        content = BlobRef(label.coding_id, label.size, label.sha256, label.layout, shards=sources)
        result = reassemble(content, self._disks)
        if result is None:
            needed = label.layout.data_shards
            reason = f"only {len(intact)} of {needed} shards" if len(intact) < needed else "wrong checksum"
            self.problems.append(f"not reassembled ({reason}): {label.path}")
            for node, blob in found if keeps_fragments else ():
                self._add_unnamed(node, blob)
            return
        shards = []
        for index, sha256 in enumerate(result.shard_digests):
            is_found = index in intact and intact[index][1].sha256 == sha256
            if (match := intact[index] if is_found else self._take_unlabeled(sha256)) is not None:
                shards.append(Shard(index, match[1].id, match[1].size, sha256, placement_at(match[0])))
        used = {shard.id for shard in shards}
        self._discard(_reference(node, blob) for node, blob in found if blob.id not in used)
        content = msgspec.structs.replace(content, sha256=result.sha256, shards=tuple(shards))
        at = label.written_at
        self._add_version(label.path, _Version(content, label.user, at, at, checksums=result.checksums))

    def _take_unlabeled(self, sha256: bytes) -> tuple[str, FoundBlob] | None:
        """Find a shard whose node never received its label."""
        query = "SELECT rowid, node, found FROM unlabeled WHERE sha256 = ?"
        if (row := self._database.execute(query, (sha256,)).fetchone()) is None:
            return None
        self._database.execute("DELETE FROM unlabeled WHERE rowid = ?", row[:1])
        return row[1], _decode_found(row[2])

    def _merge(self, versions: list[_Version]) -> Iterator[_Version]:
        """Yield one version for each distinct content of a path, and discard the blobs that it does not need."""
        intact = [version for version in versions if version.is_intact]

        def content(version: _Version) -> bytes:
            if version.is_intact:
                return version.blob.sha256
            return next((each.blob.sha256 for each in intact if _is_copy(version, each)), version.blob.sha256)

        for _, group in groupby(sorted(versions, key=content), content):
            same = sorted(group, key=lambda version: (version.is_intact, version.blob.id))
            best = same[-1]
            if best.blob.shards:
                blob = best.blob
            else:
                usable = [each.blob for each in same if each.is_intact == best.is_intact and not each.blob.shards]
                by_node = {each.placement: each for each in usable if each.size == best.blob.size}
                blob = with_copies(list(by_node.values()))
            self._discard(
                stored for each in same for stored in each.blob.stored_blobs() if stored.id not in blob.ids()
            )
            newest = max(same, key=_age)
            owner = next((each.owner for each in reversed(same) if each.owner), "")
            yield msgspec.structs.replace(
                best, blob=blob, owner=owner, written_at=newest.written_at, mtime=newest.mtime
            )

    def _add_version(self, path: str, version: _Version) -> None:
        if not _is_usable(path):
            version = msgspec.structs.replace(
                version, origin=path if path.startswith(PART_PREFIX) else "path unknown"
            )
        self._insert("versions", path if _is_usable(path) else None, _encode(version), version.blob.id)

    def _add_unnamed(self, node: str, found: FoundBlob) -> None:
        path = PART_PREFIX + "an unknown path" if slot_of(found.id) else RECOVERED
        self._add_version(path, _Version(_reference(node, found), "", 0, found.modified_at, not found.error))

    def _add_file(self, path: str | None, version: _Version) -> None:
        if path is None:
            path = self._fallback(version)
        else:
            self._add_directories(path, _owner(version))
        if not version.is_intact:
            self.problems.append(f"damaged: {path}")
        self._insert("files", path, _encode(version))

    def _fallback(self, version: _Version) -> str:
        """Return the path for content whose original path cannot be used."""
        self.unknown += 1
        path = f"{RECOVERED}/{version.blob.id}"
        self._add_directories(path, ROOT_USER)
        return path

    def _add_directories(self, path: str, owner: str) -> None:
        self._database.executemany(
            "INSERT INTO writers VALUES (?1, ?2, ?3) ON CONFLICT DO UPDATE SET is_direct = is_direct OR ?3",
            [(directory, owner, directory == parent(path)) for directory in ancestors(path) if directory != "/"],
        )

    def _writers(self, directory: str) -> dict[str, bool]:
        """Return the users who have files below a directory, and whether one is directly in it."""
        query = "SELECT user, is_direct FROM writers WHERE path = ? ORDER BY user"
        return dict(self._database.execute(query, (directory,)).fetchall())

    def _is_home(self, directory: str) -> bool:
        return parent(directory) == HOMES and name(directory) in self._writers(directory)

    def _has_homes(self) -> bool:
        return any(self._is_home(f"{HOMES}/{user}") for user in self._writers(HOMES))

    def _owner_of(self, directory: str) -> str:
        if self._is_home(directory):
            return name(directory)
        writers = list(self._writers(directory))
        is_reserved = directory == RECOVERED or (directory == HOMES and self._has_homes())
        return writers[0] if len(writers) == 1 and not is_reserved else ROOT_USER

    def _access_to(self, directory: str) -> DirectoryAccess:
        """
        Return the grants that writers need in a private directory.

        Only a user who wrote directly into it gets one, and has therefore known its names before. The private
        entries of other users block that grant. A subdirectory of one writer has a grant of its own.
        """
        if is_within(directory, RECOVERED):
            return NO_SETTINGS
        owner, writers = self._owner_of(directory), self._writers(directory)
        users = [user for user, is_direct in writers.items() if is_direct and user not in (owner, ROOT_USER)]
        grants = {}
        if self._is_home(directory):
            grants[USER + owner] = Level.MANAGE
        elif owner != ROOT_USER and (parent(directory) == "/" or self._owner_of(parent(directory)) != owner):
            grants[USER + owner] = Level.WRITE
        grants |= {USER + user: Level.WRITE for user in users}
        if len(grants) > MAX_GRANTS_PER_DIRECTORY:
            self.warnings.append(f"{directory} has too many writers for a grant each; share it with a group.")
            return NO_SETTINGS
        return DirectoryAccess(grants)

    def _directory(self, inode: Inode, has_grants: bool) -> Inode:
        """Return a private directory with its owner and its access settings."""
        inode = msgspec.structs.replace(inode, owner=self._owner_of(inode.path))
        if not has_grants:
            return inode
        if inode.path == HOMES and self._has_homes():  # as for a new user, so that nobody can occupy a name
            inode = msgspec.structs.replace(inode, mode=DIRECTORY_MODE)
            access = DirectoryAccess(others_may_create=False)
        else:
            access = self._access_to(inode.path)
        return with_attribute(inode, ACCESS_ATTRIBUTE, encode_settings(access))

    def _discard(self, blobs: Iterable[BlobRef]) -> None:
        for blob in blobs:
            self._insert("garbage", _encode(blob))

    def _insert(self, table: str, *values: object) -> None:
        self._database.execute(f"INSERT INTO {table} VALUES ({', '.join('?' * len(values))})", values)  # noqa: S608

    def records(self, now: int, has_grants: bool = True) -> Iterator[InodeRecord | GarbageRecord]:
        """
        Yield the records of the tree, with parents before their children, and then those of surplus blobs.

        :param has_grants: whether the directories give their writers access.
        """
        yield InodeRecord(inode=ROOT_INODE)
        query = "SELECT DISTINCT path, NULL FROM writers UNION ALL SELECT path, version FROM files ORDER BY 1"
        for path, data in self._database.execute(query):
            version = None if data is None else _decode_version(data)
            at = now if version is None else version.mtime
            inode = Inode(
                id=_inode_id(path),
                path=path,
                parent_id=_inode_id(parent(path)),
                type=InodeType.DIRECTORY if version is None else InodeType.FILE,
                mode=0o700 if version is None else 0o600,
                owner=ROOT_USER if version is None else _owner(version),
                mtime=at,
                ctime=at,
                created_at=at,
                content_id=None if version is None else hash_id(version.blob.id),
                blob=None if version is None else version.blob,
            )
            if version is None:
                inode = self._directory(inode, has_grants)
            elif not version.is_intact:
                inode = with_stored(inode, Stored(implied_goal(version.blob), tuple(sorted(version.blob.ids()))))
            yield InodeRecord(inode=inode, content=b"" if version is None else version.checksums)
        for (data,) in self._database.execute("SELECT blob FROM garbage"):
            blob = msgspec.msgpack.decode(data, type=BlobRef)
            yield GarbageRecord(blob=blob, not_before_at=now + _GARBAGE_DELAY_MICROSECONDS)


def _age(version: _Version) -> tuple[int, str]:
    return version.written_at, version.blob.id


def _is_copy(damaged: _Version, intact: _Version) -> bool:
    """Return whether a damaged version once had the content of an intact one with the same path."""
    if damaged.digest_prefix:
        is_same_crc = intact.digest_prefix == damaged.digest_prefix
        return is_same_crc or intact.blob.sha256.startswith(damaged.digest_prefix)
    # An encrypted label has no digest. The time in a blob ID is in milliseconds.
    return (damaged.blob.size, damaged.written_at // 1000) == (intact.blob.size, intact.written_at // 1000)


def _owner(version: _Version) -> str:
    return version.owner if _USER.fullmatch(version.owner) else ROOT_USER


def _reference(node: str, found: FoundBlob) -> BlobRef:
    return BlobRef(found.id, found.size, found.sha256, placement_at(node))


def _is_usable(path: str) -> bool:
    """Return whether a file can have a path. Blob IDs in :data:`RECOVERED` are reserved."""
    try:
        if path in ("/", RECOVERED) or canonical(path) != path:
            return False
    except InvalidPath:
        return False
    return not (parent(path) == RECOVERED and is_blob_id(name(path)))


def _inode_id(path: str) -> str:
    return ROOT_INODE_ID if path == "/" else hash_id(path)


def hash_id(text: str) -> str:
    """Return 32 deterministic hex digits, so that no table of directory IDs has to be kept in memory."""
    return hashlib.sha256(text.encode()).hexdigest()[:32]
