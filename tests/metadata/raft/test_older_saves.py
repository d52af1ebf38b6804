"""Intents and editors' saves in a cluster with nodes of format 4, and while its last node is upgraded."""

from itertools import product

from twisted.trial.unittest import TestCase

from callfs.errors import PermissionDenied, ServiceUnavailable
from callfs.metadata.commands import SetDirectory
from callfs.metadata.decisions.namespace.grants import SetAccess
from callfs.metadata.features import Feature
from callfs.metadata.vacancies import VACANCIES
from callfs.model import Level
from callfs.sharing import Intent, Sharing
from tests.contract.metadata_keys import filesystem_over
from tests.contract.metadata_saves import ALICE, BOB, SaveSteps
from tests.metadata.raft.binding import SingleLogBinding
from tests.support.commands import ADMIN

SAVES = (
    ("mv doc doc~", "put doc; rm doc~"),
    ("put a.tmp; mv doc ~b.tmp", "mv a.tmp doc; rm ~b.tmp"),
    ("put t", "mv t doc"),
)


class TestFormat4(SingleLogBinding, SaveSteps, TestCase):
    version = Feature.FORMAT_4

    async def test_the_policy_waits_for_the_last_node(self):
        policies = filesystem_over(self).policies
        command = SetDirectory(at=1, principal=ADMIN, path="/", sharing=Sharing.EXPLICIT)
        await self.refused(command, ServiceUnavailable)
        assert (await policies.read(ADMIN, "/")).sharing is None
        self._log.upgrade()
        await self.apply(command)
        assert (await policies.read(ADMIN, "/")).sharing.value == "explicit"

    async def test_saves_follow_the_older_rules(self):
        await self.team(None)
        for halves, saver in product(SAVES, (ALICE, ADMIN)):
            await self.document(0o600)
            assert await self.play(";".join(halves), saver)
            assert await self.inheritance() == ("alice", True, True), halves
        assert await VACANCIES.read_page(self.store) == []

    async def test_the_upgrade_ends_during_a_save(self):
        for before, after in SAVES:
            self._log = None
            self.store = await self.open_store()
            await self.team(None)
            await self.document(0o600)
            await self.play(before)
            self._log.upgrade()
            assert await self.play(after)
            assert await self.inheritance() == ("alice", True, True), before

    async def test_a_plain_move_keeps_a_file_private(self):
        await self.team(None)
        await self.document(0o600)
        await self.apply(self.make.put("/team/a", principal=ALICE))
        moved = await self.apply(self.make.move("/team/a", self.doc, overwrite=True, readers=Intent.KEEP))
        assert moved.inode.mode == 0o600

    async def test_an_intent_is_never_dropped(self):
        await self.team(None)
        await self.document(0o644)
        make, options = self.make, {"principal": ALICE, "readers": Intent.PRIVATE}
        await self.refused(make.put(self.doc, principal=BOB, readers=Intent.PRIVATE), PermissionDenied)
        await self.apply(make.put("/team/a", principal=ALICE))
        results = await self.apply_all(
            make.put(self.doc, **options),
            make.put("/team/new", **options),
            make.move("/team/a", "/team/b", **options),
            make.make_directory("/team/d", **options),
        )
        assert [each.inode.mode for each in results] == [0o600, 0o600, 0o600, 0o700]

    async def test_a_plain_move_over_another_users_private_file_stays_shared(self):
        await self.team(None)
        await self.document(0o600)
        await self.apply(self.make.put("/team/a", principal=BOB))
        move = self.make.move("/team/a", self.doc, principal=BOB, overwrite=True, readers=Intent.KEEP)
        assert (await self.apply(move)).inode.mode == 0o644

    async def test_a_managers_save_does_not_take_over_another_users_file(self):
        await self.team(None)
        grants = {"user:alice": Level.MANAGE}
        await self.apply(SetAccess(at=self.make.tick(), principal=ADMIN, path="/team", grants=grants))
        await self.document(0o600)
        assert await self.play("as bob; put t; as alice; mv t doc")
        assert (await self.existing(self.doc)).owner == "bob"

    async def test_an_append_key_inherits_nothing_from_a_backup(self):
        await self.team(None)
        await self.document(0o755)
        await self.play("mv doc doc~; as append; put doc")
        assert await self.inheritance() == ("alice", False, False)
        assert (await self.existing(self.doc)).mode == 0o644
