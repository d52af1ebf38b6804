"""The contract of metadata stores: grants, their index, and the permission rules as a whole."""

import secrets

from twisted.internet import reactor

from callfs.errors import BadRequest, PermissionDenied
from callfs.locks.local import LocalLocks
from callfs.metadata.commands import BeginImport, ImportRecords
from callfs.metadata.decisions.namespace.grants import SHARED, SetAccess
from callfs.model import Level, Principal
from callfs.storage.settings import EngineSettings
from callfs.telemetry.metrics import Metrics
from tests.contract.metadata_base import StoreTests
from tests.contract.permission_model import ADMIN, Run
from tests.support.engine import build_filesystem
from tests.support.memory_backend import MemoryBackend
from tests.tiers import sized


class GrantContract(StoreTests):
    def grant(self, path, grants, principal=ADMIN):
        return SetAccess(at=self.make.tick(), principal=principal, path=path, grants=grants)

    async def indexed(self):
        return [record.name.split("\x01") async for record in SHARED.read_all(self.store)]

    async def test_the_index_follows_grants_and_removals(self):
        for path in ("/empty", "/tree/inner", "/replaced", "/kept"):
            await self.apply(self.make.make_directory(path))
            kept = await self.apply(self.grant(path, {"user:bob": Level.READ, "group:team": Level.WRITE}))
        await self.apply(self.grant("/kept", {"user:bob": Level.NONE, "group:team": Level.READ}))
        await self.apply(self.make.remove("/empty"))
        await self.remove_tree("/tree")
        await self.apply(self.make.move("/kept", "/replaced", overwrite=True))
        assert await self.indexed() == [["group:team", kept.id]]
        assert await self.store.verify() == []

    async def test_an_import_rebuilds_the_index(self):
        """The export omits a removed tree that has not been purged yet, so it must omit that tree's grants too."""
        for path in ("/", "/kept", "/tree/inner"):
            await self.apply(self.make.make_directory(path))
            await self.apply(self.grant(path, {"user:bob": Level.READ}))
        await self.apply(self.make.remove("/tree", recursive=True))
        records, target = [], await self.open_store()
        await self.store.export(records.extend)
        await target.apply(BeginImport(at=0, import_id="import"))
        await target.apply(ImportRecords(at=0, import_id="import", records=tuple(records)))
        ids = [record.name.split("\x01")[1] async for record in SHARED.read_all(target)]
        assert ids == [(await self.existing(path)).id for path in ("/", "/kept")]

    async def test_a_directory_has_a_limited_number_of_grants(self):
        await self.apply(self.grant("/", {f"user:{number}": Level.READ for number in range(32)}))
        await self.refused(self.grant("/", {"user:more": Level.READ}), BadRequest)
        await self.apply(self.grant("/", {"user:more": Level.READ, "user:0": Level.NONE}))

    async def test_a_first_grant_races_another_users_file(self):
        """Either the file comes first and the grant is refused, or the file is added under the grant."""
        alice = Principal("alice")
        for number in range(10):
            await self.apply(self.make.make_directory(f"/{number}"))
            creating = self.store.apply(self.make.create(f"/{number}/file", "bob"))
            try:
                shared = await self.apply(self.grant(f"/{number}", {"user:carl": Level.WRITE}, alice))
            except PermissionDenied:
                shared = None
            file = (await creating).inode
            assert shared is None or shared.mtime < file.created_at, "the grant took over an existing file"

    async def test_permissions_match_the_model(self):
        locks = LocalLocks(reactor)
        self.addCleanup(locks.close)
        filesystem = build_filesystem(
            metadata=self.store,
            backends={"localfs": MemoryBackend(now=self.make.tick, name="localfs")},
            locks=locks,
            settings=EngineSettings(instance_id="node-1"),
            now=self.make.tick,
            clock=reactor,
            token_bytes=secrets.token_bytes,
            metrics=Metrics(),
        )
        await Run(filesystem, self.store, seed=0).run(sized(100, 500))
