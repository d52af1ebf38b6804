"""Refusals of the file system layer that no other check would make in their place."""

from functools import partial
from types import SimpleNamespace

import pytest
from msgspec.structs import replace
from twisted.internet.defer import fail

from callfs.errors import (
    AuthenticationFailed,
    BadRequest,
    Conflict,
    FileAlreadyExists,
    OutcomeUnknown,
    PermissionDenied,
    QuotaExceeded,
    ResourceLocked,
)
from callfs.fs.access import check_may_change_new
from callfs.fs.uploads import unfinished
from callfs.fs.uploads.plan import UploadPlan
from callfs.metadata.decisions.buckets import directories
from callfs.metadata.export.copy_store import Import, ImportMismatch
from callfs.model import Level, Principal, Quota
from callfs.storage.content.one_copy import is_intact_content
from callfs.telemetry.metrics import Metrics
from tests.backends.support import make_local, new_folder
from tests.fs.test_history_usage import HistoryCase
from tests.fs.test_verified_reads import DATA, CopiesCase
from tests.support.engine import ADMIN, ALICE, BOB, EngineCase


class TestAccounts(EngineCase):
    async def test_a_key_without_a_record_is_refused_during_a_request(self):
        keys = self.filesystem.accounts.keys
        revoked = ALICE.with_key("a" * len((await keys.create("alice")).id))
        await self.refused(AuthenticationFailed, keys.check_lifetime(revoked, None))
        await self.refused(AuthenticationFailed, self.filesystem.users.current(revoked))

    async def test_a_disabled_user_gets_no_session(self):
        accounts = self.filesystem.accounts
        new = await accounts.add("dora", partial(replace, is_disabled=True))
        await self.refused(AuthenticationFailed, accounts.keys.create_session("dora", new.user, root_tag=None))

    async def test_an_administrator_cannot_be_restricted(self):
        accounts, both = self.filesystem.accounts, partial(replace, is_admin=True, is_restricted=True)
        await self.refused(Conflict, accounts.add("dora", both))
        await accounts.add("erin")
        await self.refused(Conflict, accounts.change("erin", both))

    async def test_the_role_of_a_configured_user_cannot_change(self):
        for role in ("is_admin", "is_disabled", "is_restricted"):
            await self.refused(Conflict, self.filesystem.accounts.change("alice", partial(replace, **{role: True})))

    async def test_lifecycle_rules_do_not_pass_to_a_new_user_of_the_same_name(self):
        await self.filesystem.accounts.add("dora")
        rules = SimpleNamespace(user="dora", account_id="of a removed account", key_id=None)
        assert await self.filesystem.buckets.lifecycles.principal_of(rules) is None


class TestPermissions(EngineCase):
    async def setUp(self):
        await super().setUp()
        await self.put("/top/inner/file")

    async def test_a_key_learns_nothing_outside_its_path(self):
        key = ALICE.with_key(None, scope="/top/inner")
        await self.refused(PermissionDenied, self.filesystem.buckets.check_missing(key, "/top/new", Level.READ))
        await self.refused(PermissionDenied, check_may_change_new(self.filesystem.context, key, "/top/new"))

    async def test_a_reader_cannot_delete_a_missing_object(self):
        await self.filesystem.grants.set_others_may_create(ALICE, "/top", False)
        await self.refused(PermissionDenied, self.filesystem.buckets.check_missing(BOB, "/top/new", Level.WRITE))

    async def test_a_readable_bucket_of_another_user_is_taken(self):
        await self.refused(FileAlreadyExists, self.filesystem.buckets.create(BOB, "/top"))

    async def test_an_owner_cannot_delete_the_entries_of_others(self):
        await self.put("/top/inner/foreign", principal=BOB)
        await self.refused(PermissionDenied, self.filesystem.session(ALICE).remove("/top", recursive=True))

    async def test_a_closed_file_of_another_user_cannot_be_inspected_for_removal(self):
        await self.put("/top/closed", mode=0o600)
        await self.refused(PermissionDenied, self.filesystem.session(BOB).stat_for_removal("/top/closed"))

    async def test_a_refusal_names_its_cause(self):
        await self.put("/top/foreign", principal=BOB)
        for principal, cause in (
            (BOB, "belongs to another user"),
            (ALICE, "entries of other users"),
            (ALICE.with_key(None, Level.READ), "this key allows only read"),
        ):
            change = self.filesystem.grants.set_others_may_create(principal, "/top", False)
            assert cause in (await self.refused(PermissionDenied, change)).message
        error = await self.refused(PermissionDenied, self.put("/new", principal=replace(BOB, is_restricted=True)))
        assert "no append permission" in error.message

    async def test_an_explanation_names_each_rule(self):
        for principal, reasons in (
            (ADMIN, ["administrator"]),
            (BOB, ["other users have append"]),
            (ALICE.with_key(None, Level.READ), ["owner", "this key allows only read"]),
        ):
            assert list((await self.filesystem.grants.explain(principal, "/top")).reasons) == reasons
        await self.filesystem.grants.change(ALICE, "/top", {"user:bob": Level.READ})
        explanation = await self.filesystem.grants.explain(replace(BOB, is_restricted=True), "/top")
        assert explanation.reasons[0] == "restricted, so only grants count"

    async def test_only_an_administrator_creates_a_public_bucket(self):
        await self.refused(PermissionDenied, self.filesystem.buckets.create(BOB, "/new", is_public=True))
        assert await self.filesystem.buckets.create(ADMIN, "/new", is_public=True)

    async def test_the_number_of_buckets_is_limited_except_for_administrators(self):
        self.patch(directories, "is_at_limit", lambda subject, facts: True)
        await self.refused(BadRequest, self.filesystem.buckets.create(BOB, "/new"))
        assert await self.filesystem.buckets.create(ADMIN, "/new")


class TestRestore(HistoryCase):
    async def overwritten_version(self):
        for size in (60, 1):
            await self.write("/q/file", size)
        (item,) = (await self.filesystem.history.list(ALICE, "/q/file")).items
        return item.version

    async def test_a_locked_file_is_not_rewritten(self):
        version = await self.overwritten_version()
        await self.filesystem.session(ADMIN).lock("/q/file", 60)
        with pytest.raises(ResourceLocked):
            await self.filesystem.history.restore(ALICE, "/q/file", version, overwrite=True)

    async def test_older_content_must_fit_into_the_directory(self):
        version = await self.overwritten_version()
        await self.limit("/q", bytes=50)
        await self.refused(
            QuotaExceeded, self.filesystem.history.restore(ALICE, "/q/file", version, overwrite=True)
        )

    async def test_nothing_is_restored_into_a_locked_directory(self):
        await self.write("/q/file", 1)
        await self.remove("/q/file")
        await self.filesystem.session(ADMIN).lock("/q", 60)
        with pytest.raises(ResourceLocked):
            await self.filesystem.history.restore(ALICE, "/q/file")

    async def test_the_rollback_of_a_deleted_path_does_not_inspect_its_parent(self):
        await self.write("/q/file", 1)
        await self.advance(10)
        then = self.now()
        await self.advance(10)
        await self.remove("/q/file")
        await self.write("/q/newer", 1)
        assert (await self.filesystem.history.rollback(ALICE, "/q/file", then, dry_run=True)).newer == 0


class TestUploads(EngineCase):
    async def test_uploads_count_only_against_their_own_user(self):
        self.patch(unfinished, "MAX_OPEN_UPLOADS", 1)
        store = make_local(self, new_folder(self), self.now).partial_uploads
        uploads = self.make_filesystem(upload_store=store, metrics=Metrics()).uploads
        for principal in (ALICE, Principal("dave", quota=Quota(bytes=100))):
            plan = UploadPlan(user=principal.user, length=80, path=f"/{principal.user}", content_id="c" * 22)
            assert (await uploads.create(principal, plan)).offset == 0


class TestUnverifiedReads(CopiesCase):
    async def test_a_truncated_copy_is_skipped(self):
        first, _ = await self.store_copies()
        first.write_bytes(DATA[:-1])
        assert await self.download(verify_reads=False) == DATA
        assert self.metrics.of["error", "engine", "blob_size_mismatch"] == 1

    async def test_truncated_content_is_not_intact(self):
        await self.store_copies(b"content")
        assert not is_intact_content(self.context_for(verify_reads=False), b"conten", self.blob, None)


class TestImport(EngineCase):
    async def test_a_lost_final_command_is_noticed(self):
        importing = Import(self.store, now=self.now, token_bytes=bytes)
        self.patch(self.store, "apply", lambda command: fail(OutcomeUnknown("lost")))
        await self.refused(ImportMismatch, importing.finish("0" * 32))
