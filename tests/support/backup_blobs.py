"""Lists the blobs that a cluster backup records."""

from collections.abc import Iterator
from pathlib import Path

from callfs.encryption.keys import Keyring
from callfs.model import BlobRef, LocalPlacement
from callfs.offline.catalog import File, Inventory
from callfs.offline.generation import CLUSTER
from callfs.offline.keys import confirm_backup


def blobs_on(generation: Path, instance_id: str, keys: Keyring | None = None) -> Iterator[tuple[File, BlobRef]]:
    """Yield the blobs that were on a node's disk, each with its file."""
    for file in Inventory(generation, CLUSTER, confirm_backup(keys, generation)).all_files():
        for blob in file.content.stored_blobs():
            if blob.placement == LocalPlacement(instance_id):
                yield file, blob
