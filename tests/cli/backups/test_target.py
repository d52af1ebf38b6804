"""What a restore does with the blobs of a root folder."""

import hashlib
from pathlib import Path

import pytest

from callfs.backends.localfs import syncfs
from callfs.backends.localfs.identity import Identity
from callfs.model import BlobRef, LocalPlacement
from callfs.offline.blob_tree import BlobTree
from callfs.offline.catalog import FileBlob
from callfs.offline.restore.target import RestoreTarget
from tests.support.disk_calls import DiskCalls

ID = "0" * 26
WHOLE, CUT, DAMAGED = b"content", b"con", b"c0ntent"
BLOB = BlobRef(ID, len(WHOLE), hashlib.sha256(WHOLE).digest(), LocalPlacement("node-1"))
ENTRY = FileBlob("/f", BLOB)
IDENTITY = Identity(store_id="a" * 32, root_id="b" * 32, version=1)


@pytest.mark.parametrize(
    ("here", "in_backup", "deep", "after"),
    [
        (None, WHOLE, False, WHOLE),
        (None, DAMAGED, False, None),
        (CUT, DAMAGED, False, CUT),
        (CUT, WHOLE, False, WHOLE),
        (WHOLE, CUT, False, WHOLE),
        (WHOLE, None, False, WHOLE),
        (CUT, None, False, CUT),
        (DAMAGED, WHOLE, False, DAMAGED),
        (DAMAGED, WHOLE, True, WHOLE),
        (WHOLE, DAMAGED, True, WHOLE),
        (DAMAGED, None, True, DAMAGED),
    ],
)
def test_take(tmp_path: Path, here: bytes | None, in_backup: bytes | None, deep: bool, after: bytes | None) -> None:
    """Only a blob that its file can have comes back, and only where there is none such already."""
    root, backup = BlobTree(tmp_path / "root" / "blobs"), BlobTree(tmp_path / "backup")
    for tree, content in ((root, here), (backup, in_backup)):
        tree.path(ID).parent.mkdir(parents=True)
        if content is not None:
            tree.path(ID).write_bytes(content)
    target = RestoreTarget(tmp_path / "root", IDENTITY)
    target.restore_blobs([ENTRY], backup, deep)
    assert [path.read_bytes() for path in root.path(ID).parent.iterdir()] == ([] if after is None else [after])
    assert bool(target.lost) == (after != WHOLE and (deep or after != DAMAGED))


def test_link_in_the_place_of_a_copy(tmp_path: Path) -> None:
    """A blob that is mended isn't written through a link that has the name of its unfinished copy."""
    root, whole, elsewhere = BlobTree(tmp_path / "blobs"), tmp_path / "whole", tmp_path / "elsewhere"
    root.path(ID).parent.mkdir(parents=True)
    for path, content in ((root.path(ID), DAMAGED), (whole, WHOLE), (elsewhere, b"precious")):
        path.write_bytes(content)
    root.path(ID).with_suffix(".copy").symlink_to(elsewhere)
    root.add_verified(BLOB, [whole])
    assert (root.path(ID).read_bytes(), elsewhere.read_bytes()) == (WHOLE, b"precious")


@pytest.fixture
def source(tmp_path: Path) -> BlobTree:
    """The blobs of a backup with one file."""
    tree = BlobTree(tmp_path / "backup")
    tree.path(ID).parent.mkdir(parents=True)
    tree.path(ID).write_bytes(WHOLE)
    return tree


def restored(root: Path, source: BlobTree) -> RestoreTarget:
    """Restore the blob, and return the unfinished restore."""
    target = RestoreTarget(root, IDENTITY)
    target.begin()
    target.restore_blobs([ENTRY], source, deep=False)
    return target


def test_resume_after_a_power_failure(tmp_path: Path, source: BlobTree) -> None:
    """The blobs of an interrupted restore are verified, because they may not have reached the disk."""
    restored(tmp_path / "root", source).close()
    blob = BlobTree(tmp_path / "root" / "blobs").path(ID)
    blob.unlink()
    blob.write_bytes(bytes(len(WHOLE)))
    restored(tmp_path / "root", source).close()
    assert blob.read_bytes() == WHOLE


@pytest.mark.parametrize("resumed", [False, True])
def test_durable_before_usable(
    tmp_path: Path, source: BlobTree, monkeypatch: pytest.MonkeyPatch, resumed: bool
) -> None:
    """Blobs and their directories are synced before the identity that lets a daemon use them."""
    monkeypatch.setattr(syncfs, "file_system_type", lambda _: "fuse")
    if resumed:
        restored(tmp_path / "root", source).close()
    target = restored(tmp_path / "root", source)
    with DiskCalls(tmp_path / "root") as calls:
        target.finish()
    target.close()
    before = calls.seen[: calls.seen.index(("rename", "identity.json"))]
    assert before == [("fsync", path) for path in (f"blobs/00/{ID}", "blobs/00", "blobs", ".", "identity.json.new")]


def test_marker_is_durable_before_the_first_blob(tmp_path, source):
    """Without the marker, a restore after a power failure would trust blobs that have the right size."""
    with DiskCalls(tmp_path / "root") as calls:
        restored(tmp_path / "root", source).close()
    before = calls.seen[: calls.seen.index(("mkdir", "blobs"))]
    assert [call.kind for call in before[-3:]] == ["fsync", "rename", "fsync"]
