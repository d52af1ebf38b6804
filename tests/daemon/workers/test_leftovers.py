"""What processes leave on the disk that are killed."""

import os

import pytest
from twisted.internet.defer import succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import TestCase

from callfs.daemon.workers.channel import Channel
from callfs.daemon.workers.pool import CLEANUP_DELAY_SECONDS, collect_staged_blobs, schedule_cleanup
from callfs.errors import MetadataUnavailable
from tests.backends.support import make_local, new_folder
from tests.contract.backends import MIB, new_id

ENDED_AT = 1_000_000_000


class LeftoversTests(TestCase):
    """Blobs that were staged when a process ended."""

    async def test_removed(self) -> None:
        """What nobody writes any more is removed; what others write, or have begun since, stays."""
        root, clock = new_folder(self), Clock()
        backend, other = make_local(self, root, threads=1), make_local(self, root)
        backend.staged_elsewhere = lambda: succeed(other.staged)
        written, left, begun_since = new_id(), new_id(), new_id()
        await other.stage(written, 3 * MIB)
        for blob_id, seconds in ((written, 999), (left, 999), (begun_since, 1001)):
            (root / "staging" / blob_id).touch()
            os.utime(root / "staging" / blob_id, (seconds, seconds))
        schedule_cleanup(backend, clock, ENDED_AT)
        assert len(os.listdir(root / "staging")) == 3
        clock.advance(CLEANUP_DELAY_SECONDS)
        # With one thread a second look ends after the first.
        await backend.remove_stale_staged(0)
        assert sorted(os.listdir(root / "staging")) == sorted([written, begun_since])

    async def test_a_worker_has_ended(self) -> None:
        """Without its answer nobody knows what is left over."""
        with pytest.raises(MetadataUnavailable):
            await collect_staged_blobs([Channel({}, lambda: None)])
