"""Work that leaves nothing out, in a tree deeper than the way up from a file is looked for."""

from typing import Any

import pytest

from callfs.jobs.redundancy.drain import drain_batch
from callfs.jobs.redundancy.scans import scan_replicas, scan_shards
from callfs.model import Placement
from tests.fs.test_coded_content import CODED, CodedCase
from tests.support.nodes import NODE, S3, SECOND, NodesCase

pytestmark = pytest.mark.slow


async def make_deep(case: NodesCase, **options: Any) -> None:
    """Make a tree with three files, each so far below the one before that no request can name the lower two."""
    bottoms = [f"/{part}" + "/d" * 1400 for part in range(3)]
    for part, bottom in enumerate(bottoms):
        await case.put_at(SECOND, f"{bottom}/f", b"%d" % part, **options)
        if part:
            await case.move_at(NODE, f"/{part - 1}", f"{bottom}/{part - 1}")


class TestDeepTree(NodesCase):
    async def setUp(self) -> None:
        await super().setUp()
        await make_deep(self)

    async def places(self) -> set[Placement]:
        """Where the files are."""
        blobs = [blob for blob, _ in await self.store.list_blobs()]
        assert len(blobs) == 3
        return {blob.placement for blob in blobs}

    async def test_relocated(self) -> None:
        """With a folder all bytes below it travel."""
        await self.move_at(NODE, "/2", "/2", backend="s3")
        assert await self.places() == {S3}

    async def test_drained(self) -> None:
        """A node is emptied of files that no request can name, too."""
        done = await drain_batch(self.filesystem.context, SECOND, S3, "", 10)
        assert (done.moved, done.failed) == (3, ())
        assert await self.places() == {S3}

    async def test_missing_second_copies(self) -> None:
        """They are found and queued for all files."""
        self.options = {"replica_backend": "s3"}
        scan = await scan_replicas(self.make_node(NODE).context, "", 10_000, queue=True)
        assert (scan.files, scan.lacking, scan.queued, scan.after) == (3, 3, 3, None)


class TestDeepShards(CodedCase):
    async def test_missing_shards(self) -> None:
        """They are found, and their repair is queued, for all files."""
        await make_deep(self, coding=CODED)
        for blob, _ in await self.store.list_blobs(instance_id=SECOND):
            await self.disks[SECOND].inner.delete(blob.id)
        scan = await scan_shards(self.make_node(NODE).context, "", 10_000, queue=True)
        assert (scan.files, scan.coded, scan.damaged, scan.queued, scan.after) == (3, 3, 3, 3, None)
