"""Quotas are exact for sequential writes, copies, moves and resumable uploads."""

from callfs.errors import MetadataUnavailable, PermissionDenied, QuotaExceeded
from callfs.fs.types import MoveRequest
from callfs.fs.uploads.plan import Part, UploadPlan
from callfs.fs.usage import ledger
from callfs.fs.write.spec import WriteSpec
from callfs.metadata.commands import AttributeChanges, SetDirectory
from callfs.metadata.storage.walks import WALKS
from callfs.model import Level, Principal, Quota
from callfs.telemetry.metrics import Metrics
from tests.backends.support import make_local
from tests.support import unguarded
from tests.support.engine import ADMIN, ALICE, BOB, EngineCase, as_write, chunks, upload
from tests.support.routes import MemoryBody

DAVE = Principal("dave", quota=Quota(bytes=100))


class QuotaCase(EngineCase):
    async def limit(self, path, principal=ADMIN, **quota):
        await self.filesystem.session(ALICE).create_directory(path)
        await self.store.apply(SetDirectory(at=self.now(), principal=principal, path=path, quota=quota))

    def write(self, path, size, principal=ALICE):
        """Write a body that is in memory, which only the command checks."""
        return self.filesystem.session(principal).write(path, *as_write(bytes(size)))


class TestQuotas(QuotaCase):
    def move(self, source, destination, **options):
        return self.filesystem.session(ALICE).move(MoveRequest(source=source, destination=destination, **options))

    async def test_the_second_write_is_refused_until_a_delete(self):
        await self.limit("/q", bytes=100)
        await self.write("/q/deep/a", 60)
        error = await self.refused(QuotaExceeded, self.write("/q/b", 60))
        assert "directory /q would be exceeded: with 60 B in use" in error.message
        await self.write("/q/b", 40)
        await self.filesystem.session(ALICE).remove("/q/deep", recursive=True)
        await self.write("/q/c", 60)
        await self.nothing_left()

    async def test_rounded_sizes_still_explain_the_refusal(self):
        await self.limit("/q", bytes=2048)
        await self.write("/q/a", 1024)
        error = await self.refused(QuotaExceeded, self.write("/q/b", 1025))
        assert "with 1.0 KiB in use, adding 1.0 KiB goes 1 B over the limit of 2.0 KiB" in error.message

    async def test_every_ancestor_applies_to_everyone(self):
        await self.limit("/q", files=2)
        await self.limit("/q/sub", bytes=10, files=5)
        await self.refused(QuotaExceeded, self.write("/q/sub/a", 11, ADMIN))
        for name in "ab":
            await self.write(f"/q/sub/{name}", 1)
        assert (
            "1 file over the limit of 2 files"
            in (await self.refused(QuotaExceeded, self.write("/q/sub/c", 0))).message
        )

    async def test_an_overwrite_counts_its_growth(self):
        await self.limit("/q", bytes=100, files=1)
        for size in (60, 100):
            await self.write("/q/a", size)
        await self.refused(QuotaExceeded, self.write("/q/a", 101))
        await self.limit("/q", bytes=10, files=0)
        await self.write("/q/a", 50)
        await self.put("/q/a", bytes(40))
        await self.move("/q/a", "/q/b")

    async def test_moves_and_copies_into_a_directory(self):
        await self.limit("/q", bytes=100)
        for path in ("/q/old/f", "/tree/sub/f", "/file"):
            await self.write(path, 60)
        await self.refused(QuotaExceeded, self.move("/tree", "/q/tree"))
        await self.refused(QuotaExceeded, self.move("/file", "/q/file"))
        await self.refused(
            QuotaExceeded, self.filesystem.session(ALICE).copy_file("/file", "/q/file", WriteSpec(create_only=True))
        )
        await self.move("/tree", "/q/old", overwrite_tree=True)
        await self.move("/q/old", "/out")
        await self.move("/file", "/q/file")

    async def test_a_user_quota(self):
        await self.write("/one/deep/a", 60, DAVE)
        assert "the user dave" in (await self.refused(QuotaExceeded, self.write("/two/b", 60, DAVE))).message
        await self.write("/two/b", 60, BOB)
        await self.write("/one/deep/a", 100, DAVE)
        await self.filesystem.session(DAVE).remove("/one", recursive=True)
        await self.write("/two/c", 100, DAVE)

    async def test_replacing_the_content_of_another_user_counts_in_full(self):
        await self.write("/shared/f", 200)
        await self.filesystem.grants.change(ALICE, "/shared", {"user:bob": Level.WRITE})
        await self.refused(QuotaExceeded, self.write("/shared/f", 150, Principal("bob", quota=Quota(bytes=100))))

    async def test_a_body_is_not_read_beyond_the_quota(self):
        await self.limit("/q", bytes=100)
        unread = AssertionError("the body was read")
        for body in (upload(chunks(unread), declared_size=101), upload(chunks(bytes(60), bytes(60), unread))):
            await self.refused(QuotaExceeded, self.filesystem.session(ALICE).write("/q/f", *body))
        await self.nothing_left()

    async def test_the_figures_of_an_unreadable_directory_are_hidden(self):
        await self.limit("/q", bytes=100)
        await self.filesystem.session(ALICE).create_directory("/q/inbox")
        await self.filesystem.grants.change(ALICE, "/q/inbox", {"user:bob": Level.WRITE})
        await self.filesystem.session(ALICE).set_attributes("/q", AttributeChanges(mode=0o700))
        error = await self.refused(QuotaExceeded, self.write("/q/inbox/f", 101, BOB))
        assert "/q " in error.message
        assert not any(character.isdigit() for character in error.message)
        assert await self.filesystem.usage.space(BOB, "/q/inbox") is None
        assert await self.filesystem.usage.space(ALICE, "/q/inbox") == (100, 0)
        policies = unguarded.policies(self.filesystem.uploads.context)
        assert (await policies.read(BOB, "/q/inbox")).quotas == {}
        assert (await policies.read(ALICE, "/q/inbox")).quotas == {"/q": Quota(bytes=100)}

    async def test_quotas_are_inactive_during_a_recount(self):
        self.patch(ledger, "_MAX_RECOUNTED_ENTRIES", 1)
        await self.limit("/q", bytes=100)
        await self.filesystem.usage.start_recount()
        await self.advance(10)
        await self.write("/q/f", 101)

    async def test_only_administrators_set_quotas(self):
        await self.refused(PermissionDenied, self.limit("/q", ALICE, bytes=1))

    async def test_a_quota_starts_no_walk(self):
        await self.limit("/q", bytes=1)
        assert await WALKS.read(self.store, (await self.store.get("/q")).id) is None


class TestResumableUploads(QuotaCase):
    async def make_backend(self):
        (self.folder / "root").mkdir()
        self.local = make_local(self, self.folder / "root", self.now)
        return self.local

    def make_filesystem(self):
        return super().make_filesystem(upload_store=self.local.partial_uploads, metrics=Metrics())

    def begin(self, path, length, principal=ALICE, **options):
        plan = UploadPlan(user=principal.user, length=length, path=path, content_id="c" * 22, **options)
        return self.filesystem.uploads.create(principal, plan)

    async def test_unfinished_uploads_count(self):
        await self.limit("/q", bytes=100)
        await self.begin("/elsewhere", 60)
        first = await self.begin("/q/a", 60)
        assert "unfinished uploads" in (await self.refused(QuotaExceeded, self.begin("/q/b", 60))).message
        await self.filesystem.uploads.remove(ALICE, first.id)
        await self.begin("/q/b", 60)

    async def test_parts_count_once(self):
        uploads, part = self.filesystem.uploads, await self.begin("", 60, DAVE)
        await self.refused(QuotaExceeded, self.begin("", 60, DAVE))
        await uploads.receive(DAVE, part.id, 0, MemoryBody(bytes(60)))
        plan = UploadPlan(user="dave", length=60, path="/f", content_id="c" * 22, concat=f"final;{part.id}")
        await uploads.concatenate(DAVE, plan, [Part(part.id, 60)])

    async def test_a_deferred_length(self):
        uploads, begun = self.filesystem.uploads, await self.begin("/f", 1000, DAVE, deferred=True)
        await uploads.receive(DAVE, begun.id, 0, MemoryBody(bytes(60)))
        for body in (MemoryBody(bytes(60)), MemoryBody(bytes(60), declared=False)):
            await self.refused(QuotaExceeded, uploads.receive(DAVE, begun.id, 60, body))
        await self.refused(QuotaExceeded, uploads.receive(DAVE, begun.id, 60, MemoryBody(b""), length=101))
        assert (await uploads.receive(DAVE, begun.id, 60, MemoryBody(bytes(40)), length=100)).etag

    async def test_a_deferred_upload_continues_while_the_store_and_its_locks_are_down(self):
        begun = await self.begin("/f", 1000, DAVE, deferred=True)
        self.store.steps.fail("get_chain", *(MetadataUnavailable("down") for _ in range(2)))
        self.locks.steps.fail("acquire", MetadataUnavailable("down"))
        assert (await self.filesystem.uploads.receive(DAVE, begun.id, 0, MemoryBody(bytes(60)))).offset == 60

    async def test_data_is_kept_if_the_quota_fills_up_meanwhile(self):
        uploads, begun = self.filesystem.uploads, await self.begin("/f", 60, DAVE)
        await self.write("/other", 60, DAVE)
        await self.refused(QuotaExceeded, uploads.receive(DAVE, begun.id, 0, MemoryBody(bytes(60))))
        await self.filesystem.session(DAVE).remove("/other")
        assert (await uploads.progress(DAVE, begun.id)).etag
