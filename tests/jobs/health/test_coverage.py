"""The gaps of a backup, the holds that it leaves, and the time that a timer gets to catch up."""

import math
from types import SimpleNamespace

import pytest

from callfs.jobs.health.backups import check_backups
from callfs.jobs.health.bucket_hold import BucketHolds
from callfs.jobs.health.coverage import BucketUse
from callfs.jobs.health.last_backup import LastBackup
from callfs.jobs.health.planned import is_catching_up
from tests.support.nodes import NodesCase

HOUR = 3600 * 10**6
NO_BUCKET, UNUSED, USED = BucketUse(False, False), BucketUse(True, False), BucketUse(True, True)


def backup(hour=99, scope="node", **fields):
    fields = {"s3_choice": "default", "is_external": True} | fields
    return LastBackup(at=hour * HOUR, store_id="", scope=scope, destination="/b", **fields)


@pytest.mark.parametrize(
    ("records", "bucket", "gap"),
    [
        ({"a": [backup()]}, UNUSED, ""),
        ({"a": [backup()]}, USED, "s3"),
        ({"a": [backup(s3_choice=None)]}, USED, ""),
        ({"a": [backup(s3_choice=None, omits_s3=True)]}, USED, "s3"),
        ({"a": [backup(omits_s3=True)]}, None, "s3"),
        ({"a": [backup(s3_choice="include")]}, USED, ""),
        ({"a": [backup(s3_choice="exclude", omits_s3=True)]}, USED, ""),
        ({"a": [backup(s3_choice="exclude", omits_s3=True)]}, NO_BUCKET, "no_bucket"),
        ({"a": [backup(files_elsewhere=1)]}, NO_BUCKET, "former_nodes"),
        ({"a": [backup()], "b": []}, USED, "nodes+s3"),
        ({"a": [backup()], "b": [backup(98, "cluster")]}, NO_BUCKET, "nodes"),
        ({"a": [backup(97)], "b": [backup(98, "cluster")]}, NO_BUCKET, ""),
        ({"a": [backup(files_elsewhere=1)], "b": [backup(98)]}, NO_BUCKET, ""),
        ({"a": [backup(s3_choice="include", last_scheduled=backup(90))]}, USED, "s3"),
        ({"a": [backup(s3_choice="include", last_scheduled=backup(40))]}, USED, ""),
        ({"a": [backup(98, is_scheduled=True), backup(99, "cluster")], "b": []}, NO_BUCKET, "nodes"),
        ({"a": [backup(98, is_scheduled=True)], "b": [backup(99, "cluster")]}, NO_BUCKET, "nodes"),
        ({"a": [backup(98, is_scheduled=True)], "b": [backup(97), backup(99, "cluster")]}, NO_BUCKET, ""),
        ({"a": [backup(98, is_scheduled=True), backup(99, "cluster", is_scheduled=True)], "b": []}, NO_BUCKET, ""),
    ],
)
def test_gaps(records, bucket, gap):
    found, _ = check_backups(records, records, 100 * HOUR, 48 * 3600, False, bucket)
    assert (found.variant, found.needs_action) == (gap, bool(gap))
    assert not check_backups(records, records, 100 * HOUR, 0, False, bucket)[0].needs_action


@pytest.mark.parametrize(
    ("backed_up", "stopped", "now", "expected"),
    [(10, 20, 101, True), (10, 20, 104, False), (10, 60, 101, False), (101, 20, 102, True), (101, 99, 102, False)],
)
def test_catching_up(backed_up, stopped, now, expected):
    assert is_catching_up([backup(backed_up)], stopped * HOUR, 100 * HOUR, now * HOUR, 48 * 3600) == expected


class TestHolds(NodesCase):
    @pytest.fixture(autouse=True)
    def _directory(self, tmp_path):
        self.records = tmp_path

    def holds_of(self, node, directory):
        config = SimpleNamespace(
            backend=SimpleNamespace(localfs_root_path=directory),
            metadata_path=None,
            instance_discovery=SimpleNamespace(instance_id=node),
            integrity=SimpleNamespace(max_backup_age=3600),
        )
        context = self.context_of()
        return BucketHolds(config, context.metadata, context.jobs, self.now)

    async def test_another_node_keeps_the_objects_until_a_newer_backup_is_complete(self):
        own, collector, first = self.holds_of("a", self.records), self.holds_of("b", None), self.now() - 10

        async def held_from(delay=0):
            await own.publish()
            return await collector.held_from(self.now() + delay)

        await own.add(first)
        assert await held_from() == first
        await own.complete(first, needs_bucket=True)
        await own.add(first + 1)
        assert (await held_from(HOUR), await held_from(2 * HOUR)) == (first, math.inf)
        await own.complete(first + 1, needs_bucket=True)
        assert await held_from() == first + 1
        (self.records / ".bucket-holds").write_text("damaged")
        assert await held_from() == first + 1
        await own.add(first + 2)
        await own.complete(first + 2, needs_bucket=False)
        assert await held_from() == math.inf
