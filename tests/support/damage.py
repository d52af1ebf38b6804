"""Damage to stored blobs."""

from pathlib import Path


def flip(path: Path, offset: int) -> None:
    """Invert one byte of a file in place."""
    with path.open("r+b") as file:
        file.seek(offset)
        byte = file.read(1)[0]
        file.seek(offset)
        file.write(bytes([byte ^ 0xFF]))


def blob_path(root: Path, blob_id: str) -> Path:
    """Return the path of a blob in a data directory."""
    return root / "blobs" / blob_id[-2:] / blob_id


def sidecar_path(blob: Path) -> Path:
    """Return the path of the sidecar of the blob at ``blob``."""
    return blob.parents[2] / "sums" / blob.parent.name / blob.name
