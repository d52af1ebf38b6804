"""The contract of metadata stores for users, groups, keys and sessions."""

import secrets
import time
from types import SimpleNamespace
from unittest import mock

from twisted.internet import reactor
from twisted.internet.defer import Deferred, gatherResults, succeed

from callfs.fs.accounts import writer
from callfs.fs.accounts.registry import Accounts
from callfs.fs.users import Users
from callfs.metadata.accounts import REMOVED_USERS, USERS
from callfs.metadata.export_format import TableRecord
from callfs.model import Principal
from callfs.storage.settings import EngineSettings
from tests.contract.metadata_base import StoreTests


class AccountContract(StoreTests):
    """The changes that the management of accounts makes, with the store's own conflict handling."""

    def accounts(self):
        """Return the management of the accounts of the configured user alice. It does not wait for caches."""
        patch = mock.patch.object(writer, "SETTLE_SECONDS", 0)
        patch.start()
        self.addCleanup(patch.stop)
        context = SimpleNamespace(
            metadata=self.store,
            users=Users([Principal("alice")], self.store, lambda: 0),
            settings=EngineSettings(instance_id="node"),
            now=self.make.tick,
            earliest=self.make.tick,
            credential_time=self.make.tick,
            clock=reactor,
            token_bytes=secrets.token_bytes,
        )
        return Accounts(context, lambda user: succeed(None), lambda: None)

    async def test_another_client_notices_each_change_to_an_account(self):
        accounts, skipped = self.accounts(), [0]
        other = Users(
            [Principal("alice")], await self.open_other(), lambda: 0, seconds=lambda: time.monotonic() + skipped[0]
        )
        new = await accounts.keys.create("alice")
        assert (await other.resolve("alice", new.id)).groups == ()
        await accounts.groups.add("team", ["alice"])
        skipped[0] += 1
        assert (await other.resolve("alice", new.id)).groups == ("team",)
        await accounts.keys.revoke(new.id)
        skipped[0] += 1
        assert await other.resolve("alice", new.id) is None

    async def test_concurrent_changes_to_an_account_are_all_kept(self):
        accounts = self.accounts()
        work = [accounts.keys.create("alice") for _ in range(4)] + [accounts.groups.add(n, ["alice"]) for n in "ab"]
        await gatherResults([Deferred.fromCoroutine(each) for each in work], consumeErrors=True)
        assert len(await accounts.keys.of_user("alice")) == 4
        assert await accounts.groups.members() == {"a": ["alice"], "b": ["alice"]}

    async def test_a_change_conflicts_with_a_later_revision(self):
        accounts, plans = self.accounts(), []
        context = accounts.groups._context

        async def plan():
            plans.append(await writer.read_revision(context))
            if len(plans) == 1:
                await accounts.groups.add("team", ["alice"])
            return writer.Change(None, (REMOVED_USERS.create("gone", 0),), invalidates=False, revision=plans[-1])

        await writer.commit(context, plan)
        assert len(plans) == 2

    async def test_a_display_name_is_kept_and_exported(self):
        accounts, exported = self.accounts(), []
        await accounts.display_names.set("alice", "Zoë")
        await accounts.groups.add("team", ["alice"])
        await self.store.export(exported.extend)
        (record,) = (each for each in exported if isinstance(each, TableRecord) and each.key == "user/alice")
        assert USERS.decode([(record.key, record.value)])[0].value.display_name == "Zoë"

    async def test_export_has_accounts_but_no_sessions(self):
        accounts, exported = self.accounts(), []
        await accounts.groups.add("team", ["alice"])
        new = await accounts.keys.create("alice")
        await accounts.keys.create_session("alice", await accounts.get("alice"), root_tag=None)
        await self.store.export(exported.extend)
        keys = [record.key for record in exported if isinstance(record, TableRecord)]
        assert keys == ["group/team", f"key/{new.id}", "user/alice"]
