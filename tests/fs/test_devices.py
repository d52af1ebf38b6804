"""The labels by which the history names keys, and who sees them."""

from msgspec.structs import replace

from callfs.fs.devices import Device
from callfs.jobs.maintenance.former_keys import MIN_AGE, delete_former_keys
from callfs.metadata.commands import SetDirectory
from callfs.metadata.history.authors import Actor
from callfs.metadata.history.policy import HistoryPolicy
from callfs.model import Principal
from tests.fs.test_accounts import AccountCase
from tests.support.engine import ADMIN, ALICE, BOB, SECOND


class TestLabels(AccountCase):
    async def new_key(self, **options):
        return (await self.done(self.accounts.keys.create("alice", label="laptop", **options))).id

    async def device(self, key_id, principal=ALICE):
        return await self.filesystem.history.devices(principal)(Actor("alice", key_id))

    async def test_only_the_user_and_administrators_see_a_label(self):
        key_id, limited = await self.new_key(), replace(ALICE, scope="/d")
        for principal in (ALICE, ADMIN, replace(limited, key_id=key_id)):
            assert await self.device(key_id, principal) == Device("alice", "key", key_id, "laptop")
        for principal in (BOB, limited):
            assert await self.device(key_id, principal) == Device("alice", "key", key_id)

    async def test_a_label_outlives_its_key(self):
        expired, revoked, other = await self.new_key(seconds=60), await self.new_key(), await self.new_key()
        session = await self.done(
            self.accounts.keys.create_session("alice", await self.other.users.record("alice"), root_tag=None)
        )
        for key_id in (revoked, session.id):
            await self.done(self.accounts.keys.revoke(key_id))
        await self.done(self.accounts.keys.revoke_all("alice", expired))
        await self.advance(61)
        for key_id in (expired, revoked, other):
            assert await self.device(key_id) == Device("alice", "key", key_id, "laptop", has_ended=True)
        assert await self.device(session.id) == Device("alice", "session", session.id, has_ended=True)

    async def test_a_label_is_swept_once_it_is_older_than_the_history(self):
        await self.store.apply(SetDirectory(at=self.now(), principal=ADMIN, path="/", history=HistoryPolicy(10**7)))
        early, late = await self.new_key(), await self.new_key()
        await self.done(self.accounts.keys.revoke(early))
        await self.put("/f")
        await self.filesystem.session(ALICE).remove("/f")
        await self.done(self.accounts.keys.revoke(late))
        for age, labels in ((MIN_AGE // 2, ["laptop", "laptop"]), (MIN_AGE + SECOND, ["", "laptop"])):
            await delete_former_keys(self.store, self.now() + age, lambda: False)
            assert [(await self.device(each)).label for each in (early, late)] == labels

    async def test_a_new_user_of_the_same_name_sees_no_label(self):
        await self.accounts.add("dora")
        key = await self.done(self.accounts.keys.create("dora", label="laptop"))
        await self.done(self.accounts.remove("dora"))
        await self.done(self.accounts.add("dora", may_reuse=True))
        assert [(await self.device(key.id, each)).label for each in (ADMIN, Principal("dora"))] == ["laptop", ""]
