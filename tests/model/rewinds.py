"""A database that loses its latest commits."""

import secrets

import pytest

from callfs.errors import CursorExpired
from callfs.fs.changes.epochs import begin_epoch, check_epoch, current_epoch
from callfs.fs.feed_entries import latest_cursor
from callfs.jobs.maintenance.fsck_hold import held_blobs
from callfs.jobs.rewinds.alarm import check_rewind, end_alarm
from tests.model.oracle import intact_data, pieces_of
from tests.model.properties import describe, digests_of

LOST_STEPS = 8
GARBAGE_DELAY_SECONDS = 3600.0


class Rewinds:
    """
    The steps around a rewind. Only the witnesses can reveal it, as if all writers had crashed.

    :param checkpoint: returns a function that takes the store back to its present state.
    """

    def __init__(self, cluster, properties, faults, clients, checkpoint):
        self._cluster, self._properties, self._faults, self._clients = cluster, properties, faults, clients
        self._checkpoint = checkpoint

    async def lose_commits(self):
        """Lose overwrites, moves and relocations whose garbage the janitors have seen. No older piece may go."""
        cluster, properties, clients = self._cluster, self._properties, self._clients
        cluster.set_garbage_delay(GARBAGE_DELAY_SECONDS)
        for node in cluster.nodes.values():
            node.server.crash()
        await self._rest()
        await begin_epoch(properties, cluster.now(), secrets.token_bytes)
        cluster.log("the standby falls behind")
        rewind, contents = properties.checkpoint(self._checkpoint), dict(clients.contents)
        old_pieces = await self._intact_pieces()
        steps = (clients.write, clients.save, clients.copy, clients.move_file, clients.move_directory, clients.pin)
        for step in cluster.random.choices((*steps, clients.set_policy), k=LOST_STEPS):
            await step()
        await self._rest()
        for path in [*sorted(contents)[::2], "/new"]:
            await clients.write(path)
        await self._rest()
        new_pieces = await self._intact_pieces()
        assert not await self._is_alarming(), "an alarm without a rewind"

        epoch, cursor = await current_epoch(cluster.store), await latest_cursor(cluster.store)
        cluster.log("the standby is promoted")
        rewind()
        is_cursor_lost = cursor != await latest_cursor(cluster.store)
        cluster.failovers += 1
        clients.contents = contents
        assert await properties.digests() == digests_of(contents)
        assert await self._is_alarming(), "the rewind was not noticed"
        if is_cursor_lost:
            with pytest.raises(CursorExpired):
                await check_epoch(cluster.store, epoch, cursor)
        await self._rest()
        is_held, disks = await held_blobs(cluster.store), properties.disks()
        for inode, piece in (*old_pieces, *new_pieces):
            assert intact_data(piece, disks) is not None, f"the rewind cost a piece of {describe(inode)}"
            assert is_held(piece.id), f"a piece of {describe(inode)} can be swept"
        await end_alarm(properties, cluster.now())
        assert not await self._is_alarming(), "the rewind was reported twice"

    async def _rest(self):
        """End all faults, and let the jobs run."""
        self._faults.disarm_failpoints()
        for node in self._cluster.nodes.values():
            await self._faults.heal(node)
        await self._clients.finish_tasks()
        await self._cluster.scheduler.wait(25)

    async def _intact_pieces(self):
        disks = self._properties.disks()
        pieces = [(each, piece) for each in await self._properties.stored_files() for piece in pieces_of(each.blob)]
        return [each for each in pieces if intact_data(each[1], disks) is not None]

    async def _is_alarming(self):
        """Let all nodes check their witnesses concurrently."""
        for node in self._cluster.up_nodes():
            self._clients.in_background(node, node.server.rewind_watch.check())
        await self._clients.finish_tasks()
        return bool(await check_rewind(self._cluster.store))
