"""The label of a shard, and the interface of the backends that store such labels."""

from collections.abc import Awaitable

import msgspec
from zope.interface import Interface

from callfs.model import ErasurePlacement


class ShardLabel(msgspec.Struct, frozen=True):
    """
    The information that is needed to reassemble an erasure-coded file without the metadata.

    :param path: the path of the file when the label was written.
    :param user: the owner of the file.
    :param coding_id: the blob ID of the coded content. All shards of one encoding share it.
    :param size: the size of the content in bytes.
    :param sha256: the digest of the content.
    :param written_at: the time at which the content was first written.
    :param index: the position of this shard.
    :param shard_sha256: the digest of this shard.
    """

    path: str
    user: str
    coding_id: str
    layout: ErasurePlacement
    size: int
    sha256: bytes
    written_at: int
    index: int
    shard_sha256: bytes


class NewPath(msgspec.Struct, frozen=True):
    """The body of a peer's request to relabel a copy."""

    path: str


class ILabelingBackend(Interface):
    """A backend that stores labels with its blobs."""

    def label_shard(blob_id: str, label: ShardLabel) -> Awaitable[None]:  # noqa: N805
        """
        Attach a label to a committed shard, unless it already has that label. The label is not synced.

        :raises callfs.backends.interfaces.BlobMissing: the blob does not exist.
        """

    def relabel(blob_id: str, path: str) -> Awaitable[None]:  # noqa: N805
        """
        Replace the path in the label of a whole copy, if it has a label. The label is not synced.

        :raises callfs.backends.interfaces.BlobMissing: the blob does not exist.
        """
