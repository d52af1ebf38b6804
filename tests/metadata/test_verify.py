"""What ``verify`` finds of a tree, or a list of a node's blobs, that isn't what it should be."""

import sqlite3
from contextlib import closing

from twisted.trial.unittest import TestCase

from tests.metadata.postgres.binding import PostgresBinding
from tests.metadata.redis.binding import RedisBinding
from tests.metadata.sqlite.binding import TMPFS, SqliteBinding
from tests.support.commands import Commands

INODE = "(inode)"
"""Stands for the id of an inode as Redis has it, which is no text."""

_F, _D = "(SELECT id FROM inodes WHERE name = 'f')", "(SELECT id FROM inodes WHERE name = 'd')"
BROKEN_TREES = {
    "DELETE FROM inodes WHERE name = 'd'": ("is missing", "can't be reached from the root"),
    f"UPDATE inodes SET parent_id = {_F} WHERE name = 'g'": ("is a file",),
    "UPDATE inodes SET parent_id = (SELECT id FROM inodes WHERE name = 'e') WHERE name = 'd'": (
        "can't be reached",
    ),
    "UPDATE inodes SET name = '' WHERE name = 'f'": ("can't be reached",),
    f"UPDATE blobs SET inode_id = {_D} WHERE inode_id = {_F}": ("has a blob", "has no blob"),
    "DELETE FROM inodes WHERE name = 'f'": ("belongs to no file",),
    f"UPDATE blobs SET role = -1 WHERE inode_id = {_F}": ("is a shard of content that isn't erasure-coded",),
}
"""Statements that damage a store with ``/d/f`` and ``/d/e/g``, each with parts of the findings."""


async def fill(store):
    make = Commands()
    for path in ("/d/f", "/d/e/g"):
        await store.apply(make.create(path))
    assert await store.verify() == []


class SqliteFindings(SqliteBinding, TestCase):
    """SQLite."""

    base_folder = TMPFS

    async def test_broken_trees(self):
        for damage, expected in BROKEN_TREES.items():
            await fill(store := await self.opened(path := self.folder() / "callfs.sqlite3"))
            with closing(sqlite3.connect(path, isolation_level=None)) as connection:
                connection.execute(damage)
            found = "\n".join(await store.verify())
            assert all(each in found for each in expected), (damage, found)

    async def test_a_scan_omits_only_intact_inline_content(self):
        store, make = await self.opened(path := self.folder() / "callfs.sqlite3"), Commands()
        contents = (b"intact", b"changed", b"longer", b"gone")
        commands = [make.create(f"/{each.decode()}", **make.small(each)) for each in contents]
        for command in (*commands, stored := make.create("/stored")):
            await store.apply(command)
        with closing(sqlite3.connect(path, isolation_level=None)) as connection:
            connection.execute("UPDATE contents SET data = ? WHERE data = ?", (b"CHANGED", b"changed"))
            connection.execute("UPDATE blobs SET size = 1 WHERE blob_id = ?", (commands[2].blob.id,))
            connection.execute("DELETE FROM contents WHERE data = ?", (b"gone",))
        found, counts, after = set(), [], ""
        while (page := await store.scan_blobs(after, 2)).count:
            found |= {blob.id for blob in page.unverified}
            counts, after = [*counts, page.count], page.last_id
        assert (found, counts) == ({each.blob.id for each in (*commands[1:], stored)}, [2, 2, 1])


class PostgresFindings(PostgresBinding, TestCase):
    """PostgreSQL."""

    async def test_broken_trees(self):
        for damage, expected in BROKEN_TREES.items():
            await fill(store := await self.opened(dsn := self.server().new_schema()))
            with self.server().connect(dsn) as connection:
                connection.execute("SET session_replication_role = replica")  # skips the foreign keys
                connection.execute(damage.replace("blobs", "callfs_fs_blobs").replace("inodes", "callfs_fs_tree"))
            found = "\n".join(await store.verify())
            assert all(each in found for each in expected), (damage, found)


class RedisFindings(RedisBinding, TestCase):
    """Redis, which keeps its lists itself."""

    async def found_after(self, *words: str) -> tuple[str, str, list[str]]:
        """The blob and the inode of a file, and what is found after a command to the server."""
        prefix = f"{self.id()}-{words}:"
        store = await self.opened(prefix)
        command = Commands().create("/f")
        await store.apply(command)
        assert await store.verify() == []
        names = {"key": prefix + "{fs}:", "blob": command.blob.id, "inode": INODE}
        stored_id = bytes.fromhex(command.inode_id)
        given = [word.format(**names).encode().replace(INODE.encode(), stored_id) for word in words]
        self.server.command(*given)
        return command.blob.id, command.inode_id, list(await store.verify())

    async def test_a_blob_that_its_node_lacks(self) -> None:
        """A file's copy that isn't in the list of its place, and one in the list that no file has."""
        blob_id, _, found = await self.found_after("DEL", "{key}b:localfs:node-1")
        assert found == [f"the blob {blob_id} of /f is missing from the blob index of localfs:node-1"]
        blob_id, _, found = await self.found_after("ZADD", "{key}b:localfs:node-1", "0", "another\0{inode}")
        assert found == ["the blob another is in the blob index of localfs:node-1, but no file references it there"]

    async def test_names_that_are_wrong(self) -> None:
        """A name that leads nowhere, an inode without a name, and one whose record is gone."""
        root = "{key}c:" + "\0" * 16
        _, _, found = await self.found_after("ZADD", root, "0", "ghost\0" + "5" * 16)
        assert found == [f"the directory {'0' * 32} has a dangling entry ghost"]
        _, inode_id, found = await self.found_after("ZREM", root, "f\0{inode}")
        assert f"the inode {inode_id} can't be reached from the root" in found
        _, _, found = await self.found_after("DEL", "{key}i:{inode}")
        assert f"the directory {'0' * 32} has a dangling entry f" in found

    async def test_counts_that_are_wrong(self) -> None:
        """Of files, and of what is foreign in a directory."""
        _, _, found = await self.found_after("HSET", "{key}store", "files", "7")
        assert found == ["the counts of files, directories and bytes are [7, 1, 3], not [1, 1, 3]"]
        _, _, found = await self.found_after("DEL", "{key}f:" + "\0" * 16)
        assert found == [f"the count of foreign entries in the directory {'0' * 32} is wrong"]
