"""The top-level directories of a data directory survive a power failure."""

from callfs.backends.localfs.fsync import DirectoryFsync
from callfs.backends.localfs.layout import BlobLayout
from tests.support.disk_calls import DiskCalls


def test_new_directories_are_synced(tmp_path):
    with DiskCalls(tmp_path) as calls:
        BlobLayout(tmp_path, DirectoryFsync()).create()
    assert calls.of("mkdir")
    assert calls.lost_names() == []
