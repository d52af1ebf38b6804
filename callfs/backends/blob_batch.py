"""
The formats in which a node stores or reads several small blobs on a peer in one request.

``PUT`` takes a list of :class:`BatchedBlob`. ``GET`` takes ``?blobs=ID:SIZE,ID:SIZE``, and returns a MessagePack
array with each blob's content, or ``nil`` if it is missing, unreadable or of another size.
"""

import msgspec

from callfs.runtime.written_file import WrittenFile

BATCH_PATH = "/v1/internal/blob-batch"
MAX_BATCH_BLOBS = 64
MAX_BATCHED_BYTES = 16 * 1024
"""The maximum size of each blob in a ``PUT``."""
MAX_BATCHED_READ_BYTES = 256 * 1024
"""The maximum size of each blob in a ``GET``."""
MAX_TOTAL_READ_BYTES = 4 * 1024 * 1024
"""The maximum total size of the blobs in a ``GET``."""


class BatchedBlob(msgspec.Struct, frozen=True, array_like=True):
    """
    One item of a ``PUT``, which is a MessagePack array.

    The response is a JSON array with each blob's hex-encoded SHA-256, or ``null`` if it was not stored.
    """

    id: str
    data: bytes
    file: WrittenFile | None
