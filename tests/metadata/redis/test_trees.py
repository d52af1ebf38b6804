"""What the scripts do with a directory doesn't depend on what is in it."""

import re
from pathlib import Path

import pytest
from twisted.trial.unittest import TestCase

from callfs.metadata.commands import TakeApart
from callfs.metadata.redis.lua import APPLY
from callfs.metadata.redis.records import packed_id
from callfs.redis.pool import RedisPool
from tests.contract.metadata_base import StoreTests
from tests.metadata.redis.binding import RedisBinding
from tests.support.commands import ADMIN


class TreeTests(RedisBinding, StoreTests, TestCase):
    """The server counts the commands in scripts, too."""

    def calls(self) -> int:
        """How many commands there were; results that have arrived are deleted along with whatever comes next."""
        statistics = self.server.command("INFO", "commandstats")
        return sum(map(int, re.findall(r"cmdstat_(?!del:)\S+?:calls=(\d+)", statistics)))

    async def costs(self, folder: str, files: int) -> list[int]:
        """How many commands it takes to rename a directory, to give it away, and to remove it."""
        await self.apply_all(*(self.make.create(f"{folder}/{number}") for number in range(files)))
        await self.apply_all(*(self.make.create(f"{folder}/d/{number}", "bob") for number in range(files)))
        found = []
        for command in (
            self.make.move(folder, "/renamed"),
            self.make.change("/renamed", ADMIN, owner="carol"),
            self.make.remove("/renamed", recursive=True, principal=ADMIN),
        ):
            before = self.calls()
            await self.apply(command)
            found.append(self.calls() - before)
        return found

    async def deep(self, parts: int) -> str:
        """A directory with so many times 900 levels below it, each put below the next one."""
        for part in range(parts):
            bottom = f"/{part}" + "/d" * 899
            await self.apply(self.make.make_directory(bottom))
            if part:
                await self.apply(self.make.move(f"/{part - 1}", f"{bottom}/{part - 1}"))
        return f"/{parts - 1}"

    async def test_a_deep_tree_is_taken_apart_in_short_steps(self) -> None:
        """A step doesn't depend on how far below the top the leaves are."""
        await self.apply(self.make.remove(await self.deep(4), recursive=True))
        went = 0
        while went < 3600:
            before = self.calls()
            command = TakeApart(at=self.make.tick(), garbage_not_before_at=self.make.now)
            went += (await self.apply(command)).count
            assert self.calls() - before < 40 * command.limit
        assert await self.store.verify() == []

    def intercept(self, before_script):
        """Await a function before each script that any store runs."""
        run = RedisPool.run

        async def intercepted(pool, script, *arguments, **options):
            await before_script(script)
            return await run(pool, script, *arguments, **options)

        patch = pytest.MonkeyPatch()
        patch.setattr(RedisPool, "run", intercepted)
        self.addCleanup(patch.undo)

    def purge(self, limit=50):
        return TakeApart(at=self.make.tick(), garbage_not_before_at=self.make.now, limit=limit)

    async def test_a_purge_step_takes_two_round_trips(self):
        await self.apply_all(*(self.make.create(f"/tree/{number}/d/f") for number in range(30)))
        await self.apply(self.make.make_directory("/tree" + "/0" * 40))
        await self.apply(self.make.remove("/tree", recursive=True))
        scripts = []

        async def record(script):
            scripts.append(script)

        self.intercept(record)
        for _ in range(3):
            await self.apply(self.purge())
        assert len(scripts) == 6
        assert (await self.apply(self.purge())).count == 0
        assert await self.store.verify() == []

    async def test_a_purge_that_keeps_conflicting_does_not_block_writers(self):
        await self.apply_all(*(self.make.create(f"/tree/{number}") for number in range(10)))
        await self.apply(self.make.remove("/tree", recursive=True))
        other, turns, is_competing = await self.open_other(), [], False

        async def compete(script):
            nonlocal is_competing
            if script is APPLY and not is_competing and len(turns) < 6:
                turns.append(self.server.command("EXISTS", f"{self.prefix}{{fs}}:turn"))
                is_competing = True
                await other.apply(self.purge(limit=1))
                is_competing = False

        self.intercept(compete)
        assert (await self.apply(self.purge())).count == 5
        assert turns == [0] * 6

    async def test_missing_records_do_not_stop_the_purge(self):
        await self.apply_all(*map(self.make.create, ("/tree/a", "/tree/b/f", "/tree/c", "/other/f")))
        for inode in [await self.store.get(path) for path in ("/tree/a", "/tree/b")]:
            assert self.server.command("DEL", f"{self.prefix}{{fs}}:i:".encode() + packed_id(inode.id)) == 1
        await self.apply_all(
            *(self.make.remove(path, recursive=True, principal=ADMIN) for path in ("/tree", "/other"))
        )
        assert (await self.apply(self.purge())).count == 7
        assert (await self.apply(self.purge())).count == 0

    async def test_blobs_in_many_deep_directories(self) -> None:
        """Their paths are found with one look at each directory above them."""
        levels = 600
        paths = ["/d" * level + "/f" for level in range(1, levels + 1, 6)]
        await self.apply_all(*map(self.make.create, reversed(paths)))
        before = self.calls()
        assert {path for _, path in await self.store.list_blobs()} == set(paths)
        assert self.calls() - before < 2 * levels

    def most_memory(self) -> int:
        """How many bytes the server has had at once."""
        process = re.search(r"process_id:(\d+)", self.server.command("INFO", "server"))
        assert process is not None
        most = re.search(r"VmHWM:\s+(\d+) kB", Path(f"/proc/{process[1]}/status").read_text())
        assert most is not None
        return int(most[1]) * 1024

    @pytest.mark.full
    async def test_a_deep_tree_is_checked_in_little_memory(self) -> None:
        """The server doesn't hold the path of each directory on the way down at once."""
        await self.deep(20)
        before = self.most_memory()
        assert await self.store.verify() == []
        assert self.most_memory() - before < 150_000_000

    async def test_a_large_directory_costs_what_a_small_one_does(self) -> None:
        """It is renamed, given to another user, and removed in as many steps."""
        await self.costs("/first", 1)  # the server comes to know the scripts
        assert await self.costs("/large", 1200) == await self.costs("/small", 2)
        await self.taken_apart()
        assert await self.store.verify() == []
