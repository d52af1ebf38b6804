"""What a backup has, and what it leaves alone, without a daemon."""

import errno
import hashlib
import json
import os
import shutil
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner, Result

from callfs.backends.localfs import syncfs
from callfs.backends.localfs.backup_hold import BackupInProgress
from callfs.backends.localfs.identity import Identity
from callfs.backends.localfs.system_calls import FileSystemSync
from callfs.cli.backups.backup import backup
from callfs.metadata.export_format import ExportWriter, Header, InodeRecord, InstanceRecord
from callfs.metadata.system_attributes import STORED
from callfs.model import (
    FILE_MODE,
    INLINE,
    ROOT_INODE,
    ROOT_INODE_ID,
    BlobRef,
    Inode,
    InodeType,
    Instance,
    LocalPlacement,
    S3Placement,
)
from callfs.offline import catalog
from callfs.offline.backup.node import BackupBuilder
from callfs.offline.backup.rotation import prune_backups
from callfs.offline.blob_tree import BlobTree
from callfs.offline.choice import select_backup
from callfs.offline.generation import (
    BLOBS,
    IDENTITY,
    MANIFEST,
    METADATA,
    NoBackup,
    history,
    read_manifest,
)
from callfs.offline.reporting import CommandFailed
from tests.support.disk_calls import DiskCall, DiskCalls

STORE = "a" * 32
ROOT = "b" * 32
DAY = 24 * 3600 * 1_000_000
NOW = 50 * DAY


class Node:
    """A node's root folder with files, and its backups."""

    def __init__(self, folder: Path, name: str, backups: Path) -> None:
        self.root = folder / name
        self.name = name
        self.backups = backups
        self.contents: dict[str, bytes] = {}
        self.days = 0
        self.marked: set[str] = set()
        self.store, self.placement, self.inline = STORE, LocalPlacement(name), b""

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
        writer = ExportWriter(Header(store_id=self.store, at=0))
        records = [InodeRecord(inode=ROOT_INODE), *(self._record(path) for path in sorted(self.contents))]
        records.append(InstanceRecord(instance=Instance(self.name, ROOT, "https://localhost", 1)))
        making.metadata_file.write_bytes(writer.begin() + writer.records(records) + writer.end())
        making.collect()
        self.days += 1
        return making.finish(self.store, Identity(store_id=self.store, root_id=ROOT, version=1), self.days * DAY)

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
                blob=BlobRef(blob_id(path), len(content), digest, self.placement),
                headers={STORED: json.dumps({"damaged": [blob_id(path)]})} if path in self.marked else None,
            ),
            content=self.inline,
        )


def blob_id(path: str) -> str:
    """An id for the blob of a path."""
    return f"{int(hashlib.sha256(path.encode()).hexdigest()[:16], 16):026d}"


def saved(generation: Path, path: str) -> bytes:
    """What a backup has of a file."""
    return BlobTree(generation / BLOBS).path(blob_id(path)).read_bytes()


def lost(making: BackupBuilder) -> list[str]:
    """Return the paths of the files that a backup reports as missing or damaged on the node."""
    return [each.path for each in making.lost]


def damage(tree: Path, path: str) -> None:
    """Change the content of a file in one backup or data directory only, keeping its size."""
    blob = BlobTree(tree / BLOBS).path(blob_id(path))
    content = blob.read_bytes()
    blob.unlink()
    blob.write_bytes(content.swapcase())


def verify(*arguments: Path | str) -> Result:
    """Run ``callfs backup --verify``."""
    return CliRunner().invoke(backup, ["--verify", *map(str, arguments)], catch_exceptions=False)


def unnumber(generation: Path) -> Path:
    """Reduce a manifest to the fields that CallFS 0.2.0 wrote."""
    fields = json.loads((generation / MANIFEST).read_text())
    old = {name: fields[name] for name in ("instance_id", "store_id", "at", "version")}
    (generation / MANIFEST).write_text(json.dumps(old))
    return generation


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
        assert (lost(making), making.rescued) == (["/f"], {blob_id("/f")})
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
    assert select_backup(node.backups, "node-1", NOW) == own
    assert select_backup(node.backups, "node-2", NOW) == newest
    assert read_manifest(select_backup(node.backups, "node-3", NOW)).instance_id == "node-2"


def test_after_the_machine_went_down(node: Node) -> None:
    """A copy from an interrupted backup is replaced if its content never reached the disk."""
    first = node.making()
    first.prefetch()
    first.close()
    copy = BlobTree(node.backups / "unfinished" / "early").path(blob_id("/f"))
    copy.unlink()
    copy.write_bytes(bytes(len(b"content")))
    making, generation = node.backup()
    assert (saved(generation, "/f"), making.lost, making.replaced) == (b"content", [], [])


def test_newest_is_unreadable(node: Node) -> None:
    """An older backup is restored only when it is named: with it the files of the days between would be lost."""
    older, newest = node.backup()[1], node.backup()[1]
    (newest / MANIFEST).write_text("{")
    with pytest.raises(NoBackup, match=f"{newest.name} is not a backup.*specify its directory"):
        select_backup(node.backups, node.name, NOW)
    assert select_backup(older, node.name, NOW) == older


def test_older_is_unreadable(node: Node) -> None:
    """Damage to an older backup isn't in the way of the newest."""
    older, newest = node.backup()[1], node.backup()[1]
    (older / MANIFEST).write_text("{")
    assert select_backup(node.backups, node.name, NOW) == newest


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


def test_damage_is_not_inherited(node: Node) -> None:
    """A blob that is damaged in the previous backup is copied from the node again, and reported."""
    damage(node.backup()[1], "/f")
    making, generation = node.backup()
    assert (saved(generation, "/f"), making.replaced, making.lost) == (b"content", ["/f"], [])


def test_intact_copy_survives_pruning(node: Node) -> None:
    """If only the oldest backup has an intact copy, the new backup gets it before that one is pruned."""
    node.backup()
    damage(node.backup()[1], "/f")
    damage(node.root, "/f")
    making, generation = node.backup()
    assert prune_backups(node.backups, 1, node.name) == 2
    assert (saved(generation, "/f"), lost(making)) == (b"content", ["/f"])


def test_intact_copy_of_a_deleted_file_survives_pruning(node: Node) -> None:
    """An old backup stays for as long as a kept one lists the file and lacks its content."""
    node.backup()
    intact = node.backup()[1]
    damage(node.backup()[1], "/f")
    del node.contents["/f"]
    assert prune_backups(node.backups, 2, node.name, created=node.backup()[1]) == 1
    assert saved(intact, "/f") == b"content"
    node.backup()
    assert prune_backups(node.backups, 2, node.name) == 2


def test_a_new_store_displaces_no_backup(node):
    real = node.backup()[1]
    node.store, node.contents = "d" * 32, {}
    for _ in range(3):
        empty = node.backup()[1]
        prune_backups(node.backups, 1, node.name)
    assert set(node.backups.iterdir()) == {real, empty}
    for name in (node.name, "another"):
        with pytest.raises(NoBackup, match=rf"several metadata stores.*{real.name} \(2 entries"):
            select_backup(node.backups, name, NOW)


@pytest.mark.parametrize("damaged", [b"cOntent", b""])
def test_the_last_intact_inline_file_is_kept(node, damaged):
    node.placement, node.inline = INLINE, b"content"
    node.backup()
    intact = node.backup()[1]
    node.inline = damaged
    for _ in range(3):
        making, newest = node.backup()
        prune_backups(node.backups, 1, node.name, created=newest)
    assert (making.inventory.damaged, set(node.backups.iterdir())) == (["/f"], {intact, newest})
    result = verify(newest)
    assert (result.exit_code, "damaged (inline): /f" in result.stderr) == (1, True)


def test_tiered_files_do_not_stop_the_rotation(node):
    node.backup()
    node.placement = S3Placement()
    assert prune_backups(node.backups, 1, node.name, created=node.backup()[1], excludes_s3=True) == 1


@pytest.mark.parametrize("placement", [S3Placement(), LocalPlacement("other")])
def test_the_last_complete_backup_stays_until_there_is_another(node, placement):
    node.backup()
    complete, own = node.backup()[1], node.placement
    node.placement = placement
    for _ in range(3):
        prune_backups(node.backups, 1, node.name, created=(newest := node.backup()[1]))
        assert set(node.backups.iterdir()) == {complete, newest}
    node.placement = own
    assert prune_backups(node.backups, 1, node.name, created=node.backup()[1]) == 2


def test_a_backup_that_includes_s3_is_kept_unless_s3_is_excluded(node):
    first = node.backup()[1]
    about = msgspec.structs.replace(read_manifest(first), includes_s3=True)
    (first / MANIFEST).write_bytes(msgspec.json.encode(about))
    node.placement = S3Placement()
    newest = node.backup()[1]
    assert "omits the content of 1 file" in verify(newest).stdout
    assert prune_backups(node.backups, 1, node.name, created=newest) == 0
    assert prune_backups(node.backups, 1, node.name, created=newest, excludes_s3=True) == 1


@pytest.mark.parametrize("name", [METADATA, IDENTITY])
def test_an_unusable_backup_does_not_count(node, name):
    node.backup()
    (node.backup()[1] / name).write_text("{")
    node.backup()
    assert prune_backups(node.backups, 2, node.name) == 0


def test_a_backup_with_a_changed_inline_file_does_not_count(node):
    node.placement, node.inline = INLINE, b"content"
    node.backup()
    export = node.backup()[1] / METADATA
    export.write_text(export.read_text().replace("alice", "alicf"))
    assert prune_backups(node.backups, 2, node.name, created=node.backup()[1]) == 0


def test_rotation_parses_no_inline_file_again(node, monkeypatch):
    node.placement, node.inline = INLINE, b"content"
    created = [node.backup()[1] for _ in range(3)]
    monkeypatch.setattr(catalog, "File", lambda inode, *_: inode.is_directory or pytest.fail(inode.path))
    assert prune_backups(node.backups, 2, node.name, created=created[-1]) == 1


def test_no_intact_copy(node: Node) -> None:
    """Damaged content is reported by every backup, and is kept only under a name that no blob has."""
    damage(node.root, "/f")
    for _ in range(2):
        making, generation = node.backup()
        assert (lost(making), making.saved.count) == (["/f"], 0)
        assert [(path.suffix, path.read_bytes()) for path in generation.glob("blobs/*/*")] == [
            (".damaged", b"CONTENT")
        ]


@pytest.fixture
def without_hard_links(monkeypatch: pytest.MonkeyPatch) -> None:
    """Behave as if the backups were on another disk."""

    def refuse(*_arguments: object, **_options: object) -> None:
        raise OSError(errno.EXDEV, os.strerror(errno.EXDEV))

    monkeypatch.setattr(os, "link", refuse)


@pytest.mark.usefixtures("without_hard_links")
def test_damaged_while_copying(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """The checksum covers the copy, not only its source."""
    monkeypatch.setattr(shutil, "copy2", lambda _source, target, **_: target.write_bytes(b"CONTENT"))
    assert lost(node.backup()[0]) == ["/f"]


@pytest.mark.usefixtures("without_hard_links")
def test_target_is_full(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """A write error fails the backup. It is not mistaken for a lost blob."""
    monkeypatch.setattr(shutil, "copy2", lambda *_, **__: Path("/dev/full").write_bytes(b"x"))
    making = node.making()
    with pytest.raises(OSError, match="No space"):
        making.prefetch()
    making.close()


def test_unreadable_blob(node: Node) -> None:
    """One blob that cannot be read does not stop the backup of the others."""
    node.write("/g", b"other")
    node.blob("/f").unlink()
    node.blob("/f").mkdir()
    making, generation = node.backup()
    assert (lost(making), saved(generation, "/g")) == (["/f"], b"other")


@pytest.mark.parametrize("numbered", [True, False])
def test_clock_set_back(node: Node, numbered: bool) -> None:
    """The last backup created is the newest, whatever its date."""
    node.days = 100
    future = [node.backup()[1] for _ in range(2)]
    for each in () if numbered else future:
        unnumber(each)
    node.days = 0
    new = node.backup()[1]
    assert select_backup(node.backups, node.name, NOW) == new
    assert prune_backups(node.backups, 2, node.name) == 1
    assert set(node.backups.iterdir()) == {future[1], new}


@pytest.mark.parametrize("days", [(40, 30, 0), (99, 100, 0)])
def test_clock_set_back_and_newest_is_unreadable(node, days):
    """If dates are out of order, any backup with an unreadable manifest may be the newest."""
    for node.days in days:
        newest = node.backup()[1]
    (newest / MANIFEST).write_text("{")
    with pytest.raises(NoBackup, match=newest.name):
        select_backup(node.backups, node.name, NOW)


def test_order_after_a_rollback(node: Node) -> None:
    """Unnumbered backups from an older version keep their place between numbered ones."""
    created = [unnumber(node.backup()[1]), node.backup()[1], unnumber(node.backup()[1])]
    assert select_backup(node.backups, node.name, NOW) == created[-1]
    created.append(node.backup()[1])
    assert list(history(node.backups, node.name)) == created


def test_missing_parent(node: Node, tmp_path: Path) -> None:
    """A target below a directory that does not exist is refused, because its disk is probably not mounted."""
    node.backups = tmp_path / "usb" / "backups"
    with pytest.raises(CommandFailed, match="usb does not exist"):
        node.backup()
    assert not (tmp_path / "usb").exists()


def test_unmounted_disk(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """An empty mount point is refused if /etc/fstab lists it."""
    monkeypatch.setattr("callfs.runtime.disk_check.missing_mount", lambda paths: paths[0])
    with pytest.raises(CommandFailed, match="is not mounted"):
        node.backup()


def test_write_error_fails_the_backup(node, monkeypatch):
    monkeypatch.setattr(syncfs, "file_system_type", lambda _: "ext4")
    monkeypatch.setattr(FileSystemSync, "sync", lambda *_: False)
    with pytest.raises(OSError, match="write error"):
        node.backup()
    assert not history(node.backups, node.name)


@pytest.mark.parametrize(("name", "has_root"), [("node-2", True), ("node-1", False)])
def test_configuration_of_another_node(node, name, has_root):
    """A backup without the node's content must not count as one, or it would replace the good ones."""
    builder = BackupBuilder(node.backups, node.root if has_root else None, name)
    builder.prefetch()
    with pytest.raises(CommandFailed, match="use the daemon's configuration"):
        node.finish(builder)
    builder.close()
    assert not history(node.backups, name)


def test_verify_without_any_content(node):
    generation = node.backup()[1]
    shutil.rmtree(generation / BLOBS)
    (generation / IDENTITY).unlink()
    assert "is incomplete" in verify(generation).stderr


@pytest.mark.parametrize("kind", ["fuse.mergerfs", "ext4"])
def test_durable_before_published(node: Node, monkeypatch: pytest.MonkeyPatch, kind: str) -> None:
    """Everything is synced before the backup gets its name, and that name before an older backup is removed."""
    old = node.backup()[1].name
    node.write("/g", b"new")
    calls = DiskCalls(node.backups)
    monkeypatch.setattr(syncfs, "file_system_type", lambda _: kind)
    monkeypatch.setattr(FileSystemSync, "sync", lambda *_: calls.seen.append(DiskCall("syncfs", "")) or True)
    with calls:
        new = node.backup()[1]
        prune_backups(node.backups, 1, node.name)
    seen = calls.of("rename", "fsync", "syncfs")
    published = seen.index(("rename", new.name))
    flush = seen[max(at for at in range(published) if seen[at].kind == "rename") + 1 : published]
    if kind == "ext4":
        assert flush == [("syncfs", ""), ("fsync", "unfinished")]
    else:
        assert set(flush) >= {
            ("fsync", str("unfinished" / path.relative_to(new))) for path in (new, *new.rglob("*"))
        }
    assert seen[published + 1 :] == [("fsync", "."), ("rename", f"{old}.going"), ("fsync", ".")]


def test_verify_intact(node: Node) -> None:
    """Backups of this version and of older ones are verified, singly or together, without the node."""
    old, new = unnumber(node.backup()[1]), node.backup()[1]
    shutil.rmtree(node.root)
    lines = [f"{each} is intact: the metadata of 1 file (7 B) and 1 blob (7 B).\n" for each in (old, new)]
    for directory, expected in ((node.backups, "".join(lines)), (old, lines[0])):
        result = verify(directory)
        assert (result.exit_code, result.output) == (0, expected)


def test_verify_names_every_file(node: Node) -> None:
    """Damage is reported for each backup that has it, including backups that share a blob."""
    node.write("/g", b"other")
    node.write("/h", b"third")
    old, new = node.backup()[1], node.backup()[1]
    node.blob("/f").write_bytes(b"CONTENT")
    damage(new, "/g")
    BlobTree(new / BLOBS).path(blob_id("/h")).unlink()
    result = verify(node.backups)
    found = [(line.split()[0], line.split()[1], line.split()[-1]) for line in result.stderr.splitlines()[:-1]]
    assert result.exit_code == 1
    assert found == [
        (f"{old}:", "damaged", "/f"),
        (f"{new}:", "damaged", "/f"),
        (f"{new}:", "damaged", "/g"),
        (f"{new}:", "missing:", "/h"),
    ]


@pytest.mark.parametrize(
    ("name", "before", "after"),
    [
        (METADATA, "alice", "alicf"),
        (MANIFEST, STORE, "c" * 32),
        (MANIFEST, "node-1", "node-3"),
        (MANIFEST, "{", ""),
        (IDENTITY, STORE, "c" * 32),
        (IDENTITY, ROOT, "c" * 32),
    ],
)
def test_verify_other_files(node: Node, name: str, before: str, after: str) -> None:
    """Damage to the metadata, the manifest or the identity is detected."""
    generation = node.backup()[1]
    (generation / name).write_text((generation / name).read_text().replace(before, after))
    result = verify(node.backups)
    assert (result.exit_code, result.stdout) == (1, f"{generation} cannot be restored.\n")


def test_verify_warns_of_future_dates(node: Node) -> None:
    """A backup that is dated in the future is intact, but gets a warning."""
    node.days = 100_000
    generation = node.backup()[1]
    result = verify(node.backups)
    assert result.exit_code == 0
    assert f"{generation} is dated in the future" in result.stderr


def test_verify_nothing(tmp_path: Path) -> None:
    """A directory without backups fails the verification, and --keep is refused."""
    assert [verify(*each).exit_code for each in ([tmp_path], [tmp_path / "no"], [tmp_path, "--keep", "1"])] == [
        1,
        1,
        2,
    ]


def test_new_target_directory_is_durable(node, tmp_path):
    node.backups = tmp_path / "new"
    with DiskCalls(tmp_path) as calls:
        node.backup()
    assert calls.seen[:2] == [("mkdir", "new"), ("fsync", ".")]
