"""
Labels as object metadata; see :mod:`callfs.backends.localfs.labels`.

Metadata is fixed when an upload begins. A label therefore has a digest only if its object was sent in one request,
and shards have no label.
"""

import base64
from collections.abc import Mapping
from dataclasses import dataclass

import msgspec

from callfs.backends.localfs.labels import Label
from callfs.encryption.keys import Keyring
from callfs.encryption.messages import MessageDamaged, context_of, decrypt, encrypt
from callfs.ids import key_number
from callfs.runtime.written_file import WrittenFile

_HEADER = "x-amz-meta-callfs-label"
_MAX_METADATA_BYTES = 2048
"""S3's limit on the names and values of an object's metadata."""


@dataclass(frozen=True)
class ObjectLabel:
    """
    The label of an object that is about to be created.

    :param file: the file that the blob belongs to, or ``None`` if the object gets no label.
    """

    blob_id: str
    file: WrittenFile | None
    keys: Keyring

    def headers(self, sha256: bytes = b"") -> dict[str, str]:
        """
        Return the headers that store the label. A label that is too long is omitted.

        :param sha256: the digest of the object, if it is known.
        """
        if self.file is None:
            return {}
        number = key_number(self.blob_id)
        label = Label(self.file.path, self.file.user, b"" if number else sha256, self.file.written_at)
        data = msgspec.msgpack.encode(label)
        if number:
            data = encrypt(self.keys.key(number), context_of("label", self.blob_id), data)
        value = base64.b64encode(data).decode()
        return {_HEADER: value} if len(_HEADER) + len(value) <= _MAX_METADATA_BYTES else {}


NO_LABEL = ObjectLabel("", None, Keyring())


def parse_label(headers: Mapping[str, str], blob_id: str, keys: Keyring) -> Label | None:
    """
    Return the label in the headers of an object, or ``None`` if it has no intact one.

    :raises callfs.errors.KeyUnavailable: the label is encrypted, and its key is not confirmed.
    """
    if _HEADER not in headers:
        return None
    try:
        data = base64.b64decode(headers[_HEADER])
        if number := key_number(blob_id):
            data = decrypt(keys.key(number), context_of("label", blob_id), data)
        return msgspec.msgpack.decode(data, type=Label)
    except ValueError, msgspec.DecodeError, MessageDamaged:
        return None
