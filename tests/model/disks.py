"""Disks in memory, which a history can fill, damage and replace."""

import hashlib

from twisted.internet.defer import succeed
from zope.interface import implementer

from callfs.backends.interfaces import (
    CommittedBlob,
    IPartialUpload,
    IPartialUploadStore,
    IRangeBackend,
    ISidecarBackend,
)
from callfs.backends.localfs.disk import no_space_error
from callfs.ids import key_number
from tests.support.memory_backend import MemoryBackend


@implementer(ISidecarBackend)
class Disk(MemoryBackend):
    """
    A node's disk, or the bucket.

    :ivar commits: the number of blobs that were ever stored.
    """

    def __init__(self, name, now):
        super().__init__(now=now, name=name)
        self.is_full = False
        self.commits = 0
        self._sidecars = {}

    def check_room(self, wanted_bytes):
        if self.is_full:
            raise no_space_error()

    def publish(self, blob_id, data, digest=None):
        super().publish(blob_id, data, digest)
        self.commits += 1
        self._sidecars[blob_id] = self._blobs[blob_id].sidecar

    def read_sidecar(self, blob_id):
        return succeed(self._sidecars.get(blob_id))

    def write_sidecar(self, blob_id, sidecar):
        self._sidecars[blob_id] = sidecar
        return succeed(None)

    def contents(self):
        """Return the data of each blob."""
        return {blob_id: content.data for blob_id, content in self._blobs.items()}

    def overwrite(self, blob_id, data):
        """Change a blob behind the engine's back, or delete it if ``data`` is ``None``."""
        self._blobs.pop(blob_id, None)
        if data is not None:
            super().publish(blob_id, data)

    def restore(self, contents):
        """Replace all blobs, as copying an older disk without its sidecars would."""
        self._blobs.clear()
        self._sidecars.clear()
        for blob_id, data in contents.items():
            self.overwrite(blob_id, data)


@implementer(IRangeBackend)
class RangeBucket(Disk):
    """A bucket that also opens ranges, as a read cache requires."""

    def open_range(self, blob_id, span):
        return self.open(blob_id)


@implementer(IPartialUploadStore)
class PartialUploads:
    """The resumable uploads on a disk. They do not survive a restart."""

    def __init__(self, disk):
        self._disk = disk

    def create(self, content_id, note, size):
        self._disk.check_room(size)
        return succeed(_PartialUpload(self._disk, content_id, note))


@implementer(IPartialUpload)
class _PartialUpload:
    def __init__(self, disk, content_id, note):
        self.id, self.note, self.size, self.changed_at = content_id, note, 0, disk.now()
        self._disk, self._data = disk, b""

    @property
    def written_bytes(self):
        return len(self._data)

    def open(self):
        return succeed(None)

    def write(self, data, hashers=()):
        self._disk.check_room(len(data))
        self._data += data
        return succeed(None)

    def set_note(self, note):
        self.note = note
        return succeed(None)

    def checkpoint(self):
        self.size = len(self._data)
        return succeed(self.size)

    def rollback(self):
        self._data = self._data[: self.size]
        return succeed(None)

    def release_space(self):
        return succeed(None)

    def read(self, offset, length):
        return succeed(self._data[offset : offset + length])

    def start_hashing(self):
        pass

    def sha256(self):
        return succeed(hashlib.sha256(self._data).digest())

    def as_blob(self, blob_id):
        if key_number(blob_id):
            return succeed(None)
        self._disk.publish(blob_id, self._data)
        return succeed(CommittedBlob(size=self.size, sha256=hashlib.sha256(self._data).digest()))

    def finish(self, result):
        return succeed(None)

    def remove(self):
        return succeed(None)
