"""
Labels that record which file a blob belongs to.

A label is an extended attribute on the blob's file. It holds the file's path, the user who wrote the content, and
the content's digest. A shard has a :class:`callfs.backends.labels.ShardLabel` instead, in another attribute, so
that it is never mistaken for a whole file. If the metadata and all its backups are lost,
``callfs fsck --rebuild-metadata`` uses the labels to recover the files.

A part with a slot has no label, because its file may be that of other blobs too.

The label of an encrypted blob is a message under the same key, in an attribute with the suffix ``.encrypted``.
"""

import os
from contextlib import suppress

import msgspec

from callfs.backends.labels import ShardLabel
from callfs.encryption.keys import Keyring
from callfs.encryption.messages import MessageDamaged, context_of, decrypt, encrypt
from callfs.ids import key_number, slot_of
from callfs.runtime.written_file import WrittenFile
from callfs.runtime.written_file import current_file as current_file

_ATTRIBUTE = "user.callfs"
_SHARD_ATTRIBUTE = "user.callfs.shard"
_IN_INODE_BYTES = 64
"""
Maximum label size that fits in an ext4 inode. A longer label takes a whole block, like a small file's content.
"""
_SHORT_DIGEST_BYTES = 4
_USES = {_ATTRIBUTE: "label", _SHARD_ATTRIBUTE: "shard-label"}


class Label(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """
    The label stored with a blob.

    :param path: the path of the file when the blob was written. Later renames are not reflected.
    :param user: the user who wrote the blob, or an empty string if a node wrote it on its own behalf.
    :param sha256: the digest. For a small blob this may be only a prefix, which is still enough to detect
        corruption. It is empty for an encrypted blob, which authenticates itself.
    :param written_at: the time at which the content was first written, or 0 for the time in the blob ID.
    """

    path: str
    user: str
    sha256: bytes
    written_at: int = 0


_encode = msgspec.msgpack.encode
_decode = msgspec.msgpack.Decoder(Label).decode
_decode_shard = msgspec.msgpack.Decoder(ShardLabel).decode


def write_label(
    fd: int, blob_id: str, keys: Keyring, file: WrittenFile, sha256: bytes, is_small: bool = False
) -> None:
    """
    Attach a label to an open file. Do nothing if the file system lacks support or space for it.

    :param is_small: whether the content is small enough that its digest is cheap to recompute.
    """
    label = _encode(Label(file.path, file.user, sha256, file.written_at))
    if is_small and 0 < len(label) - _IN_INODE_BYTES <= len(sha256) - _SHORT_DIGEST_BYTES:
        label = _encode(Label(file.path, file.user, sha256[:_SHORT_DIGEST_BYTES], file.written_at))
    with suppress(OSError):
        _set(fd, _ATTRIBUTE, blob_id, keys, label)


def write_shard_label(file: str | int, blob_id: str, keys: Keyring, label: ShardLabel) -> None:
    """
    Attach a label to a shard, unless it already has it. Do nothing if the file system cannot store it.

    :param file: the path or descriptor of the shard.
    :raises OSError: the file does not exist.
    """
    data = _encode(label)
    with suppress(OSError, MessageDamaged):
        if _get(file, _SHARD_ATTRIBUTE, blob_id, keys) == data:
            return
    try:
        _set(file, _SHARD_ATTRIBUTE, blob_id, keys, data)
    except OSError:
        os.stat(file)


def replace_path(file: str, keys: Keyring, path: str) -> None:
    """Replace the path in the label of a whole copy. Raises the errors of :func:`read_label`."""
    if isinstance(label := read_label(file, keys), Label):
        with suppress(OSError):
            _set(file, _ATTRIBUTE, os.path.basename(file), keys, _encode(msgspec.structs.replace(label, path=path)))


def read_label(path: str, keys: Keyring | None = None) -> Label | ShardLabel | None:
    """
    Return the label of a blob's file, or ``None`` if it has none. The file's name is the blob's ID.

    :raises OSError: the file cannot be read.
    :raises callfs.errors.KeyUnavailable: the label is encrypted, and its key is not confirmed.
    """
    attributes = ((_SHARD_ATTRIBUTE, _decode_shard), (_ATTRIBUTE, _decode))
    for attribute, decode in () if slot_of(os.path.basename(path)) else attributes:
        with suppress(msgspec.DecodeError, UnicodeDecodeError, OSError, MessageDamaged):
            return decode(_get(path, attribute, os.path.basename(path), keys or Keyring()))
    os.lstat(path)
    return None


def _set(file: str | int, attribute: str, blob_id: str, keys: Keyring, data: bytes) -> None:
    if slot_of(blob_id):
        return
    if number := key_number(blob_id):
        data = encrypt(keys.key(number), context_of(_USES[attribute], blob_id), data)
    os.setxattr(file, f"{attribute}.encrypted" if number else attribute, data)


def _get(file: str | int, attribute: str, blob_id: str, keys: Keyring) -> bytes:
    number = key_number(blob_id)
    name = f"{attribute}.encrypted" if number else attribute
    data = os.getxattr(file, name, follow_symlinks=isinstance(file, int))
    return decrypt(keys.key(number), context_of(_USES[attribute], blob_id), data) if number else data
