"""The contract of metadata stores: what the members of a share can do to private and deleted entries."""

from functools import partial

import pytest
from msgspec.structs import asdict, replace

from callfs.errors import Conflict, FileNotFound, PermissionDenied
from callfs.fs.drive_session import DriveSession
from callfs.grants import settings_of
from callfs.metadata.buckets.publishing import SetPublication
from callfs.metadata.buckets.versions import SetVersioning
from callfs.metadata.commands import AttributeChanges
from callfs.metadata.decisions.history.unfinished import KeepUnfinished
from callfs.metadata.decisions.namespace.grants import SHARED, SetAccess
from callfs.metadata.decisions.namespace.retained_access import RevokeRetained, Withdraw
from callfs.metadata.history.items import is_unfinished
from callfs.metadata.quotas import charged_user
from callfs.model import HISTORY_ID, Level, Preconditions, Principal
from callfs.publishing import AccessBlock
from tests.contract.history_model import check_indexes, restore, set_history
from tests.contract.metadata_keys import filesystem_over
from tests.contract.metadata_saves import BOB, SaveSteps
from tests.support.commands import ADMIN
from tests.support.engine import as_write

ANN, BEN = (Principal(name, is_restricted=True, groups=("team",)) for name in ("ann", "ben"))
GUEST = Principal("guest", is_restricted=True)


class MemberContract(SaveSteps):
    def granting(self, path, subject, level, principal=ADMIN, **fields):
        return SetAccess(at=self.make.tick(), principal=principal, path=path, grants={subject: level}, **fields)

    async def create_team(self):
        await self.apply(self.make.make_directory("/team", principal=ADMIN, mode=0o700))
        await self.apply(self.granting("/team", "group:team", Level.WRITE))
        await self.apply(set_history(self.make, "/team", keep=10**6, overwrites=True))

    async def trashed(self, path):
        return (await self.apply(self.make.remove(path, recursive=True, principal=ADMIN))).item

    async def granted_subjects(self):
        return [record.name.partition("\x01")[0] async for record in SHARED.read_all(self.store)]

    async def test_an_owner_shares_a_private_directory_only_with_members(self):
        await self.create_team()
        await filesystem_over(self).accounts.add("ben", partial(replace, groups=("team",)))
        for path, mode in (("/team/p", 0o700), ("/team/p/inner", 0o700), ("/team/open", 0o755)):
            await self.apply(self.make.make_directory(path, principal=ANN, mode=mode))
        await self.refused(self.granting("/team/p/inner", "user:ben", Level.READ, ANN), PermissionDenied)
        shared = await self.apply(self.granting("/team/p", "user:ben", Level.WRITE, ANN))
        assert settings_of(shared).grants == {"user:ben": Level.WRITE}
        for subject in ("anyone", "user:ann"):
            await self.apply(self.granting("/team", subject, Level.READ))
        await self.apply(self.granting("/team/p", "user:boss", Level.MANAGE))
        for command in (
            self.granting("/team/p", "user:ben", Level.MANAGE, ANN),
            self.granting("/team/p", "user:guest", Level.READ, ANN),
            self.granting("/team/p", "group:others", Level.READ, ANN),
            self.granting("/team/p", "anyone", Level.NONE, ANN),
            self.granting("/team/p", "user:ann", Level.WRITE, ANN),
            self.granting("/team/p", "group:team", Level.READ, ANN),
            self.granting("/team/p", "user:boss", Level.NONE, ANN),
            self.granting("/team/p", "user:ann", Level.READ, BEN),
            self.granting("/team/p", "user:ben", Level.READ, replace(ANN, level=Level.WRITE)),
            self.granting("/team/p", "group:team", Level.READ, replace(ANN, groups=())),
            self.granting("/team/p", "user:ben", Level.READ, ANN, others_may_create=True),
            self.granting("/team/open", "user:ben", Level.READ, ANN),
        ):
            await self.refused(command, PermissionDenied)
        revoked = await self.apply(self.granting("/team/p", "user:ben", Level.NONE, ANN))
        assert "user:ben" not in settings_of(revoked).grants

    async def test_only_its_author_withdraws_an_item(self):
        def withdrawing(path, principal=ANN):
            return Withdraw(at=self.make.tick(), principal=principal, path=path)

        await self.create_team()
        for path, principal in (("f", ANN), ("d/own", ANN), ("d/other", BEN), ("g", ANN), ("g", BEN)):
            await self.apply(self.make.put(f"/team/{path}", principal=principal))
        await self.refused(withdrawing("/team/f"), FileNotFound)
        own, mixed, edited = [await self.trashed(f"/team/{name}") for name in "fdg"]
        await self.refused(withdrawing(own.path, replace(ANN, groups=())), FileNotFound)
        for item, principal in ((own, BEN), (mixed, ANN), (edited, ANN), (edited, BEN)):
            await self.refused(withdrawing(item.path, principal), PermissionDenied)
        for path in (own.path, mixed.path + "/own"):
            await self.apply(withdrawing(path))
            assert (await self.existing(path)).mode == 0o600
        await check_indexes(self.store)
        assert await self.store.verify() == []
        await self.apply(SetVersioning(at=self.make.tick(), principal=ADMIN, path="/team", is_suspended=False))
        await self.refused(withdrawing(own.path), PermissionDenied)

    async def test_only_a_manager_revokes_in_the_trash(self):
        await self.create_team()
        for path in ("/team/d", "/team/d/e"):
            await self.apply(self.make.make_directory(path, principal=ANN))
            await self.apply(self.granting(path, "user:guest", Level.WRITE))
        item = await self.trashed("/team/d")
        for path in (item.path, item.path + "/e"):
            command = RevokeRetained(at=self.make.tick(), principal=ANN, path=path, subject="user:guest")
            await self.refused(command, PermissionDenied)
            await self.apply(replace(command, principal=ADMIN))
        assert await self.granted_subjects() == ["group:team"]
        assert (await filesystem_over(self).history.list(GUEST, "/", True)).items == []
        assert await self.store.verify() == []

    async def test_a_restore_obeys_the_public_access_block(self):
        await self.create_team()
        for path in ("/team/d", "/team/d/e/f", "/team/live"):
            await self.apply(self.make.make_directory(path, principal=ANN))
            await self.apply(self.granting(path, "anyone", Level.READ))
        item, block = await self.trashed("/team/d"), AccessBlock(block_public_policy=True)
        await self.apply(SetPublication(at=self.make.tick(), principal=ADMIN, path="/team", block=block))
        await self.apply(restore(self.make, item, principal=ANN))
        assert [each.path for each in await self.store.walk("/team") if settings_of(each).grants] == ["/team/live"]
        assert await self.granted_subjects() == ["anyone", "group:team"]
        assert await self.store.verify() == []

    async def test_a_restore_moves_no_entry_of_another_user_out_of_a_share(self):
        await self.create_team()
        await self.apply(self.make.make_directory("/team/bens", principal=BEN, mode=0o700))
        await self.apply(self.make.put("/team/f", principal=ANN))
        item = await self.trashed("/team/f")
        await self.refused(restore(self.make, item, principal=BEN, destination="/team/bens/f"), Conflict)
        await self.apply(restore(self.make, item, principal=BEN, destination="/team/g"))

    async def test_a_member_closes_no_file_by_restoring_a_private_version(self):
        await self.team()
        await self.document(0o600)
        await self.play("put doc; chmod doc 644")
        (version,) = await self.store.list_children(HISTORY_ID)
        await self.refused(restore(self.make, version, principal=BOB, overwrite=True), PermissionDenied)

    async def test_restoring_a_draft_keeps_the_owner_of_its_document(self):
        async def restoring_first_draft(script):
            await self.document(0o644)
            await self.play(f"{script}; mv t doc; put u; mv u doc", BOB)
            draft = (await filesystem_over(self).history.list(BOB, self.doc)).items[-1]
            assert draft.inode.owner == "bob"
            return restore(self.make, await self.existing(draft.hidden_path), self.doc, BOB, overwrite=True)

        await self.team()
        restored = (await self.apply(await restoring_first_draft("put t; put t"))).inode
        assert (restored.owner, charged_user(restored)) == ("alice", "bob")
        await self.refused(await restoring_first_draft("put t; chmod t 600; put t; chmod t 644"), Conflict)
        await self.check_store()

    async def test_an_unfinished_upload_is_an_item_until_it_is_restored(self):
        await self.apply(self.make.make_directory("/d", principal=ADMIN))
        command = KeepUnfinished(**asdict(self.make.create("/d/f", principal=ADMIN)))
        item = (await self.apply(command)).inode
        assert (item.parent_id, item.mode, item.blob) == (HISTORY_ID, 0o600, command.blob)
        await check_indexes(self.store)
        assert await self.store.verify() == []
        restored = await filesystem_over(self).history.restore(ADMIN, "/d/f.unfinished")
        assert not is_unfinished(restored.inode)
        await check_indexes(self.store)

    async def test_a_delivery_ends_with_its_content_or_with_another_users_properties(self):
        await self.apply(self.make.make_directory("/box", principal=ADMIN))
        await self.apply(self.granting("/box", "user:guest", Level.APPEND))
        context = filesystem_over(self).context
        guest, admin = DriveSession(context, GUEST), DriveSession(context, ADMIN)
        await guest.save("/box/f", *as_write(b""))
        held = Preconditions(lock_tokens=((await guest.lock("/box/f", 600)).lock.token,))
        await guest.save("/box/f", *as_write(b"content", preconditions=held))
        with pytest.raises(PermissionDenied):
            await guest.save("/box/f", *as_write(b"other", preconditions=held))

        def annotate(session, text):
            return session.set_properties("/box/d", AttributeChanges(headers={"{n}note": text}), Preconditions())

        await guest.create_directory("/box/d")
        for session, text in ((guest, "first"), (guest, "second"), (admin, "checked")):
            await annotate(session, text)
        with pytest.raises(PermissionDenied):
            await annotate(guest, "third")

    async def test_an_owner_revokes_only_grants_up_to_write_in_the_trash(self):
        await self.create_team()
        await self.apply_all(
            self.make.make_directory("/team/p", principal=ANN, mode=0o700),
            self.granting("/team/p", "user:ben", Level.WRITE),
            self.granting("/team/p", "user:boss", Level.MANAGE),
        )
        item = await self.trashed("/team/p")
        command = RevokeRetained(at=self.make.tick(), principal=ANN, path=item.path, subject="user:ben")
        await self.apply(command)
        await self.refused(replace(command, subject="user:boss"), PermissionDenied)
        assert await self.granted_subjects() == ["group:team", "user:boss"]
