"""Metadata exports, which fill a store much faster than requests do."""

import msgspec

from callfs.metadata.export_format import ExportWriter, Header, InodeRecord
from callfs.model import ROOT_INODE, Inode, InodeType


def large_export(count) -> bytes:
    """Return an export in which alice's ``/large`` has ``count`` subdirectories, named from ``00001`` on."""
    home = Inode(
        id="e" * 32,
        path="/large",
        parent_id=ROOT_INODE.id,
        type=InodeType.DIRECTORY,
        mode=0o755,
        owner="alice",
        mtime=1,
        ctime=1,
        created_at=1,
    )
    inodes = [
        msgspec.structs.replace(home, id=f"{number:032x}", path=f"/large/{number:05}", parent_id=home.id)
        for number in range(1, count + 1)
    ]
    writing = ExportWriter(Header(store_id="5" * 32, at=1))
    records = [InodeRecord(inode=inode) for inode in (ROOT_INODE, home, *inodes)]
    return b"".join((writing.begin(), writing.records(records), writing.end()))
