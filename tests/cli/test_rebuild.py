"""Merging the labeled blobs of several disks into one tree."""

import hashlib
import os
import secrets
import zlib
from unittest.mock import Mock

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from callfs.backends.labels import ShardLabel
from callfs.backends.localfs.labels import write_label, write_shard_label
from callfs.backends.localfs.root import DataDirectory
from callfs.backends.sidecars import CHUNK_BYTES
from callfs.cli.fsck.command import fsck
from callfs.crc_digests import NONCE_BYTES, crc_digest
from callfs.encryption.keys import Keyring
from callfs.ids import new_blob_id
from callfs.metadata.export_format import GarbageRecord, InodeRecord
from callfs.metadata.file_digests import unhashed_record, with_sha256
from callfs.metadata.storage.stored import damaged_ids
from callfs.model import ErasurePlacement, Instance
from callfs.offline.blob_tree import BlobTree
from callfs.offline.catalog import File, Inventory
from callfs.offline.keys import confirm_backup
from callfs.offline.salvage import reassembly, survey
from callfs.offline.salvage.file_content import ContentFinder
from callfs.offline.salvage.recovered_tree import RecoveredTree
from callfs.offline.salvage.unclaimed import _is_duplicate
from callfs.runtime.written_file import WrittenFile
from callfs.storage.shards.upload import StripeEncoder
from tests.cli.backups.test_making import Node
from tests.support.disk_calls import DiskCalls

LAYOUT = ErasurePlacement(2, 2, 4096)
CONTENT = os.urandom(50_001)
PART = os.urandom(CHUNK_BYTES + 1)
PART_DIGEST = crc_digest(bytes(NONCE_BYTES), zlib.crc32(PART))


class Disks:
    """The data directories of the nodes 0 to 3."""

    def __init__(self, folder):
        self.folder = folder
        self.now = 10**15

    def new_id(self):
        self.now += 10**6
        return new_blob_id(self.now, secrets.token_bytes)

    def write(self, node, data):
        path = BlobTree(self.folder / str(node) / "blobs").path(self.new_id())
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(data)
        return path

    def copy(self, node, path, data, written_at=0):
        blob = self.write(node, data)
        with blob.open() as file:
            origin = WrittenFile(path, "alice", written_at)
            write_label(file.fileno(), "", Keyring(), origin, hashlib.sha256(data).digest(), True)
        return blob

    def shards(self, path, data, **wrong):
        encoder, coding_id, blobs = StripeEncoder(LAYOUT, ()), self.new_id(), []
        for index, shard in encoder.encode_stripes([data]).items():
            digests = hashlib.sha256(data).digest(), hashlib.sha256(shard).digest()
            label = ShardLabel(path, "bob", coding_id, LAYOUT, len(data), digests[0], self.now, index, digests[1])
            blobs.append(self.write(index, shard))
            write_shard_label(str(blobs[-1]), "", Keyring(), replace(label, **wrong))
        self.checksums, self.last_label = encoder.result(()).checksums, label
        return blobs

    def nodes(self):
        roots = [DataDirectory(self.folder / str(node), secrets.token_bytes) for node in range(4)]
        return [survey.LocalDisk(root, Instance(root.path.name, "", "", 0)) for root in roots]

    def rebuild(self):
        self.tree = RecoveredTree({disk.instance.id: disk for disk in self.nodes()})
        self.tree.survey(lambda _blob_id: True)
        self.tree.arrange()
        records = list(self.tree.records(0))
        self.garbage = {each.blob.id for each in records if isinstance(each, GarbageRecord)}
        return {each.inode.path: each for each in records if isinstance(each, InodeRecord) and each.inode.blob}


@pytest.fixture
def disks(tmp_path, monkeypatch):
    monkeypatch.setattr(survey, "_PAGE_SIZE", 1)
    monkeypatch.setattr(reassembly, "MAX_READ_BYTES", 16384)
    return Disks(tmp_path)


def ids(record):
    return {blob.id for blob in record.inode.blob.stored_blobs()}


@pytest.mark.parametrize("path", ["/a", "/a/path/that/leaves/room/only/for/a/short/digest"])
def test_replicas_are_one_file(disks, path):
    surplus, damaged, *intact = (disks.copy(node, path, b"content") for node in (0, 1, 0, 2))
    damaged.write_bytes(b"CONTENT")
    ((found, record),) = disks.rebuild().items()
    assert (found, ids(record)) == (path, {each.name for each in intact})
    assert disks.garbage == {surplus.name, damaged.name}
    assert disks.tree.problems == []


def test_damage_is_marked(disks):
    disks.copy(0, "/intact", b"intact")
    copies = [disks.copy(node, "/a", b"content") for node in (0, 1)]
    for each in copies:
        each.write_bytes(b"CONTENT")
    marks = {path: damaged_ids(record.inode) for path, record in disks.rebuild().items()}
    assert marks == {"/intact": set(), "/a": {each.name for each in copies}}


def test_a_relocated_old_version_does_not_win(disks):
    first_written = disks.now
    new = disks.copy(0, "/a", b"new")
    old = disks.copy(1, "/a", b"old", first_written)
    files = disks.rebuild()
    assert {path: ids(each) for path, each in files.items()} == {
        "/a": {new.name},
        f"/recovered/{old.name}": {old.name},
    }


@pytest.mark.parametrize("content", [CONTENT, b""], ids=["large", "empty"])
def test_shards_are_reassembled(disks, content):
    disks.copy(0, "/a", content)
    lost, damaged, *intact = disks.shards("/a", content)
    lost.unlink()
    damaged.write_bytes(b"damaged")
    (record,) = disks.rebuild().values()
    assert (record.inode.path, record.inode.owner, record.inode.size) == ("/a", "bob", len(content))
    assert (record.content, ids(record)) == (disks.checksums, {each.name for each in intact})
    assert len(disks.garbage) == 2


def test_a_coded_part_gets_a_sha256_only_if_it_matches_its_crc(disks):
    disks.shards("/intact", PART, sha256=PART_DIGEST)
    disks.shards("/wrong", PART[::-1], sha256=PART_DIGEST)
    assert disks.rebuild()["/intact"].inode.blob.sha256 == hashlib.sha256(PART).digest()
    assert disks.tree.problems == ["not reassembled (wrong checksum): /wrong"]


def test_a_file_that_is_salvaged_from_its_row_keeps_its_crc_digest(disks):
    disks.shards("/a", PART)
    record, nodes = disks.rebuild()["/a"], disks.nodes()
    part = replace(record.inode, blob=replace(record.inode.blob, sha256=PART_DIGEST))
    finder = ContentFinder(Mock(saved=lambda *_: None), nodes[0], nodes, None)
    salvaged, is_readable = finder.complete(File(part, "/a", record.content))
    assert (salvaged.inode.blob, is_readable) == (part.blob, True)
    assert unhashed_record(salvaged.inode) is not None
    hashed = with_sha256(part, hashlib.sha256(PART).digest())
    assert finder.complete(File(hashed, "/a", record.content))[0].inode == hashed


def test_an_unlabeled_shard_is_recognized(disks):
    shards = disks.shards("/a", CONTENT)
    os.removexattr(shards[0], "user.callfs.shard")
    (record,) = disks.rebuild().values()
    assert ids(record) == {each.name for each in shards}


def test_a_shard_that_matches_only_its_own_label_is_discarded(disks):
    *intact, wrong = disks.shards("/a", CONTENT)
    wrong.write_bytes(b"wrong")
    write_shard_label(
        str(wrong), "", Keyring(), replace(disks.last_label, shard_sha256=hashlib.sha256(b"wrong").digest())
    )
    (record,) = disks.rebuild().values()
    assert (ids(record), disks.garbage) == ({each.name for each in intact}, {wrong.name})


def test_too_few_shards(disks):
    last, *others = disks.shards("/a", CONTENT)
    for each in others:
        each.unlink()
    assert list(disks.rebuild()) == [f"/recovered/{last.name}"]
    assert disks.tree.problems == ["not reassembled (only 1 of 2 shards): /a"]


def test_shards_that_decode_to_other_content(disks):
    disks.shards("/a", CONTENT, sha256=bytes(32))
    assert "/a" not in disks.rebuild()
    assert (disks.tree.problems, disks.garbage) == (["not reassembled (wrong checksum): /a"], set())


def test_an_invalid_label_counts_as_none(disks):
    disks.shards("/a", CONTENT, layout=ErasurePlacement(0, 0, 0))
    assert len(disks.rebuild()) == disks.tree.unknown == 4


@pytest.mark.parametrize("options", ["--node x", "--serve-disk --rebuild-metadata", "--rebuild-metadata --repair"])
def test_conflicting_options(options):
    result = CliRunner().invoke(fsck, options.split())
    assert result.exit_code == 2
    assert "--rebuild-metadata" in result.output


def test_a_whole_part_is_intact_only_if_it_matches_its_crc(disks):
    for path, data in (("/intact", PART), ("/wrong", PART[::-1])):
        with disks.write(0, data).open() as file:
            write_label(file.fileno(), "", Keyring(), WrittenFile(path, "alice", 0), PART_DIGEST)
    files = disks.rebuild()
    assert files["/intact"].inode.blob.sha256 == hashlib.sha256(PART).digest()
    assert damaged_ids(files["/wrong"].inode) == ids(files["/wrong"])


def test_a_damaged_replica_with_a_crc_digest_is_no_version_of_its_own(disks):
    intact, damaged = disks.write(0, PART), disks.write(1, PART[::-1])
    for blob in (intact, damaged):
        with blob.open() as file:
            write_label(file.fileno(), "", Keyring(), WrittenFile("/a", "alice", 0), PART_DIGEST)
    assert {path: ids(record) for path, record in disks.rebuild().items()} == {"/a": {intact.name}}


@pytest.mark.parametrize("data", [PART, PART[::-1]], ids=["same", "other"])
def test_a_file_with_a_crc_digest_can_have_a_duplicate(disks, data):
    disks.copy(0, "/existing", PART)
    disks.copy(0, "/found", data)
    files = disks.rebuild()
    existing = replace(files["/existing"].inode.blob, sha256=PART_DIGEST)
    sources = {disk.instance.id: disk for disk in disks.nodes()}
    assert _is_duplicate(files["/found"].inode.blob, existing, sources) == (data == PART)


def test_a_blob_that_is_salvaged_from_a_backup_is_durable(disks, tmp_path):
    node = Node(tmp_path, "0", tmp_path / "backups")
    node.write("/a", CONTENT)
    backup, nodes = node.backup()[1], disks.nodes()
    (file,) = Inventory(backup, node.name, confirm_backup(None, backup)).blob_files()
    node.blob("/a").unlink()
    finder = ContentFinder(Mock(saved=lambda *_: file.record), nodes[0], nodes, backup)
    with DiskCalls(node.root) as calls:
        assert finder.complete(file) == (file.record, True)
    blob = node.blob("/a").relative_to(node.root)
    assert calls.seen[-4:] == [("fsync", str(each)) for each in (blob, *blob.parents)]
