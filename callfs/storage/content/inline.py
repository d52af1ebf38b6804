"""
Access to inline content, which the metadata store holds for small files.

The content is in a table that only downloads read, which also holds the chunk checksums of erasure-coded files. The
command that changes the inode also writes, replaces or removes it, so it never becomes garbage and has no replica.
"""

from __future__ import annotations

from callfs.backends.interfaces import BlobMissing, ContentReader, IBlobReader
from callfs.metadata.interfaces import IMetadataStore
from callfs.runtime.deferreds import returns_deferred


@returns_deferred
async def open_inline_content(metadata: IMetadataStore, blob_id: str) -> IBlobReader:
    """
    Open a file's inline content.

    :raises callfs.backends.interfaces.BlobMissing: the store has no content with this ID.
    :raises callfs.errors.MetadataUnavailable: the store is unavailable.
    """
    content = await metadata.get_content(blob_id)
    if content is None:
        raise BlobMissing(blob_id)
    return ContentReader(content)
