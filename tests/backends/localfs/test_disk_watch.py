"""Whether the disk takes uploads, as operators and clients are told."""

from typing import Any

import pytest
from twisted.internet import reactor
from twisted.trial.unittest import TestCase

from callfs.backends.localfs.disk_watch import INTERVAL_SECONDS, DiskWatch
from callfs.errors import InsufficientStorage
from callfs.runtime.threads import ThreadRunner
from callfs.telemetry.metrics import Metrics
from tests.backends.support import make_local, new_folder, start_pool
from tests.contract.backends import MIB, new_id, put
from tests.support.clock import IdleClock
from tests.support.logged import Log
from tests.support.mounts import SmallDisk


@pytest.mark.root
class DiskWatchTests(TestCase):
    """A disk of 32 MiB, of which 8 are to stay free."""

    def setUp(self) -> None:
        folder = new_folder(self)
        self.disk = SmallDisk(folder, 32 * MIB)
        self.addCleanup(self.disk.close)
        self.root = self.disk.inside / "root"
        self.root.mkdir()
        self.backend: Any = make_local(self, self.root, min_free_bytes=8 * MIB)
        self.metrics = Metrics()
        self.clock = IdleClock()
        self.watch = DiskWatch(
            self.backend.space,
            jobs=self.clock.watch(ThreadRunner(reactor, start_pool(self))),  # type: ignore[arg-type]
            clock=self.clock,
            metrics=self.metrics,
        )
        self.log = Log(self)

    def metric(self, name: str) -> float | None:
        """A metric's value."""
        return self.metrics.registry.get_sample_value(name)

    async def test_nearly_full(self) -> None:
        """The log says when the disk falls below the reserve, and when that is over, with its name and figures."""
        assert await self.watch.problem() == ""
        assert self.metric("callfs_disk_writable") == 1
        assert self.metric("callfs_disk_free_bytes") == self.disk.free_bytes()
        self.disk.fill(leave_bytes=5 * MIB)
        for _ in range(2):
            assert "nearly full" in await self.watch.problem()
        with pytest.raises(InsufficientStorage):
            await put(self.backend, b"x")
        assert (self.metric("callfs_disk_writable"), self.metric("callfs_disk_free_bytes")) == (0, 5 * MIB)
        (event,) = self.log.named("disk_refuses_uploads")
        assert (event["folder"], event["free_bytes"]) == (str(self.root), 5 * MIB)
        self.disk.free()
        assert await self.watch.problem() == ""
        assert len(self.log.named("disk_takes_uploads")) == 1

    async def test_read_only(self) -> None:
        """So it is when the disk turns read-only."""
        await put(self.backend, b"x")
        self.disk.make_read_only()
        assert "read-only" in await self.watch.problem()
        assert self.metric("callfs_disk_writable") == 0

    async def test_a_refusal_without_a_figure(self) -> None:
        """A full quota shows in no figure: a refused write is the sign of it, and another one that it is over."""
        self.backend.space.translate_write_error(
            OSError(122, "Disk quota exceeded"), "append", f"staging/{new_id()}"
        )
        assert " MiB free" in self.log.named("disk_fault")[0]["more"]
        assert await self.watch.problem() == ""
        assert not self.backend.space.refused

    async def test_gone(self) -> None:
        """A folder that can't be asked is a problem, too, and is said once."""
        self.root.rename(self.root.with_name("away"))
        for _ in range(2):
            assert await self.watch.problem() == "the disk can't be read"
        assert len(self.log.named("disk_refuses_uploads")) == 1

    async def test_by_itself(self) -> None:
        """It looks at its start and then at an interval, until it ends."""
        self.watch.startService()
        self.addCleanup(self.watch.stopService)
        await self.clock.idle()
        assert self.metric("callfs_disk_writable") == 1
        self.disk.fill()
        await self.clock.advance_when_idle(INTERVAL_SECONDS)
        assert len(self.log.named("disk_refuses_uploads")) == 1
