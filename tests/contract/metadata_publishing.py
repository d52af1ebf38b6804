"""The contract of metadata stores: bucket policies, ACLs and the public access block."""

from callfs.errors import Conflict, FileNotFound, NotAFile, PermissionDenied
from callfs.metadata.buckets.publishing import REQUEST, CreateAclToken, SetObjectAcl, SetPublication
from callfs.metadata.commands import BeginImport, FinishImport, ImportRecords
from callfs.metadata.export.reader import ExportReader
from callfs.metadata.system_attributes import PUBLIC
from callfs.model import Principal
from callfs.publishing import AccessBlock, PublicPolicy, Publishers
from tests.contract.metadata_base import StoreTests
from tests.contract.metadata_keys import filesystem_over
from tests.support import unguarded
from tests.support.commands import ADMIN

ALICE, BOB = Principal("alice"), Principal("bob")


class PublishingContract(StoreTests):
    def publication(self, principal=ADMIN, **fields):
        return SetPublication(at=self.make.tick(), principal=principal, path="/b", **fields)

    def acl_token(self, principal=ADMIN, path="/b/new"):
        at = self.make.tick()
        return CreateAclToken(at=at, principal=principal, path=path, managers_may_publish=False, token=str(at))

    def object_acl(self, path, principal=ADMIN, request=REQUEST, version_id=None):
        return SetObjectAcl(
            at=self.make.tick(), principal=principal, path=path, request=request, version_id=version_id
        )

    async def public_files(self):
        publishing, found = filesystem_over(self).publishing, []
        for inode in await self.store.walk("/b"):
            try:
                found.append((await publishing.stat(inode.path)).path)
            except FileNotFound:
                continue
        return found

    async def test_public_access_survives_an_export(self):
        await self.apply_all(*(self.make.put(f"/b/{name}") for name in ("acl", "d/policy", "private")))
        await self.apply_all(self.publication(policy=PublicPolicy(("d/*",))), self.acl_token())
        await self.apply_all(self.object_acl("/b/acl"), self.acl_token())
        assert await self.public_files() == ["/b/acl", "/b/d/policy"]
        chunks, reader = [], ExportReader()
        await unguarded.export_metadata(self.store, chunks.append, 0, lambda _: None)
        records = tuple(filter(None, map(reader.line, b"".join(chunks).splitlines(keepends=True))))
        self.store = await self.open_store()
        await self.apply(BeginImport(at=0, import_id="import"))
        await self.apply(ImportRecords(at=0, import_id="import", records=records))
        await self.apply(FinishImport(at=0, import_id="import", store_id=self.store.store_id))
        assert await self.public_files() == ["/b/acl", "/b/d/policy"]

    async def test_a_replaced_bucket_keeps_its_policy_and_revives_no_acl(self):
        await self.apply_all(self.make.put("/b/d/acl"), self.make.put("/new/p/policy"))
        await self.apply_all(self.publication(policy=PublicPolicy(("p/*",))), self.acl_token())
        await self.apply(self.object_acl("/b/d/acl"))
        await self.apply(self.make.move("/b/d", "/new/d"))
        await self.apply(self.make.move("/new", "/b", replace_directory=True))
        assert await self.public_files() == ["/b/p/policy"]

    async def test_a_bucket_cannot_shed_its_restrictions_by_replacing_another(self):
        await self.apply_all(self.make.put("/b/k"), self.make.put("/other/k"))
        replacing = {"source": "/b", "destination": "/other", "replace_directory": True}
        await self.apply(self.publication(block=AccessBlock(restrict_public_buckets=True)))
        await self.refused(self.make.move(**replacing), Conflict)
        await self.apply(self.publication(block=None, publishers=Publishers.ADMINISTRATORS))
        await self.refused(self.make.move(**replacing), Conflict)
        await self.apply(self.publication(publishers=None))
        await self.apply(self.make.move(**replacing))

    async def test_commands_check_who_publishes(self):
        await self.apply(self.make.put("/b/d/k"))
        await self.apply(self.publication(policy=PublicPolicy(("none",))))
        await self.refused(self.publication(BOB, block=AccessBlock()), PermissionDenied)
        await self.refused(self.acl_token(ALICE), PermissionDenied)
        await self.apply(self.acl_token())
        write = self.make.put("/b/d/k", headers={PUBLIC: REQUEST})
        await self.refused(write, PermissionDenied)
        await self.apply(self.publication(publishers=Publishers.WRITERS))
        await self.refused(self.object_acl("/b/d/k", BOB), PermissionDenied)
        await self.refused(self.object_acl("/b/d"), NotAFile)
        await self.refused(self.object_acl("/b/d/k", version_id="0" * 32), Conflict)
        assert await self.public_files() == []
        await self.apply(write)
        assert await self.public_files() == ["/b/d/k"]
