"""What a restore does with the blobs of a root folder."""

from __future__ import annotations

import hashlib
from pathlib import Path

import pytest

from callfs.backends.localfs.identity import Identity
from callfs.cli.backups.blob_tree import BlobTree
from callfs.cli.backups.restore import RestoreTarget
from callfs.model import BlobRef, LocalPlacement

ID = "0" * 26
WHOLE, CUT, DAMAGED = b"content", b"con", b"c0ntent"


@pytest.mark.parametrize(
    ("here", "in_backup", "deep", "after"),
    [
        (None, WHOLE, False, WHOLE),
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
def test_take(tmp_path: Path, here: bytes | None, in_backup: bytes | None, deep: bool, after: bytes) -> None:
    """Only a blob that its file can have comes back, and only where there is none such already."""
    root, backup = BlobTree(tmp_path / "root" / "blobs"), BlobTree(tmp_path / "backup")
    for tree, content in ((root, here), (backup, in_backup)):
        tree.path(ID).parent.mkdir(parents=True)
        if content is not None:
            tree.path(ID).write_bytes(content)
    target = RestoreTarget(tmp_path / "root", Identity(store_id="a" * 32, root_id="b" * 32, version=1))
    blob = BlobRef(ID, len(WHOLE), hashlib.sha256(WHOLE).digest(), LocalPlacement("node-1"))
    target.restore_blobs([blob], backup, deep)
    assert root.path(ID).read_bytes() == after


def test_link_in_the_place_of_a_copy(tmp_path: Path) -> None:
    """A blob that is mended isn't written through a link that has the name of its unfinished copy."""
    root, whole, elsewhere = BlobTree(tmp_path / "blobs"), tmp_path / "whole", tmp_path / "elsewhere"
    root.path(ID).parent.mkdir(parents=True)
    for path, content in ((root.path(ID), DAMAGED), (whole, WHOLE), (elsewhere, b"precious")):
        path.write_bytes(content)
    root.path(ID).with_suffix(".copy").symlink_to(elsewhere)
    root.repair(ID, whole, hashlib.sha256(WHOLE).digest())
    assert (root.path(ID).read_bytes(), elsewhere.read_bytes()) == (WHOLE, b"precious")
