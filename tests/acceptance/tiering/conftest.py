from contextlib import closing

import pytest

from tests.support.daemon import merged
from tests.support.mounts import SmallDisk
from tests.support.tiering import EAGER


@pytest.fixture
def disk(tmp_path):
    (tmp_path / "disk").mkdir()
    with closing(SmallDisk(tmp_path / "disk", 24 << 20)) as made:
        yield made


@pytest.fixture
def start_on_disk(disk, start_daemon):
    """Start a node whose blobs are on the small disk. It purges history below 6 MiB."""
    own = {"backend": {"localfs_root_path": str(disk.folder / "data")}}
    own["server"] = {"min_free_bytes": "1MiB", "purge_below_bytes": "6MiB"}
    return lambda settings: start_daemon(merged(own, settings), wrapper=disk.wrapper, launcher=EAGER)
