"""
The formats in which a node stores or reads several small blobs on a peer in one request.

``PUT`` takes a list of :class:`BatchedBlob`. ``GET`` takes ``?blobs=ID:SIZE,ID:SIZE``, and returns a MessagePack
array with each blob's content, or ``nil`` if it is missing, unreadable or of another size.
"""

import msgspec

from callfs.runtime.written_file import WrittenFile

BATCH_PATH = "/v1/internal/blob-batch"
BATCHES_HEADER = "X-CallFS-Batches"
"""The header with which the response to a blob upload announces ``PUT``."""
BATCH_READS_HEADER = "X-CallFS-Batch-Reads"
"""
The header with which the response to a blob download announces ``GET``. Its value is :data:`BASIC_READ_BYTES`.
Released nodes take any other value to mean :data:`MAX_BATCHED_BYTES`, so a larger limit needs its own header.
"""
BATCH_READ_LIMIT_HEADER = "X-CallFS-Batch-Read-Limit"
"""The header that accompanies it with the maximum size of each blob. Version 0.4.0 does not send it."""
MAX_BATCH_BLOBS = 64
MAX_BATCHED_BYTES = 16 * 1024
"""The maximum size of each blob in a ``PUT``."""
MAX_BATCHED_READ_BYTES = 256 * 1024
"""The maximum size of each blob in a ``GET``."""
BASIC_READ_BYTES = 64 * 1024
"""The same limit in version 0.4.0."""
MAX_TOTAL_READ_BYTES = MAX_BATCH_BLOBS * BASIC_READ_BYTES
"""The maximum total size of the blobs in a ``GET``."""


class BatchedBlob(msgspec.Struct, frozen=True, array_like=True):
    """
    One item of a ``PUT``, which is a MessagePack array.

    The response is a JSON array with each blob's hex-encoded SHA-256, or ``null`` if it was not stored.
    """

    id: str
    data: bytes
    file: WrittenFile | None
