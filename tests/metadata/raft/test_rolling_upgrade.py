"""Commands that the Raft store lowers or refuses while the cluster has older members."""

import pytest
from msgspec.structs import replace
from twisted.trial.unittest import TestCase

from callfs.errors import Conflict, PreconditionFailed, ServiceUnavailable
from callfs.fs.changes.epochs import begin_epoch, current_epoch
from callfs.metadata.buckets.directories import CreateBucket
from callfs.metadata.buckets.multipart import UploadState
from callfs.metadata.commands import MarkDamaged, RepairInline, SetDirectory, WriteRecords
from callfs.metadata.features import Feature
from callfs.metadata.history.policy import HistoryPolicy
from callfs.metadata.rolling_upgrade import LocalNode, lower
from callfs.metadata.storage.stored import Goal
from callfs.metadata.system_attributes import RENAMED_FROM
from callfs.model import (
    IN_BUCKET,
    DamagedShards,
    Level,
    LinkTerms,
    LocalPlacement,
    Preconditions,
    ReplicationTask,
    S3Placement,
)
from tests.contract.metadata_base import StoreTests, failure
from tests.contract.metadata_keys import ALICE, filesystem_over
from tests.metadata.raft.binding import SingleLogBinding
from tests.support.commands import ADMIN
from tests.support.engine import as_write, started

A, B, S3 = LocalPlacement("a"), LocalPlacement("b"), S3Placement()


class TestFormat1(SingleLogBinding, StoreTests, TestCase):
    version = Feature.FORMAT_1

    async def test_a_mode_is_never_dropped(self):
        for write in (self.make.create, self.make.put):
            refusal = await self.refused(write("/f", mode=0o600), ServiceUnavailable)
            assert refusal.message.startswith("creating a file with a mode is unavailable until all nodes")
        assert (await self.apply(self.make.put("/f", mode=0o644))).created

    async def test_content_needs_a_blob(self):
        await self.refused(self.make.put("/f", **self.make.small(b"x")), ServiceUnavailable)
        await self.refused(self.make.put("/f", **self.make.coded(A, B, S3)), ServiceUnavailable)

    async def test_only_the_backup_marker_is_dropped_from_a_move(self):
        await self.apply(self.make.create("/f"))
        await self.refused(self.make.change("/f", headers={"cache-control": "no-store"}), ServiceUnavailable)
        moved = await self.apply(self.make.change("/f", mode=0o600, headers={RENAMED_FROM: "1 a"}))
        assert (moved.inode.mode, moved.inode.headers) == (0o600, None)

    async def test_terms_of_a_link_are_never_dropped(self):
        inode = (await self.apply(self.make.create("/f"))).inode
        for terms in (LinkTerms(password="x"), LinkTerms(password="x", as_admin=True), LinkTerms(key_id="1")):
            await self.refused(self.make.issue_link(inode, more=terms), ServiceUnavailable)
        assert (await self.apply(self.make.issue_link(inode, more=LinkTerms(as_admin=True)))).terms == LinkTerms()


class TestFormat2(SingleLogBinding, StoreTests, TestCase):
    version = Feature.FORMAT_2

    async def test_a_write_does_without_optional_fields(self):
        command = self.make.put("/f", mtime=7, succeeds="1", goal=Goal(), is_guess=True, mode=0o600)
        inode = (await self.apply(command)).inode
        assert (inode.mtime, inode.mode) == (command.at, 0o600)

    async def test_promises_are_refused(self):
        await self.apply(self.make.create("/f"))
        for command in (
            self.make.put("/f", headers={":tag:a": "{}"}),
            self.make.put("/f", preconditions=IN_BUCKET),
            self.make.put("/f", usage={}),
            self.make.change("/f", headers={":tag:a": "{}"}),
            self.make.make_directory("/d", mode=0o700),
            self.make.remove("/f", permanent=True),
            WriteRecords(at=1, lock="a", writes=()),
        ):
            await self.refused(command, ServiceUnavailable)

    async def test_the_private_directory_is_still_checked(self):
        inside = Preconditions(inside=(await self.apply(self.make.make_directory("/d"))).inode.id)
        assert (await self.apply(self.make.put("/d/f", preconditions=inside))).created
        await self.apply(self.make.move("/d", "/e"))
        for write in (self.make.create, self.make.put, self.make.make_directory):
            await self.refused(write("/d/f", preconditions=inside), Conflict)

    async def test_the_destination_of_a_move_is_still_checked(self):
        await self.apply(self.make.create("/f"))
        etag = (await self.apply(self.make.create("/g"))).inode.etag
        stale = self.make.move("/f", "/g", overwrite=True, destination_if_match=('"other"',))
        await self.refused(stale, PreconditionFailed)
        await self.apply(replace(stale, destination_if_match=(etag,)))

    async def test_marks_are_skipped(self):
        inode = (await self.apply(self.make.create("/f"))).inode
        assert (await self.apply(MarkDamaged(at=1, inode_id=inode.id, damaged=(inode.blob.id,)))).count == 0

    def test_a_goal_becomes_a_replication_task(self):
        def task(blob, replica_backend):
            command = self.make.put("/f", blob=blob, goal=Goal())
            return lower(self.store, command, LocalNode("b", replica_backend)).replicate

        blob, coded = self.make.replicated_blob, self.make.coded(A, B, S3)["blob"]
        assert task(blob(A), "s3") == ReplicationTask(S3, "a")
        assert task(blob(S3), "localfs") == ReplicationTask(B, "b")
        assert task(replace(coded, shards=coded.shards[1:]), None) == ReplicationTask(DamagedShards(), "b")
        assert task(blob(A), None) is task(blob(A, S3), "s3") is task(coded, "s3") is None


class TestFormat3(SingleLogBinding, StoreTests, TestCase):
    version = Feature.FORMAT_3

    async def test_a_public_bucket_is_not_created_private(self):
        command = CreateBucket(at=1, principal=replace(ALICE, is_admin=True), path="/b", inode_id="b" * 32)
        await self.refused(replace(command, is_public=True), ServiceUnavailable)
        assert (await self.apply(command)).path == "/b"

    async def test_the_private_directory_of_a_move_is_still_checked(self):
        await self.apply(self.make.create("/f"))
        inside = (await self.apply(self.make.make_directory("/d"))).inode.id
        await self.apply(self.make.move("/d", "/e"))
        await self.refused(self.make.move("/f", "/d/f", create_parents=True, destination_inside=inside), Conflict)
        await self.apply(self.make.move("/f", "/e/f", destination_inside=inside))

    async def test_an_imported_prefix_becomes_an_ordinary_directory(self):
        written = await self.apply(self.make.make_directory("/b/d", is_implicit=True))
        assert (written.created, written.inode.headers) == (True, None)

    async def test_a_link_does_without_its_private_ancestors(self):
        inode = (await self.apply(self.make.create("/f"))).inode
        link = await self.apply(self.make.issue_link(inode, more=LinkTerms(as_admin=True, closed=())))
        assert link.terms == LinkTerms(as_admin=True)

    async def test_a_private_part_is_refused(self):
        await self.apply(self.make.make_directory("/b"))
        uploads = filesystem_over(self).buckets.multipart
        begun, (spec, source) = await uploads.begin(ALICE, "/b/k", UploadState(), 60), as_write(b"x")
        private = uploads.put_part(ALICE, begun, 1, replace(spec, mode=0o600), source, 10, 60)
        refusal = await failure(started(private), ServiceUnavailable)
        assert refusal.message.startswith("copying a private file in parts is unavailable until all nodes")
        assert await uploads.parts(begun) == []
        await uploads.put_part(ALICE, begun, 1, spec, source, 10, 60)

    async def test_only_a_grant_can_publish(self):
        await self.apply(self.make.put("/b/k"))
        filesystem = filesystem_over(self)
        publishing, bucket = filesystem.publishing, await filesystem.buckets.find(ADMIN, "/b")
        for attempt in (publishing.set_listed(ADMIN, bucket, True), publishing.request_acl(ADMIN, "/b/k")):
            assert "is unavailable until all nodes" in (await failure(started(attempt), ServiceUnavailable)).message
        await filesystem.grants.change(ADMIN, "/b", {"anyone": Level.READ})
        assert await publishing.request_acl(ADMIN, "/b/k") is None
        await publishing.set_acl(ADMIN, "/b/k", False, None)
        await publishing.set_listed(ADMIN, bucket, False)
        await publishing.set_block(ADMIN, bucket, None)
        await publishing.set_policy(ADMIN, bucket, None)
        assert await publishing.policy_of(bucket) is None

    async def test_only_format_4_is_refused(self):
        assert (await self.apply(self.make.put("/f", mtime=7))).inode.mtime == 7
        await self.refused(RepairInline(at=1, inode_id="1", blob_id="1", content=None), ServiceUnavailable)


class TestCredentialsInFormat5(SingleLogBinding, StoreTests, TestCase):
    version = Feature.FORMAT_5

    async def test_none_is_recorded_and_none_can_be_rolled_back(self):
        await self.apply(SetDirectory(at=self.make.tick(), principal=ADMIN, path="/", history=HistoryPolicy(3600)))
        for command in (self.make.put("/f"), self.make.put("/f"), self.make.move("/f", "/g")):
            await self.apply(command)
        item = (await self.apply(self.make.remove("/g"))).item
        assert item.headers.keys() == {":lineage", ":retained"}
        assert item.headers[":retained"].endswith(',false,""]')
        with pytest.raises(ServiceUnavailable):
            await filesystem_over(self).history.limited_rollback(ADMIN, "/", 0, user="alice")


class TestSyncInFormat5(SingleLogBinding, StoreTests, TestCase):
    version = Feature.FORMAT_5

    async def test_the_condition_to_be_readable_is_never_dropped(self):
        await self.apply(self.make.create("/f"))
        for command in (self.make.remove("/f"), self.make.move("/f", "/g")):
            conditional = replace(command, preconditions=Preconditions(if_readable=True))
            assert "X-CallFS-If-Readable" in (await self.refused(conditional, ServiceUnavailable)).message

    async def test_an_epoch_is_recorded_but_not_issued(self):
        await begin_epoch(self.store, 1, bytes)
        assert await current_epoch(self.store) is not None
        assert await filesystem_over(self).changes.epoch() is None
