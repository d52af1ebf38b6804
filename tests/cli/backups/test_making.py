"""What a backup has, and what it leaves alone, without a daemon."""

from __future__ import annotations

import hashlib
import shutil
from pathlib import Path

import pytest

from callfs.backends.localfs.backup_hold import BackupInProgress
from callfs.cli.backups.backup import BackupBuilder, prune_backups
from callfs.cli.backups.blob_tree import BlobTree
from callfs.cli.backups.generation import BLOBS, MANIFEST, NoBackup, read_manifest, select_backup
from callfs.metadata.export.format import ExportWriter, Header, InodeRecord
from callfs.model import FILE_MODE, ROOT_INODE, ROOT_INODE_ID, BlobRef, Inode, InodeType, LocalPlacement

STORE = "a" * 32
DAY = 24 * 3600 * 1_000_000


class Node:
    """A node's root folder with files, and its backups."""

    def __init__(self, folder: Path, name: str, backups: Path) -> None:
        self.root = folder / name
        self.name = name
        self.backups = backups
        self.contents: dict[str, bytes] = {}
        self.days = 0

    def blob(self, path: str) -> Path:
        """Where the bytes of a file are."""
        return BlobTree(self.root / BLOBS).path(blob_id(path))

    def write(self, path: str, content: bytes) -> None:
        """Store a file."""
        self.contents[path] = content
        self.blob(path).parent.mkdir(parents=True, exist_ok=True)
        self.blob(path).write_bytes(content)

    def making(self) -> BackupBuilder:
        """A backup that hasn't begun."""
        return BackupBuilder(self.backups, self.root, self.name)

    def finish(self, making: BackupBuilder) -> Path:
        """Make the rest of a backup that has gathered the bytes."""
        writer = ExportWriter(Header(store_id=STORE, at=0))
        records = [InodeRecord(inode=ROOT_INODE), *(self._record(path) for path in self.contents)]
        making.metadata_file.write_bytes(writer.begin() + writer.records(records) + writer.end())
        making.collect(None)
        self.days += 1
        return making.finish(STORE, None, self.days * DAY)

    def backup(self) -> tuple[BackupBuilder, Path]:
        """Make a backup."""
        making = self.making()
        making.prefetch()
        return making, self.finish(making)

    def _record(self, path: str) -> InodeRecord:
        content = self.contents[path]
        digest = hashlib.sha256(content).digest()
        return InodeRecord(
            inode=Inode(
                id=hashlib.sha256(path.encode()).hexdigest()[:32],
                path=path,
                parent_id=ROOT_INODE_ID,
                type=InodeType.FILE,
                mode=FILE_MODE,
                owner="alice",
                mtime=1,
                ctime=1,
                created_at=1,
                content_id="c" * 32,
                blob=BlobRef(blob_id(path), len(content), digest, LocalPlacement(self.name)),
            )
        )


def blob_id(path: str) -> str:
    """An id for the blob of a path."""
    return f"{int(hashlib.sha256(path.encode()).hexdigest()[:16], 16):026d}"


def saved(generation: Path, path: str) -> bytes:
    """What a backup has of a file."""
    return BlobTree(generation / BLOBS).path(blob_id(path)).read_bytes()


@pytest.fixture
def node(tmp_path: Path) -> Node:
    """A node with one file."""
    node = Node(tmp_path, "node-1", tmp_path / "backups")
    node.write("/f", b"content")
    return node


def test_two_at_once(node: Node) -> None:
    """A backup that begins while another one is being made is refused, and takes nothing away from it."""
    first = node.making()
    first.prefetch()
    with pytest.raises(BackupInProgress):
        node.making().prefetch()
    assert saved(node.finish(first), "/f") == b"content"
    assert saved(node.backup()[1], "/f") == b"content"


def test_lost_on_the_disk(node: Node) -> None:
    """Bytes that the disk has lost are told each time, and stay in the backups, however many are made since."""
    node.backup()
    node.blob("/f").unlink()
    for _ in range(3):
        making, generation = node.backup()
        assert (making.lost, making.rescued) == (["/f"], 1)
        prune_backups(node.backups, 1, node.name)
        assert saved(generation, "/f") == b"content"


def test_a_folder_for_several_nodes(node: Node, tmp_path: Path) -> None:
    """Backups of another node in the same folder don't count for how many stay, nor for what is the newest."""
    own = node.backup()[1]
    other = Node(tmp_path, "node-2", node.backups)
    other.days = 10
    other.write("/g", b"other")
    newest = other.backup()[1]
    assert prune_backups(node.backups, 1, "node-2") == 0
    assert saved(own, "/f") == b"content"
    assert select_backup(node.backups, "node-1") == own
    assert select_backup(node.backups, "node-2") == newest
    assert read_manifest(select_backup(node.backups, "node-3")).instance_id == "node-2"


def test_after_the_machine_went_down(node: Node) -> None:
    """What an unfinished backup had before the machine started anew doesn't count: it may not be whole."""
    first = node.making()
    first.prefetch()
    first.close()
    shutil.rmtree(node.root)
    (node.backups / "unfinished" / "boot").write_text("before")
    making = node.making()
    making.prefetch()
    node.finish(making)
    assert making.lost == ["/f"]


def test_newest_is_unreadable(node: Node) -> None:
    """An older backup is restored only when it is named: with it the files of the days between would be lost."""
    older, newest = node.backup()[1], node.backup()[1]
    (newest / MANIFEST).write_text("{")
    with pytest.raises(NoBackup, match=f"{newest.name} is not a backup.*specify its directory"):
        select_backup(node.backups, node.name)
    assert select_backup(older, node.name) == older


def test_older_is_unreadable(node: Node) -> None:
    """Damage to an older backup isn't in the way of the newest."""
    older, newest = node.backup()[1], node.backup()[1]
    (older / MANIFEST).write_text("{")
    assert select_backup(node.backups, node.name) == newest


@pytest.mark.parametrize(
    ("name", "target"),
    [
        ("unfinished", ""),
        ("unfinished/boot", "file"),
        ("unfinished/backup.json", "file"),
        ("unfinished/early", ""),
        (f"unfinished/early/{blob_id('/f')[-2:]}", ""),
    ],
)
def test_link_in_what_was_left(node: Node, tmp_path: Path, name: str, target: str) -> None:
    """A link in the place of what a killed backup leaves is removed, and what it leads to stays as it is."""
    elsewhere = tmp_path / "elsewhere"
    elsewhere.mkdir()
    (elsewhere / "file").write_text("precious")
    killed = node.making()
    killed.prefetch()
    killed.close()
    link = node.backups / name
    shutil.rmtree(link) if link.is_dir() else link.unlink(missing_ok=True)
    link.symlink_to(elsewhere / target)
    assert saved(node.backup()[1], "/f") == b"content"
    assert {path.name: path.read_text() for path in elsewhere.iterdir()} == {"file": "precious"}
