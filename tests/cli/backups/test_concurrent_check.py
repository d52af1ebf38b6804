"""A backup whose export is verified in a second process gives the same results."""

import pytest

from callfs.offline import catalog
from callfs.offline.backup import concurrent_check
from callfs.offline.backup.node import BackupBuilder
from callfs.offline.backup.verify import verify_backups
from callfs.offline.generation import NoBackup, read_manifest
from tests.cli.backups.test_cluster import ClusterCase
from tests.support.engine import NODE


class ConcurrentCheckTests(ClusterCase):
    async def setUp(self):
        await super().setUp()
        self.patch(concurrent_check, "MIN_INLINE_FILES", 2)
        for name in "abc":
            await self.store.apply(self.make.create(f"/{name}", **self.make.small(b"small")))

    async def exported(self):
        builder = BackupBuilder(self.backups, self.folder, NODE)
        self.addCleanup(builder.close)
        builder.prefetch()
        await builder.export(self.store, 0)
        return builder

    async def test_inline_files_are_verified_only_in_the_other_process(self):
        patch = self.patch(catalog, "has_damaged_content", lambda record: record.content == b"small")
        backup = await self.back_up()
        patch.restore()
        assert (backup.lost, backup.saved.count) == ([], 3)
        assert (backup.inventory.files.count, backup.inventory.files.size) == (5, 20_026)
        assert verify_backups(self.backups, self.now())

    async def test_damaged_inline_content_is_reported(self):
        await self.store.apply(self.make.create("/d", **(self.make.small(b"small") | {"content": b"SMALL"})))
        assert (await self.back_up()).lost == ["/d"]
        assert read_manifest(self.generation).metadata_crc32 is None

    async def test_a_process_that_fails_costs_only_time(self):
        self.patch(concurrent_check.sys, "executable", "/bin/false")
        assert (await self.back_up()).inventory.files.count == 5

    async def test_an_export_that_changes_after_the_check_is_refused(self):
        builder = await self.exported()
        verdict = builder.inventory.earlier_check()
        builder.inventory.earlier_check = lambda: verdict
        builder.metadata_file.write_text(builder.metadata_file.read_text().replace('"/b"', '"/B"'))
        with pytest.raises(NoBackup, match="checksum"):
            builder.collect()
