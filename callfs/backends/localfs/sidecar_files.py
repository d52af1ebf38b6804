"""Stores sidecars as ``sums/<2>/<id>``. See :mod:`callfs.backends.sidecars`. Everything in this module blocks."""

import contextlib
import os
from contextlib import suppress

from twisted.logger import Logger

from callfs.backends.localfs.layout import BlobLayout
from callfs.backends.localfs.system_calls import open_blob
from callfs.runtime.durable_files import make_directory
from callfs.runtime.file_status import lexists

_WRITE_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK

_log = Logger()


def read_sidecar(layout: BlobLayout, blob_id: str) -> bytes | None:
    """Return a blob's sidecar, or ``None`` if it is missing or unreadable."""
    try:
        with open(open_blob(layout.sidecar_path(blob_id)), "rb", buffering=0) as file:
            return file.readall()
    except OSError:
        return None


def write_sidecar(layout: BlobLayout, blob_id: str, sidecar: bytes | None) -> None:
    """Store the sidecar of a committed blob, if it has one. A failure is only logged."""
    if sidecar is None:
        return
    path = layout.sidecar_path(blob_id)
    try:
        make_directory(layout.sidecars)
        make_directory(os.path.dirname(path))
        # Truncate last, because another process may have just written the same sidecar.
        with open(os.open(path, _WRITE_FLAGS, 0o600), "wb") as file:
            file.write(sidecar)
            file.truncate()
    except OSError as error:
        _log.warn(
            "the checksums of blob {blob_id} could not be stored: {error}",
            event="sidecar_not_stored",
            blob_id=blob_id,
            error=error.strerror or str(error),
        )
        delete_sidecar(layout, blob_id)
    with suppress(OSError):
        if not lexists(layout.blob_path(blob_id)):  # deleted in the meantime
            delete_sidecar(layout, blob_id)


def delete_sidecar(layout: BlobLayout, blob_id: str) -> None:
    """Delete a blob's sidecar, if possible. Call this after deleting the blob."""
    with contextlib.suppress(OSError):
        os.unlink(layout.sidecar_path(blob_id))
