"""A tree of blobs, laid out as ``<2>/<id>`` like a data directory and filled with hard links or else copies."""

import hashlib
import os
import re
import shutil
import stat
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, NamedTuple

from callfs.backends.crc_hasher import hasher_for
from callfs.backends.labels import ShardLabel
from callfs.backends.localfs.labels import read_label, write_label, write_shard_label
from callfs.backends.localfs.layout import BlobLayout
from callfs.backends.localfs.sidecar_files import delete_sidecar, write_sidecar
from callfs.backends.sidecars import CHUNK_BYTES, ChunkHasher
from callfs.encryption.files import blob_writer, digest_name, key_of, name_in, open_blob_file
from callfs.encryption.keys import Keyring
from callfs.encryption.messages import plaintext_size
from callfs.ids import content_range, is_blob_id, slot_of, with_key_number
from callfs.model import BlobRef, Shard, encrypted_size
from callfs.runtime.file_owner import copy_owner, is_readable_by_owner
from callfs.runtime.file_status import exists, lexists
from callfs.runtime.written_file import WrittenFile

_COPY_SUFFIX = ".copy"
_DAMAGED_SUFFIX = ".damaged"
_READ_BYTES = 1 << 16
_HEX_DIGEST = re.compile(r"[1-9a-hjkmnp-tv-z]?[0-9a-f]{64}")


class Digest(NamedTuple):
    """
    A blob of a cluster backup, whose ID is its SHA-256 in hex.

    In a listing of encrypted blobs, the ID is the stored name and ``sha256`` is empty.
    """

    id: str
    sha256: bytes


def by_digest(blob: BlobRef | Shard) -> Digest:
    """Return the blob under which a cluster backup stores a copy or shard."""
    return Digest(blob.sha256.hex(), blob.sha256)


class BlobTree:
    """
    A directory of blobs. Its methods block.

    Methods take the ID or the stored name of a blob. Sizes and digests are those of the plaintext.

    :param directory: the top of the tree. It is created when the first blob is added.
    :param keys: the confirmed keys.
    :param key: the number of the key with which a backup encrypts the blobs that have none, or 0.
    :param owner: the user and group IDs that root gives to added blobs, instead of those of their sources.
    :ivar may_link: whether :meth:`add_verified` may share a file with its source.
    :ivar layout: the data directory that the tree is part of, if each verified blob also gets its sidecar there.
    """

    def __init__(
        self, directory: Path, keys: Keyring | None = None, key: int = 0, owner: tuple[int, int] | None = None
    ) -> None:
        self.directory = directory
        self.keys = keys or Keyring()
        self.key = key
        self.may_link = True
        self.layout: BlobLayout | None = None
        self._owner = owner
        self._created: set[str] = set()

    def name_of(self, blob_id: str) -> str:
        """Return the name under which a blob is stored."""
        if not self.key or key_of(blob_id):
            return blob_id
        if is_blob_id(blob_id):
            return with_key_number(blob_id, self.key)
        return digest_name(self.keys.key(self.key), bytes.fromhex(blob_id))

    def path(self, blob_id: str) -> Path:
        """Return the path of a blob, whether or not it exists."""
        return Path(self.location(blob_id))

    def location(self, blob_id: str) -> str:
        """Return :meth:`path` as a string. Building a ``Path`` costs more than a system call on a small blob."""
        name = self.name_of(blob_id)
        return f"{self.directory}/{name[-2:]}/{name}"

    def names(self, after: str = "") -> Iterator[str]:
        """Yield the IDs and digests of the blobs that follow ``after``, by subdirectory and then by name."""
        with suppress(FileNotFoundError):
            for shard in sorted(each for each in os.listdir(self.directory) if each >= after[-2:]):
                with suppress(FileNotFoundError, NotADirectoryError):
                    for name in sorted(os.listdir(self.directory / shard)):
                        is_blob = name.endswith(shard) and (is_blob_id(name) or _HEX_DIGEST.fullmatch(name))
                        if is_blob and (shard, name) > (after[-2:], after):
                            yield name

    def ids(self, after: str = "") -> Iterator[str]:
        """Yield the IDs of the blobs that are named by ID."""
        return filter(is_blob_id, self.names(after))

    def digests(self) -> Iterator[Digest]:
        """Yield the blobs that are named by digest."""
        names = (name for name in self.names() if not is_blob_id(name))
        return (Digest(name, b"" if key_of(name) else bytes.fromhex(name)) for name in names)

    def size(self, blob_id: str) -> int:
        """Return the size of a blob, or that of its file if no encrypted blob can have it."""
        _, stored = content_range(self.name_of(blob_id), os.lstat(self.location(blob_id)).st_size)
        size = plaintext_size(stored) if self.key or key_of(blob_id) else None
        return stored if size is None else size

    def has(self, blob_id: str, size: int) -> bool:
        """Return whether a blob is a regular file with the given size."""
        try:
            status = os.lstat(self.location(blob_id))
        except OSError:
            return False
        stored = encrypted_size(size) if self.key or key_of(blob_id) else size
        return content_range(self.name_of(blob_id), status.st_size)[1] == stored and stat.S_ISREG(status.st_mode)

    def is_intact(
        self, blob: BlobRef | Digest, path: Path | str | None = None, chunks: ChunkHasher | None = None
    ) -> bool:
        """
        Return whether a blob's file, or the one at ``path``, is readable and has the blob's content.

        :param chunks: a hasher that also receives the content.
        """
        like = blob.sha256 or bytes.fromhex(blob.id[1:])  # an encrypted name keeps the nonce of a CRC digest
        if (found := _sha256(path or self.location(blob.id), self.keys, like, chunks)) is None or blob.sha256:
            return found == blob.sha256
        return digest_name(self.keys.key(key_of(blob.id)), found) == blob.id

    def confirm(self, blob: BlobRef) -> bool:
        """Return whether a blob is intact, and if so give it its sidecar."""
        if is_intact := self.is_intact(blob, None, chunks := self.sidecar_hasher(blob.id)):
            self.store_sidecar(blob.id, blob.sha256, chunks)
        return is_intact

    def sidecar_hasher(self, blob_id: str) -> ChunkHasher | None:
        """Return a hasher for a blob's sidecar, unless it gets none. An encrypted blob verifies itself."""
        return None if self.layout is None or key_of(self.name_of(blob_id)) else ChunkHasher()

    def store_sidecar(self, blob_id: str, sha256: bytes, chunks: ChunkHasher | None) -> None:
        """Store the sidecar of a blob that has its name, given the hasher that has received its content."""
        if self.layout is not None and chunks is not None and chunks.size > CHUNK_BYTES:
            delete_sidecar(self.layout, blob_id)  # root must not write through a link that has this name
            write_sidecar(self.layout, blob_id, chunks.sidecar(sha256))

    def describe_loss(self, blob_id: str) -> str:
        """Describe a blob that is not intact, including the location of any damaged content."""
        for path in (self.path(blob_id), self.path(blob_id).with_suffix(_DAMAGED_SUFFIX)):
            try:
                if lexists(path):
                    return f"damaged ({path})"
            except OSError as error:
                return f"unreadable ({path}: {error.strerror})"
        return "missing"

    def add_verified(self, blob: BlobRef | Digest, sources: Iterable[Path]) -> Path | None:
        """
        Add or replace a blob, using the first source that has the right size and SHA-256.

        The checksum is computed from the new link or copy, so it also detects damage done while copying.

        :return: the source that was used, or ``None`` if there is no intact one. The tree is then unchanged.
        :raises OSError: the blob cannot be written.
        """
        for source in sources:
            if temporary := self._stage(blob.id, source):
                if self.is_intact(blob, temporary, chunks := self.sidecar_hasher(blob.id)):
                    temporary.rename(self.path(blob.id))
                    self.store_sidecar(blob.id, blob.sha256, chunks)
                    return source
                temporary.unlink()
        return None

    def add_unverified(self, blob_id: str, sources: Iterable[Path | str], *, damaged: bool = False) -> None:
        """
        Add a blob from the first readable source, unless the tree already has it.

        :param damaged: whether the content is known to be damaged. It is then stored under another name, so that it
            can be salvaged manually but is never mistaken for the blob.
        :raises OSError: the blob cannot be written.
        """
        target = self.location(blob_id) + (_DAMAGED_SUFFIX if damaged else "")
        if not lexists(target):
            for source in filter(os.path.isfile, sources):
                if not damaged and self.link(blob_id, source):
                    return
                if temporary := self._stage(blob_id, Path(source)):
                    temporary.rename(target)
                    return

    def link(self, blob_id: str, source: Path | str) -> bool:
        """Add a new blob as a hard link, and return whether that was possible."""
        if self._needs_conversion(blob_id, source):
            return False
        self._make_directory(blob_id)
        try:
            os.link(source, self.location(blob_id), follow_symlinks=False)
        except OSError:
            return False
        return True

    def adopt(self, blob: BlobRef | Digest, source: Path | str) -> bool:
        """Move a file on the same disk here if it has the content of a blob, and return whether it has."""
        if not self.is_intact(blob, source, chunks := self.sidecar_hasher(blob.id)):
            return False
        self._make_directory(blob.id)
        os.rename(source, self.location(blob.id))
        self.store_sidecar(blob.id, blob.sha256, chunks)
        return True

    def move_from(self, other: BlobTree, blob_id: str) -> bool:
        """Move a verified blob here from another tree on the same disk, and return whether that tree had it."""
        if not exists(other.path(blob_id)):
            return False
        self._make_directory(blob_id)
        other.path(blob_id).rename(self.path(blob_id))
        return True

    @contextmanager
    def creating(self, blob_id: str) -> Iterator[BinaryIO]:
        """Open a temporary file for a blob's plaintext. It is removed after the block, unless it was adopted."""
        temporary = self._temporary(blob_id)
        try:
            with self._create(temporary) as file:
                yield file
        finally:
            temporary.unlink(missing_ok=True)

    def _temporary(self, blob_id: str) -> Path:
        self._make_directory(blob_id)
        temporary = self.path(blob_id).with_suffix(_COPY_SUFFIX)
        # An existing entry with this name could be a link, which a copy would follow.
        temporary.unlink(missing_ok=True)
        return temporary

    @contextmanager
    def _create(self, path: Path) -> Iterator[BinaryIO]:
        with open(path, "xb", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
            copy_owner(path, path.parent)
            with blob_writer(file, name_in(path), self.keys) as plaintext:
                yield plaintext

    def _needs_conversion(self, blob_id: str, source: Path | str) -> bool:
        """Return whether a file cannot be used as it is, because it is shared or a message is bound to its name."""
        name, other = self.name_of(blob_id), name_in(source)
        return _may_be_shared(source) or (name != other and bool(key_of(name) or key_of(other)))

    def _convert(self, source: Path, target: Path) -> None:
        """Copy the plaintext, the label and the time of a blob to a file of its own, whose key may differ."""
        name, hasher = name_in(target), hashlib.sha256()
        with self._create(target) as file:
            for chunk in _chunks(source, self.keys):
                file.write(chunk)
                if not key_of(name):
                    hasher.update(chunk)
            label = read_label(str(source), self.keys) if is_blob_id(name) else None
            if isinstance(label, ShardLabel):
                write_shard_label(file.fileno(), name, self.keys, label)
            elif label is not None:
                origin = WrittenFile(label.path, label.user, label.written_at)
                write_label(file.fileno(), name, self.keys, origin, b"" if key_of(name) else hasher.digest())
        status = os.lstat(source)
        os.utime(target, ns=(status.st_atime_ns, status.st_mtime_ns))

    def _stage(self, blob_id: str, source: Path) -> Path | None:
        """Link or copy a source to a temporary name and return it, or ``None`` if the source is unreadable."""
        if not os.path.isfile(source):
            return None
        temporary = self._temporary(blob_id)
        try:
            if self._needs_conversion(blob_id, source):
                self._convert(source, temporary)
            elif self._owner is None or is_readable_by_owner(source, self._owner[0]):
                (_link_or_copy if self.may_link else _copy)(source, temporary)
            else:
                _copy_for(self._owner, source, temporary)  # a link would share its owner with the source
        except OSError:
            temporary.unlink(missing_ok=True)
            # A bad sector in one source must not stop the command, but a failure of the target must.
            if _sha256(source, self.keys) is not None:
                raise
            return None
        return temporary

    def _make_directory(self, blob_id: str) -> None:
        if (shard := self.name_of(blob_id)[-2:]) not in self._created:
            for directory in (self.directory, self.path(blob_id).parent):
                with suppress(FileExistsError):
                    directory.mkdir(mode=0o700, parents=True)
                    copy_owner(directory, directory.parent)
            self._created.add(shard)


def hash_blob_file(path: Path | str, keys: Keyring, like: bytes = b"", chunks: ChunkHasher | None = None) -> bytes:
    """
    Return the digest of the plaintext in a blob's file, or raise ``OSError``.

    :param like: the digest with which the result will be compared. The default is a SHA-256.
    :param chunks: a hasher that also receives the plaintext.
    """
    hasher = hasher_for(like)
    for chunk in _chunks(path, keys):
        hasher.update(chunk)
        if chunks is not None:
            chunks.update(chunk)
    return hasher.digest()


def _sha256(path: Path | str, keys: Keyring, like: bytes = b"", chunks: ChunkHasher | None = None) -> bytes | None:
    """Return the digest of a regular file, or ``None`` if there is none, or it cannot be read or decrypted."""
    try:
        return hash_blob_file(path, keys, like, chunks) if stat.S_ISREG(os.lstat(path).st_mode) else None
    except OSError:
        return None


def _may_be_shared(path: Path | str) -> bool:
    """Return whether a part's file has other parts, or could get them, as that of a lone first part can."""
    slot = slot_of(name_in(path))
    with suppress(OSError):
        return slot is not None and (not slot.number or os.lstat(path).st_size != slot.size)
    return True


def _chunks(path: Path | str, keys: Keyring) -> Iterator[bytes]:
    with open_blob_file(path, keys) as read:
        offset = 0
        while chunk := read(offset, _READ_BYTES):
            offset += len(chunk)
            yield chunk


def _copy_for(owner: tuple[int, int], source: Path, target: Path) -> None:
    shutil.copy2(source, target, follow_symlinks=False)
    descriptor = os.open(target, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC)
    try:
        os.fchmod(descriptor, 0o600)
        os.fchown(descriptor, *owner)
    finally:
        os.close(descriptor)


def _link_or_copy(source: Path, target: Path) -> None:
    try:
        os.link(source, target, follow_symlinks=False)
    except OSError:
        # The source is on another disk or owned by another user, or the file system has no hard links.
        _copy(source, target)


def _copy(source: Path, target: Path) -> None:
    shutil.copy2(source, target, follow_symlinks=False)
    if os.geteuid() == 0:
        owner = os.lstat(source)
        os.chown(target, owner.st_uid, owner.st_gid, follow_symlinks=False)
