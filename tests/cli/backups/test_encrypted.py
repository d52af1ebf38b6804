"""Encrypted files, blob trees that change keys, and backups while the store's encryption changes."""

import hashlib
import json
import os
import tracemalloc

import pytest
from msgspec.structs import replace

from callfs.backends.localfs.labels import Label, read_label, write_label
from callfs.encryption.files import FileDamaged, digest_name, open_blob_file
from callfs.encryption.inline import to_stored
from callfs.encryption.keys import Key, Keyring
from callfs.errors import KeysUnusable, KeyUnavailable
from callfs.ids import with_key_number
from callfs.metadata.commands import SetEncryption
from callfs.metadata.export_format import InodeRecord
from callfs.model import INLINE, ROOT_INODE, BlobRef
from callfs.offline.backup.cluster import ClusterBackup
from callfs.offline.backup.rotation import prune_backups
from callfs.offline.backup.verify import verify_backups
from callfs.offline.blob_tree import BlobTree, Digest, hash_blob_file
from callfs.offline.catalog import is_damaged_inline
from callfs.offline.generation import CLUSTER, DAMAGE_MARK, MANIFEST, NoBackup, generations, read_manifest
from callfs.offline.reporting import CommandFailed
from callfs.runtime.written_file import WrittenFile
from tests.cli.backups.test_cluster import ClusterCase
from tests.support import unguarded
from tests.support.encryption import KEYS, confirmed_keyring, files_with, flip_bit
from tests.support.engine import NODE

PLAIN_ID = "0" + "a" * 25
ID = with_key_number(PLAIN_ID, 1)


def add(tree, blob_id, content):
    blob = BlobRef(blob_id, len(content), hashlib.sha256(content).digest(), INLINE)
    with tree.creating(blob_id) as file:
        file.write(content)
        file.close()
        assert tree.adopt(blob, file.name)
    return blob


@pytest.fixture
def tree(tmp_path):
    return BlobTree(tmp_path / "blobs", confirmed_keyring())


@pytest.mark.parametrize("size", [0, 1, 16384, 16385, 65536, 70_000])
def test_a_file_is_read_in_ranges_and_any_change_is_damage(tree, size):
    blob, path = add(tree, ID, content := os.urandom(size)), tree.path(ID)
    assert (tree.size(ID), tree.has(ID, size), tree.has(ID, size + 1)) == (size, True, False)
    with open_blob_file(path, tree.keys) as read:
        for offset, length in ((0, size + 5), (16383, 2), (size, 1), (size // 2, 20_000), (size + 99_999, 1)):
            assert read(offset, length) == content[offset : offset + length]
    stored = path.read_bytes()
    for changed in (stored[:-1], stored[:-16], stored[:-16400], stored + b"\0", stored + bytes(16400)):
        path.write_bytes(changed)
        assert not tree.is_intact(blob)
    for offset in (0, 30, len(stored) // 2, -1):
        path.write_bytes(stored)
        flip_bit(path, offset)
        with pytest.raises(FileDamaged):
            hash_blob_file(path, tree.keys)


def test_a_missing_key_is_not_damage(tree):
    blob = add(tree, ID, b"content")
    with pytest.raises(KeyUnavailable):
        BlobTree(tree.directory, Keyring(KEYS)).is_intact(blob)


def test_a_blob_keeps_its_content_label_and_time_through_a_backup_in_constant_memory(tree, tmp_path):
    blob = add(tree, PLAIN_ID, b"secret content" * 1_000_000)
    with open(tree.path(PLAIN_ID)) as file:
        write_label(file.fileno(), PLAIN_ID, tree.keys, WrittenFile("/secret-name", "alice", 5), blob.sha256)
    os.utime(tree.path(PLAIN_ID), (7, 7))
    backup, restored = BlobTree(tmp_path / "backup", tree.keys, 2), BlobTree(tmp_path / "restored", tree.keys)
    tracemalloc.start()
    try:
        backup.add_unverified(PLAIN_ID, [tree.path(PLAIN_ID)])
        assert restored.add_verified(blob, [backup.path(PLAIN_ID)])
        assert tracemalloc.get_traced_memory()[1] < 2_000_000
    finally:
        tracemalloc.stop()
    assert list(backup.names()) == [with_key_number(PLAIN_ID, 2)]
    for needle in (b"secret content", b"secret-name", blob.sha256):
        assert files_with(needle, backup.directory) == []
    assert read_label(restored.location(PLAIN_ID)) == Label("/secret-name", "alice", blob.sha256, 5)
    assert restored.path(PLAIN_ID).stat().st_mtime == 7


def test_a_listed_blob_must_have_the_content_that_its_name_stands_for(tmp_path):
    tree = BlobTree(tmp_path, confirmed_keyring(), 31)
    add(tree, hashlib.sha256(b"content").hexdigest(), b"content")
    (listed,) = tree.digests()
    assert listed == Digest(digest_name(KEYS[2], hashlib.sha256(b"content").digest()), b"")
    assert tree.is_intact(listed)
    with tree.creating(listed.id) as file:
        file.write(b"other")
        file.close()
        assert not tree.adopt(listed, file.name)


def test_inline_content_must_decrypt_to_its_digest():
    keys, blob = confirmed_keyring(), BlobRef(ID, 7, hashlib.sha256(b"content").digest(), INLINE)
    for content in (b"content", b"CONTENT"):
        record = InodeRecord(inode=replace(ROOT_INODE, blob=blob), content=to_stored(keys, ID, content))
        assert is_damaged_inline(record, keys) == (content != b"content")


class EncryptedClusterTests(ClusterCase):
    async def set_key(self, key):
        fields = {"key_number": key.number, "fingerprint": key.fingerprint} if key else {"key_number": 0}
        await self.store.apply(SetEncryption(at=0, **fields))

    async def back_up(self, on_lease=None, keys=KEYS):
        async def set_lease(name, is_held):
            await backup._write_lease(name, is_held)
            if on_lease is is_held:
                await self.set_key(KEYS[0])

        self.keys = Keyring(keys, self.folder / "keys")
        context = unguarded.storage_context(**self.parts_of(NODE) | {"keys": self.keys}, metrics=self.metrics)
        backup = ClusterBackup(context, self.backups, set_lease)
        backup.verify_every = 1000
        self.generation = await backup.create()
        return backup

    def plaintext(self, directory):
        return [
            path for needle in (b"replicated", self.replicated.sha256) for path in files_with(needle, directory)
        ]

    async def test_enabling_before_the_export_or_before_the_end_fails_the_backup(self):
        for on_lease in (True, False):
            await self.set_key(None)
            with pytest.raises(CommandFailed, match="changed during the backup"):
                await self.back_up(on_lease)
            assert generations(self.backups) == self.plaintext(self.backups) == []

    async def test_an_interrupted_plaintext_backup_is_removed_before_anything_else(self):
        await self.back_up()
        unfinished = self.generation.rename(self.backups / "unfinished")
        (unfinished / "early/aa").mkdir(parents=True)
        (unfinished / "early/aa" / f"{PLAIN_ID}.copy").write_bytes(b"replicated")
        await self.set_key(KEYS[1])
        with pytest.raises(CommandFailed):
            await self.back_up(on_lease=True)
        assert self.plaintext(self.backups) == []

    async def test_blobs_are_inherited_only_under_the_same_key(self):
        for key in (None, KEYS[0], KEYS[1], None):
            await self.set_key(key)
            assert (await self.back_up()).unread.count == 0
            assert (await self.back_up()).unread.count > 0
            assert bool(self.plaintext(self.generation)) == (key is None)
        assert verify_backups(self.backups, self.now(), keys=self.keys)
        assert prune_backups(self.backups, 1, CLUSTER, keys=self.keys) == 7
        with pytest.raises(KeysUnusable):
            verify_backups(self.backups, self.now())

    async def test_lost_content_is_taken_from_a_plaintext_backup_and_encrypted(self):
        await self.back_up()
        await self.set_key(KEYS[0])
        for copy in self.replicated.stored_blobs():
            await self.disks[copy.placement.instance_id].inner.delete(copy.id)
        assert (await self.back_up()).lost == self.plaintext(self.generation) == []
        assert verify_backups(self.generation, self.now(), keys=self.keys)

    async def test_a_backup_under_an_unknown_key_is_neither_used_nor_marked_nor_removed(self):
        await self.set_key(KEYS[0])
        await self.back_up()
        foreign, manifest = self.generation, self.generation / MANIFEST
        manifest.write_text(manifest.read_text().replace(KEYS[0].fingerprint, Key(1, bytes(32)).fingerprint))
        assert (await self.back_up()).unread.count == 0
        assert prune_backups(self.backups, 1, CLUSTER, keys=self.keys) == 0
        assert not (foreign / DAMAGE_MARK).exists()

    async def test_only_a_backup_that_needs_keys_has_the_new_manifest(self):
        await self.back_up()
        plain = json.loads((self.generation / MANIFEST).read_text())
        assert (plain["version"], "encryption" in plain) == (2, False)
        await self.set_key(KEYS[0])
        await self.back_up()
        about = json.loads((self.generation / MANIFEST).read_text())
        assert (about["version"], about["encryption"]["fingerprints"]) == (3, {"1": KEYS[0].fingerprint})
        for wrong in (plain | {"version": 3}, about | {"encryption": about["encryption"] | {"key": 2}}):
            (self.generation / MANIFEST).write_text(json.dumps(wrong))
            with pytest.raises(NoBackup, match="damaged"):
                read_manifest(self.generation)
