"""``callfs backup --verify-every``: which content a backup reads, and what it still notices."""

import errno
import os
import shutil

import pytest

from callfs.offline import blob_tree
from callfs.offline.backup import schedule
from callfs.offline.backup.rotation import prune_backups
from callfs.offline.blob_tree import BlobTree
from callfs.offline.generation import BLOBS, DAMAGE_MARK, METADATA
from tests.cli.backups.test_making import Node, blob_id, lost, saved, verify
from tests.support.disk_calls import DiskCalls

RUNS = 4
PATHS = {f"/{number:02}" for number in range(40)}


class ScheduledNode(Node):
    """A node whose backups use the option, and behave as if they were on another disk."""

    runs = RUNS

    def making(self):
        builder = super().making()
        builder.verify_every = self.runs
        return builder

    def backup(self):
        self.read.clear()
        builder, self.newest = super().backup()
        prune_backups(self.backups, 2, self.name, created=self.newest)
        return builder, self.newest

    def paths_read(self):
        """Make a backup, and return the files whose content it read."""
        builder, _ = self.backup()
        paths = {path for path in self.contents if blob_id(path) in self.read}
        assert (builder.saved.count, builder.unread.count) == (len(self.contents), len(self.contents) - len(paths))
        return paths

    def in_backup(self, path):
        return BlobTree(self.newest / BLOBS).path(blob_id(path))

    def not_due(self):
        """Return a file that the next backup would not read."""
        (self.backups / "unfinished").mkdir(exist_ok=True)
        next_share = schedule.VerificationSchedule(self.backups, self.name, self.runs)
        return next(path for path in sorted(PATHS) if not next_share.is_due(blob_id(path)))


@pytest.fixture
def node(tmp_path, monkeypatch):
    node = ScheduledNode(tmp_path, "node-1", tmp_path / "backups")
    node.read, link, sha256 = set(), os.link, blob_tree._sha256

    def link_on_one_disk(source, target, **options):
        if str(source).startswith(str(node.root)):
            raise OSError(errno.EXDEV, "another disk")
        link(source, target, **options)

    monkeypatch.setattr(os, "link", link_on_one_disk)
    monkeypatch.setattr(
        blob_tree, "_sha256", lambda path, *rest: node.read.add(os.path.basename(path)[:26]) or sha256(path, *rest)
    )
    for path in PATHS:
        node.write(path, f"content of {path}".encode())
    assert node.paths_read() == PATHS
    return node


def rot(blob):
    """Damage a file in place, and therefore in all backups that share it."""
    blob.write_bytes(blob.read_bytes().swapcase())


def test_each_blob_is_read_once_per_cycle(node):
    for _ in range(2):
        shares = [node.paths_read() for _ in range(RUNS)]
        assert sorted(path for share in shares for path in share) == sorted(PATHS)
        assert max(map(len, shares)) < len(PATHS) / 2
    assert verify(node.backups).exit_code == 0


def test_new_content_is_always_read(node):
    added = {f"/new-{number}" for number in range(10)}
    for path in added:
        node.write(path, b"new")
    assert added <= node.paths_read()


def interrupt(node):
    builder = node.making()
    builder.prefetch()
    builder.finish = lambda *_: builder.close()
    node.finish(builder)


def set_clock_back(node):
    node.days -= 1


def move_newest_away(node):
    if len(list(node.backups.glob("*Z*"))) > 1:
        shutil.rmtree(node.newest)


@pytest.mark.parametrize("event", [interrupt, set_clock_back, move_newest_away])
def test_no_blob_is_starved(node, event):
    read = set()
    for _ in range(RUNS):
        event(node)
        read |= (share := node.paths_read())
        assert share != PATHS
    assert read == PATHS


def test_the_number_of_runs_may_change(node):
    read = set()
    for node.runs in (4, 2, 8, 8):
        read |= node.paths_read()
    assert read == PATHS


def test_damage_is_healed_within_a_cycle(node):
    rot(node.in_backup("/07"))
    assert [path for _ in range(RUNS) for path in node.backup()[0].replaced] == ["/07"]
    assert verify(node.newest).exit_code == 0


@pytest.mark.parametrize("harm", [os.unlink, lambda blob: os.truncate(blob, 3)], ids=["missing", "truncated"])
def test_a_missing_or_truncated_blob_is_healed_at_once(node, harm):
    harm(node.in_backup(path := node.not_due()))
    assert saved(node.backup()[1], path) == node.contents[path]


def test_a_blob_that_the_node_has_lost_is_reported_every_time(node):
    node.blob("/07").unlink()
    for _ in range(RUNS):
        assert lost(node.backup()[0]) == ["/07"]


def test_a_blob_that_the_node_has_marked_is_read(node):
    node.marked = {path := node.not_due()}
    assert path in node.paths_read()


def test_everything_is_read_after_damage_was_found(node):
    os.truncate(node.in_backup("/07"), 3)
    assert node.paths_read() != PATHS
    assert node.paths_read() == PATHS
    assert node.paths_read() != PATHS


def test_damage_that_an_interrupted_backup_found_is_remembered(node):
    os.truncate(node.in_backup("/07"), 3)
    interrupt(node)
    assert node.paths_read() == PATHS


@pytest.mark.parametrize("is_newest", [True, False])
def test_damage_that_verify_found_is_healed_at_once(node, is_newest):
    older = node.newest
    node.backup()
    rot(node.in_backup(path := node.not_due()))
    with DiskCalls(node.newest) as calls:
        assert verify(node.newest if is_newest else older).exit_code == 1
    assert calls.of("fsync") == [("fsync", ".")]
    assert node.backup()[0].replaced == [path]


def test_damage_is_remembered_if_the_metadata_is_damaged_too(node):
    rot(node.in_backup(path := node.not_due()))
    with (node.newest / METADATA).open("ab") as export:
        export.write(b"damage")
    assert verify(node.newest).exit_code == 1
    assert node.backup()[0].replaced == [path]


def test_damage_that_verify_finds_during_a_backup_is_healed_by_the_next(node):
    rot(node.in_backup(path := node.not_due()))
    builder = node.making()
    builder.prefetch()
    assert verify(node.newest).exit_code == 1
    assert (node.finish(builder) / DAMAGE_MARK).exists()
    assert node.backup()[0].replaced == [path]


def test_a_copy_of_the_directory_is_read_completely(node, tmp_path):
    node.backups = shutil.copytree(node.backups, tmp_path / "another disk")
    assert node.paths_read() == PATHS


def test_everything_is_read_if_the_position_is_damaged(node):
    next(node.backups.glob("*.position")).write_bytes(b"\xff")
    assert node.paths_read() == PATHS
    assert node.paths_read() != PATHS


def test_copies_are_verified_without_hard_links(node, monkeypatch):
    monkeypatch.setattr(os, "link", lambda *_, **__: os.stat("/no such file"))
    assert node.paths_read() == PATHS


def test_the_default_reads_everything(node):
    node.runs = 1
    assert node.paths_read() == PATHS


def test_verify_refuses_the_option(node):
    assert verify(node.backups, "--verify-every", "2").exit_code == 2
