"""Stored users, groups and keys, as two processes that share a store see them."""

from unittest import mock

import pytest
from msgspec.structs import replace
from twisted.internet.defer import Deferred, fail

from callfs.auth.authenticator import ApiKeys
from callfs.auth.browser_session import LIFETIME_SECONDS
from callfs.auth.rate_limit import RateLimiter
from callfs.daemon.layers.auth import needs_account
from callfs.errors import (
    AuthenticationFailed,
    BadRequest,
    Conflict,
    FileNotFound,
    MetadataUnavailable,
    NotFound,
    PermissionDenied,
    RateLimited,
)
from callfs.fs import users
from callfs.fs.accounts import groups, keys, registry
from callfs.fs.accounts.lookups import MAX_WAITING, MISS_SECONDS, SUSPECT_SECONDS, KeyLookups
from callfs.fs.accounts.s3_keys import access_key_id
from callfs.fs.uploads.plan import UploadPlan
from callfs.metadata import accounts as account_records
from callfs.metadata.accounts import KEYS, SESSIONS, Identity, User
from callfs.metadata.commands import LockPath, WriteRecords
from callfs.metadata.decisions.tree.lock_records import read_locks_of_user
from callfs.model import Level, Principal
from callfs.ssh_keys import parse_public_key
from callfs.telemetry.metrics import Metrics
from callfs.web.credentials import RequestAuthenticator, cookie_name
from callfs.web.routing import Access
from callfs.web.server.http.request_head import RequestHead
from tests.backends.support import make_local
from tests.support import unguarded
from tests.support.engine import ADMIN, ALICE, USERS, EngineCase, Feed, outcome, settled, started
from tests.support.routes import MemoryBody
from tests.support.ssh_keys import public_line

ALICES_KEY = "the-configured-key-of-alice"
UNKNOWN_KEY = f"cfs_{'0' * 16}_{'0' * 40}"


class AccountCase(EngineCase):
    """``accounts`` makes changes in one process, and :meth:`sign_in` authenticates in another."""

    async def setUp(self):
        await super().setUp()
        self.accounts = self.filesystem.accounts
        self.other = self.make_filesystem()
        self.keys = ApiKeys(b"p" * 32, {})
        self.keys.replace({"alice": [ALICES_KEY]}, session_secrets=[b"secret"])
        self.authenticator = unguarded.authenticator(
            self.keys,
            self.now,
            users=self.other.users,
            lookups=KeyLookups(self.other.users, self.clock),
            limit=RateLimiter(1e-6, 10),
        )

    async def done(self, change):
        """Return the result of a change as soon as it is acknowledged."""
        results = []
        started(outcome(change)).addCallback(results.append)
        await self.idle()
        while not results:
            await self.advance(0.1)
        if isinstance(results[0], Exception):
            raise results[0]
        return results[0]

    async def sign_in(self, token, path="/v1/files/f", access=Access.USER, address="192.0.2.1", header=None):
        headers = header or {"authorization": f"Bearer {token}"}
        head = RequestHead(method="GET", path=path, query="", host="x", headers=headers, body_length=0)
        return await RequestAuthenticator(self.authenticator, needs_account).authenticate(
            head, address, True, access
        )

    async def is_accepted(self, token):
        return isinstance(await outcome(self.sign_in(token)), Principal)

    async def set(self, name, **fields):
        await self.done(self.accounts.change(name, lambda user: replace(user, **fields)))


class TestRevocation(AccountCase):
    async def test_acknowledged_changes_hold_in_another_process(self):
        token = (await self.accounts.add("dora", lambda user: replace(user, is_admin=True))).token
        assert (await self.sign_in(token)).is_admin
        await self.set("dora", is_admin=False)
        assert not (await self.sign_in(token)).is_admin
        await self.done(self.accounts.groups.add("team", ["dora"]))
        assert (await self.sign_in(token)).groups == ("team",)
        await self.done(self.accounts.groups.remove_members("team", ["dora"]))
        assert (await self.sign_in(token)).groups == ()
        await self.set("dora", is_disabled=True)
        assert not await self.is_accepted(token)
        await self.set("dora", is_disabled=False)
        await self.done(self.accounts.keys.revoke((await self.sign_in(token)).key_id))
        assert not await self.is_accepted(token)

    async def test_a_slow_lookup_does_not_cache_a_revoked_key(self):
        new, read = await self.accounts.keys.create("alice"), self.store.inner.records

        async def slow(start, *arguments):
            rows = await read(start, *arguments)
            await self.store.steps.pass_by(start)
            return rows

        with mock.patch.object(self.store, "records", slow, create=True):
            self.store.steps.hold("user/alice")
            lookup = started(self.sign_in(new.token))
            await self.idle()
        await self.done(self.accounts.keys.revoke(new.id))
        assert not await self.is_accepted(new.token)
        self.store.steps.release("user/alice")
        await lookup
        assert not await self.is_accepted(new.token)

    async def test_rotation(self):
        first = (await self.accounts.add("dora")).token
        limited = (await self.accounts.keys.create("dora")).token
        tokens = [first] + [(await self.done(self.accounts.keys.rotate("dora", False))).token for _ in range(2)]
        assert [await self.is_accepted(each) for each in tokens] == [False, True, True]
        tokens.append((await self.done(self.accounts.keys.rotate("dora", True))).token)
        assert [await self.is_accepted(each) for each in (*tokens[1:], limited)] == [False, False, True, True]

    async def test_the_previous_key_and_its_cookie_end_after_a_day(self):
        old = (await self.accounts.add("dora")).token
        new = await self.done(self.accounts.keys.rotate("dora", False))
        await self.advance(24 * 3600 - 60)
        cookie = self.keys.sessions.cookie(await self.sign_in(old), old, self.now())
        header = {"cookie": f"{cookie_name('x', True)}={cookie}"}
        assert (await self.sign_in(None, header=header)).user == "dora"
        await self.advance(60)
        assert await self.is_accepted(new.token)
        assert not await self.is_accepted(old)
        assert self.authenticator.cached_owner(old, "192.0.2.1") is None
        await self.refused(AuthenticationFailed, self.sign_in(None, header=header))

    async def test_rotation_leaves_created_keys_alone(self):
        await self.accounts.add("dora", with_key=False)
        created = await self.accounts.keys.create("dora", Level.MANAGE)
        await self.done(self.accounts.keys.rotate("dora", True))
        assert await self.is_accepted(created.token)

    async def test_immediate_rotation_ends_sessions_and_the_password(self):
        user = (await self.accounts.add("dora", lambda user: replace(user, password="hash"))).user
        session = await self.accounts.keys.create_session("dora", user, root_tag=None)
        for now, expected in ((False, (True, "hash")), (True, (False, None))):
            await self.done(self.accounts.keys.rotate("dora", now))
            assert (await self.is_accepted(session.token), (await self.accounts.get("dora")).password) == expected

    async def test_a_new_user_inherits_no_credential_from_a_removed_one(self):
        old = await self.accounts.add("dora", lambda user: replace(user, identity=Identity("issuer", "1")))
        session = await self.accounts.keys.create_session("dora", old.user, root_tag=None)
        await self.done(self.accounts.groups.add("team", ["dora"]))
        dora = await self.sign_in(old.token)
        inode = (await self.put("/home/dora/f", principal=dora)).inode
        await self.store.apply(self.lock(dora, inode.path))
        await self.filesystem.links.issue(dora, inode.path, 60)
        await self.done(self.accounts.remove("dora"))
        assert await self.store.list_links("dora", (0, b""), 10) == []
        assert await read_locks_of_user(self.store, "dora") == []
        assert await KEYS.read_page(self.store) == []
        assert await self.accounts.find(Identity("issuer", "1")) is None
        new = await self.sign_in((await self.accounts.add("dora", may_reuse=True)).token)
        assert [await self.is_accepted(each) for each in (old.token, session.token)] == [False, False]
        assert new.groups == ()
        assert await self.content(inode.path, new) == b"content"

    def lock(self, principal, path):
        return LockPath(
            at=self.now(),
            principal=principal,
            path=path,
            token="t",
            ends_at=self.now() + 10**9,
            exclusive=True,
            deep=False,
            owner="",
        )

    async def test_a_streamed_upload_is_checked_again_before_it_commits(self):
        new, body = await self.accounts.keys.create("alice"), Feed()
        writing = started(self.put("/f", body, await self.sign_in(new.token)))
        await settled(lambda: body.asked > 0)
        await self.done(self.accounts.keys.revoke(new.id))
        body.give(b"content")
        body.give(None)
        await self.refused(AuthenticationFailed, writing)
        assert await self.store.get("/f") is None
        await self.nothing_left()

    async def test_a_streamed_upload_commits_with_current_permissions(self):
        await self.put("/f")
        token, body = (await self.accounts.add("dora", lambda user: replace(user, is_admin=True))).token, Feed()
        writing = started(self.put("/f", body, await self.sign_in(token)))
        await settled(lambda: body.asked > 0)
        await self.set("dora", is_admin=False)
        body.give(None)
        await self.refused(PermissionDenied, writing)

    async def test_checking_again_never_adds_permissions(self):
        assert await self.other.users.current(Principal("carol", level=Level.APPEND, scope="/a")) == Principal(
            "carol", level=Level.APPEND, scope="/a"
        )


class TestKeys(AccountCase):
    async def test_a_key_carries_its_limits(self):
        new = await self.accounts.keys.create("carol", Level.READ, "/shared", 60)
        found = await self.sign_in(new.token)
        assert (found.is_admin, found.key_id, found.level, found.scope) == (False, new.id, Level.READ, "/shared")
        assert await self.other.users.resolve("bob", new.id) is None
        assert await self.authenticator.verify_key("bob", new.token, "") is None
        await self.refused(AuthenticationFailed, self.sign_in(new.token, access=Access.INTERNAL))
        assert not await self.is_accepted(new.token[:-40] + "0" * 40)

    async def test_a_cached_key_expires(self):
        new = await self.accounts.keys.create("alice", seconds=60)
        await self.advance(59.5)
        assert await self.is_accepted(new.token)
        await self.advance(0.5)
        assert not await self.is_accepted(new.token)

    async def test_expired_keys_make_room_at_the_limit(self):
        self.patch(keys, "MAX_KEYS", 2)
        await self.accounts.keys.create("alice", seconds=1)
        kept = await self.accounts.keys.create("alice")
        await self.refused(Conflict, self.accounts.keys.create("alice"))
        await self.advance(1)
        new = await self.accounts.keys.create("alice")
        assert [each.name for each in await self.accounts.keys.of_user("alice")] == [kept.id, new.id]
        assert len(await KEYS.read_page(self.store)) == 2

    async def test_the_limit_reads_only_the_keys_whose_expiry_is_unknown(self):
        self.patch(keys, "MAX_KEYS", 4)
        first = await self.accounts.keys.create("alice", seconds=1)
        user = await account_records.USERS.read(self.store, "alice")
        by_older_node = user.replace(replace(user.value, key_expiries={}))
        await self.store.apply(WriteRecords(at=self.now(), lock="accounts", writes=(by_older_node,)))
        for _ in range(3):
            await self.accounts.keys.create("alice")
        await self.advance(1)
        with mock.patch.object(KEYS, "read", wraps=KEYS.read) as read:
            await self.accounts.keys.create("alice")
            await self.refused(Conflict, self.accounts.keys.create("alice"))
        assert [call.args[1] for call in read.call_args_list] == [first.id]

    async def test_only_its_user_revokes_a_key(self):
        new = await self.accounts.keys.create("alice")
        await self.refused(NotFound, self.done(self.accounts.keys.revoke(new.id, "bob")))

    async def test_sessions_end_and_are_purged(self):
        user = (await self.accounts.add("dora", with_key=False)).user
        ended = await self.accounts.keys.create_session("dora", user, root_tag=None)
        assert not (await self.sign_in(ended.token)).is_limited
        assert await self.accounts.keys.of_user("dora") == []
        user = await self.done(self.accounts.change("dora", User.without_sessions))
        assert not await self.is_accepted(ended.token)
        await self.advance(keys.SESSION_SECONDS + 1)
        new = await self.accounts.keys.create_session("dora", user, root_tag=None)
        assert [each.name for each in await SESSIONS.read_page(self.store)] == [new.id]

    async def test_a_cookie_has_the_limits_and_lifetime_of_its_key(self):
        new, other = [await self.accounts.keys.create("alice", Level.READ, path) for path in ("/a", "/")]
        principal = await self.sign_in(new.token)

        def read(value):
            return self.sign_in(None, header={"cookie": f"{cookie_name('x', True)}={value}"})

        cookie = self.keys.sessions.cookie(principal, new.token, self.now())
        assert await read(cookie) == principal
        await self.refused(AuthenticationFailed, read(cookie.replace(new.id, other.id)))
        await self.advance(LIFETIME_SECONDS)
        await self.refused(AuthenticationFailed, read(cookie))
        cookie = self.keys.sessions.cookie(principal, new.token, self.now())
        await self.done(self.accounts.keys.revoke(new.id))
        await self.refused(AuthenticationFailed, read(cookie))


class TestCache(AccountCase):
    def watched_reads(self, **options):
        return mock.patch.object(self.store, "records", create=True, **options)

    async def test_known_keys_need_one_read_per_second(self):
        tokens = [ALICES_KEY, (await self.accounts.keys.create("alice")).token]
        assert all([await self.is_accepted(each) for each in tokens])
        await self.advance(1)
        with self.watched_reads(wraps=self.store.inner.records) as reads:
            assert all([await self.is_accepted(each) for each in tokens * 10])
        assert reads.call_count == 1

    async def test_is_bounded(self):
        self.patch(users, "MAX_CACHED", 2)
        created = [await self.accounts.keys.create("alice") for _ in range(3)]
        assert all([await self.is_accepted(each.token) for each in created])
        assert sum(self.other.users.has_seen(each.id) for each in created) <= 2

    async def test_unknown_keys_are_looked_up_slowly_without_delaying_other_addresses(self):
        token = (await self.accounts.keys.create("alice")).token
        results = [type(await outcome(self.sign_in(UNKNOWN_KEY))) for _ in range(11)]
        assert results == [AuthenticationFailed] * 10 + [RateLimited]
        finished = []
        for each in (UNKNOWN_KEY, UNKNOWN_KEY, token):
            started(outcome(self.sign_in(each))).addCallback(finished.append)
        assert (await self.sign_in(token, address="192.0.2.2")).user == "alice"
        await self.idle()
        assert len(finished) == 1
        await self.clock.advance_stepwise(2.5 * MISS_SECONDS)
        assert finished[2].user == "alice"

    async def suspect(self, address):
        for _ in range(11):
            await outcome(self.sign_in(UNKNOWN_KEY, address=address))

    async def test_a_suspected_network_has_its_own_short_queue(self):
        token = (await self.accounts.keys.create("alice")).token
        await self.suspect("2001:db8::1")
        await self.suspect("192.0.2.1")
        for number in range(MAX_WAITING + 1):
            started(outcome(self.sign_in(UNKNOWN_KEY, address=f"2001:db8::2:{number}")))
        await self.refused(RateLimited, self.sign_in(token, address="2001:db8::3"))
        assert await self.is_accepted(token)
        await self.clock.advance_stepwise((MAX_WAITING + 2) * MISS_SECONDS)

    async def test_suspicion_expires(self):
        token = (await self.accounts.keys.create("alice")).token
        await self.suspect("192.0.2.1")
        await self.advance(SUSPECT_SECONDS)
        finished = []
        for each in (UNKNOWN_KEY, token):
            started(outcome(self.sign_in(each))).addCallback(finished.append)
        await self.idle()
        assert len(finished) == 2

    async def test_outage(self):
        token = (await self.accounts.keys.create("alice")).token
        assert await self.is_accepted(token)
        await self.advance(1)
        with self.watched_reads(side_effect=lambda *_: fail(MetadataUnavailable("down"))):
            await self.refused(MetadataUnavailable, self.sign_in(token))
            for path in ("/metrics", "/v1/whoami", "/v1/uploads/some-upload"):
                assert await self.sign_in(ALICES_KEY, path) == ALICE


class TestSshKeys(AccountCase):
    PUBLIC = parse_public_key(public_line("laptop"))
    UNKNOWN = parse_public_key(public_line())

    def register(self, name, *limits, **options):
        return self.accounts.keys.create(name, *limits, ssh=self.PUBLIC, **options)

    def find(self, name, key=PUBLIC, address="192.0.2.1"):
        return self.authenticator.find_ssh_key(name, key.blob, address)

    async def test_a_key_works_at_once_with_its_limits_and_only_for_its_user(self):
        assert await self.find("root") is None
        new = await self.register("root", Level.APPEND, "/in")
        found = await self.find("root")
        assert (found.user, found.key_id, found.level, found.scope) == ("root", new.id, Level.APPEND, "/in")
        assert (found.is_admin, new.key.label, new.token) == (False, "laptop", "")
        assert await self.find("root", self.UNKNOWN) is None
        for name in ("bob", "Root", "nobody", "internal-proxy", "", "root\0", "\udc80", "x" * 5000):
            assert await self.find(name) is None

    async def test_a_key_is_no_credential_for_http(self):
        self.keys.signing.replace({}, [b"master"])
        new = await self.register("alice")
        for token in (new.token, f"cfs_{new.id}_{'0' * 40}", self.PUBLIC.line):
            assert not await self.is_accepted(token)
            cookie = self.keys.sessions.cookie(await self.find("alice"), token, self.now())
            assert await self.authenticator.verify_session([cookie], "192.0.2.1") is None
        assert await self.authenticator.find_signer(access_key_id(new.id), "192.0.2.1") is None

    async def test_a_key_ends_with_its_revocation_or_its_user(self):
        await self.accounts.add("dora")
        old = await self.register("dora")
        await self.done(self.accounts.keys.rotate("dora", True))
        for is_disabled in (False, True, False):
            await self.set("dora", is_disabled=is_disabled)
            assert (await self.find("dora") is None) == is_disabled
        await self.done(self.accounts.keys.revoke(old.id))
        assert await self.find("dora") is None
        assert (await self.accounts.get("dora")).ssh_keys == {}
        new = await self.register("dora")
        assert (await self.find("dora")).key_id == new.id != old.id
        await self.done(self.accounts.remove("dora"))
        await self.accounts.add("dora", may_reuse=True)
        assert await self.find("dora") is None

    async def test_a_user_has_a_public_key_once_until_it_expires(self):
        old = await self.register("alice", seconds=60)
        assert old.id in str(await self.refused(Conflict, self.register("alice")))
        bobs = await self.register("bob")
        assert [(await self.find(name)).key_id for name in ("alice", "bob")] == [old.id, bobs.id]
        await self.advance(60)
        assert await self.find("alice") is None
        new = await self.register("alice")
        assert (await self.find("alice")).key_id == new.id
        await self.done(self.accounts.keys.revoke(old.id))
        assert (await self.find("alice")).key_id == new.id

    async def test_an_unknown_key_costs_one_read_and_counts_as_no_failure(self):
        for _ in range(5):
            await self.accounts.keys.create("alice", ssh=parse_public_key(public_line()))
        with mock.patch.object(self.store, "records", create=True, wraps=self.store.inner.records) as reads:
            assert [await self.find("alice") for _ in range(20)] == [None] * 20
        assert reads.call_count == 20
        await self.refused(AuthenticationFailed, self.sign_in(UNKNOWN_KEY))

    async def test_a_suspected_address_queues_only_for_keys_that_were_not_seen(self):
        await self.register("alice")
        principal = await self.find("alice")
        for _ in range(11):
            await outcome(self.sign_in(UNKNOWN_KEY))
        for _ in range(MAX_WAITING + 1):
            started(self.find("alice", self.UNKNOWN))
        await self.refused(RateLimited, self.find("alice", self.UNKNOWN))
        assert await self.find("alice", self.UNKNOWN, "192.0.2.2") is None
        assert await self.find("alice") == principal
        await self.clock.advance_stepwise((MAX_WAITING + 2) * MISS_SECONDS)


class TestNames(AccountCase):
    async def test_refused_names(self):
        for name in ("", ".", "..", "a/b", "Jörg", "x" * 65, "root", "internal-proxy", "api-user-3"):
            await self.refused(BadRequest, self.accounts.add(name))
        await self.accounts.add("dora")
        for name in ("alice", "dora"):
            await self.refused(Conflict, self.accounts.add(name, may_reuse=True))

    async def test_the_configuration_decides_the_role_of_its_users(self):
        for field in ("is_admin", "is_disabled", "is_restricted"):
            await self.refused(Conflict, self.set("alice", **{field: True}))
        await self.refused(Conflict, self.accounts.remove("alice"))
        await self.done(self.accounts.groups.add("team", ["alice"]))
        principal = await self.sign_in(ALICES_KEY)
        assert principal == Principal("alice", groups=("team",), joined_at=principal.joined_at)

    async def test_a_stored_user_gains_nothing_from_a_configured_user_of_that_name(self):
        token = (await self.accounts.add("dora")).token
        self.other.replace_users([Principal("dora", is_admin=True)], clean_up=False)
        assert not await self.is_accepted(token)
        await self.done(self.other.accounts.remove("dora"))
        assert not await self.filesystem.users.has_user("dora")

    async def test_a_stored_user_keeps_their_links_when_the_configuration_drops_the_name(self):
        dora = await self.sign_in((await self.accounts.add("dora")).token)
        await self.put("/home/dora/f", principal=dora)
        await self.filesystem.links.issue(dora, "/home/dora/f", 60)
        for configured in ([*USERS, Principal("dora")], USERS):
            self.other.replace_users(configured, clean_up=True)
        await self.other.accounts.forget_configured("dora")
        assert len(await self.store.list_links("dora", (0, b""), 10)) == 1

    async def test_a_used_name_is_not_given_out_automatically(self):
        names = ("record", "removed", "dropped", "home", "grant", "link", "file")
        elsewhere = self.make_filesystem(users=[Principal(name) for name in names if name != "removed"])
        await elsewhere.accounts.keys.create("record")
        await self.accounts.add("removed")
        await self.filesystem.session(ADMIN).remove("/home/removed")
        await self.done(self.accounts.remove("removed"))
        await elsewhere.accounts.forget_configured("dropped")
        await self.filesystem.session(Principal("home", is_admin=True)).create_directory("/home/home")
        await self.put("/f", principal=Principal("file"))
        await self.filesystem.session(ADMIN).create_directory("/d")
        await elsewhere.grants.change(ADMIN, "/d", {"user:grant": Level.READ})
        await elsewhere.links.issue(Principal("link"), "/f", 60)
        for name in names:
            await self.refused(Conflict, self.done(self.accounts.add(name, may_reuse=False)))
        await self.done(self.accounts.add("unused", may_reuse=False))

    async def test_single_sign_on_takes_no_name_whose_home_is_occupied(self):
        await self.filesystem.session(ADMIN).create_directory("/home/dora")
        identity = Identity("issuer", "1")
        await self.refused(Conflict, self.accounts.add("dora", lambda user: replace(user, identity=identity)))

    async def test_a_group_name_is_refused_while_it_has_grants(self):
        await self.filesystem.session(ADMIN).create_directory("/d")
        await self.refused(BadRequest, self.filesystem.grants.change(ADMIN, "/d", {"group:team": Level.READ}))
        assert await self.done(self.accounts.groups.add("team", ["alice"])) is None
        await self.filesystem.grants.change(ADMIN, "/d", {"group:team": Level.READ})
        await self.done(self.accounts.groups.add("team", ["carol"]))
        await self.done(self.accounts.groups.remove("team"))
        await self.refused(Conflict, self.accounts.groups.add("team", ["bob"]))
        assert await self.accounts.groups.members() == {}
        assert "/d" in await self.done(self.accounts.groups.add("team", ["bob"], may_reuse=True))
        await self.done(self.accounts.groups.remove("team"))
        await self.filesystem.grants.change(ADMIN, "/d", {"group:team": Level.NONE})
        assert await self.done(self.accounts.groups.add("team", ["bob"])) is None

    async def after_the_check(self, module, change, meanwhile):
        """Return the outcome of a change whose first check of the name is followed by other work."""
        check, is_checked, resumed = module.check_unused, Deferred(), Deferred()

        async def slow_check(*arguments):
            await check(*arguments)
            if not is_checked.called:
                is_checked.callback(None)
                await resumed

        self.patch(module, "check_unused", slow_check)
        result = started(outcome(change))
        await is_checked
        await meanwhile()
        resumed.callback(None)
        return await self.done(result)

    async def test_a_user_who_comes_and_goes_after_the_check_is_noticed(self):
        async def come_and_go():
            await self.other.accounts.add("dora")
            await self.done(self.other.accounts.remove("dora"))

        await self.refused(Conflict, self.after_the_check(registry, self.accounts.add("dora"), come_and_go))

    async def test_a_group_that_comes_and_goes_after_the_check_is_noticed(self):
        async def come_and_go():
            await self.other.accounts.groups.add("team", [])
            await self.other.session(ADMIN).create_directory("/d")
            await self.other.grants.change(ADMIN, "/d", {"group:team": Level.READ})
            await self.done(self.other.accounts.groups.remove("team"))

        for_bob = self.accounts.groups.add("team", ["bob"])
        await self.refused(Conflict, self.after_the_check(groups, for_bob, come_and_go))

    async def test_keys_are_suspended_with_a_configured_user(self):
        alices, bobs = [(await self.accounts.keys.create(name)).token for name in ("alice", "bob")]
        self.other.replace_users([], clean_up=True)
        assert [await self.is_accepted(each) for each in (alices, bobs)] == [False, False]
        await self.other.accounts.forget_configured("bob")
        self.other.replace_users(USERS, clean_up=True)
        assert [await self.is_accepted(each) for each in (alices, bobs)] == [True, False]

    async def test_groups(self):
        self.patch(groups, "MAX_MEMBERS_PER_CHANGE", 2)
        self.patch(groups, "MAX_GROUPS", 1)
        await self.refused(NotFound, self.accounts.groups.add("team", ["alice", "nobody"]))
        await self.refused(BadRequest, self.accounts.groups.add("oidc:staff", ["alice"]))
        assert await self.accounts.groups.members() == {}
        for members in (["alice", "bob"], ["carol", "bob"]):
            await self.done(self.accounts.groups.add("team", members))
        await self.refused(Conflict, self.accounts.groups.add("second", ["bob"]))
        assert await self.accounts.groups.members() == {"team": ["alice", "bob", "carol"]}
        await self.done(self.accounts.groups.remove("team"))
        assert await self.accounts.groups.members() == {}


class TestHomes(AccountCase):
    async def test_a_home_is_private_and_cannot_be_occupied(self):
        new = await self.accounts.add("dora", lambda user: replace(user, is_restricted=True))
        assert (new.home, new.warning) == ("/home/dora", None)
        await self.put("/home/dora/f", principal=await self.sign_in(new.token))
        await self.refused(FileNotFound, self.content("/home/dora/f", ALICE))
        await self.refused(PermissionDenied, self.filesystem.session(ALICE).create_directory("/home/erin"))

    async def test_no_home_in_the_directory_of_an_ordinary_user(self):
        await self.filesystem.session(ALICE).create_directory("/home")
        new = await self.accounts.add("dora")
        assert (new.home, await self.store.get("/home/dora")) == (None, None)
        assert "alice, who is not an administrator" in new.warning

    async def test_no_home_that_belongs_to_someone_else(self):
        await self.filesystem.session(ADMIN).create_directory("/home/dora")
        new = await self.accounts.add("dora")
        assert "/home/dora belongs to root" in new.warning
        await self.refused(PermissionDenied, self.put("/home/dora/f", principal=await self.sign_in(new.token)))


class TestResumableUploads(AccountCase):
    async def make_backend(self):
        (self.folder / "root").mkdir()
        self.local = make_local(self, self.folder / "root", self.now)
        return self.local

    async def setUp(self):
        await super().setUp()
        store = self.clock.watch(self.local.partial_uploads)
        self.uploads = self.make_filesystem(upload_store=store, metrics=Metrics()).uploads

    async def key(self, level, path="/", user="alice"):
        return await self.sign_in((await self.accounts.keys.create(user, level, path)).token)

    async def begin(self, principal, path, length=3):
        plan = UploadPlan(user=principal.user, length=length, path=path, content_id="c" * 22)
        return (await self.uploads.create(principal, plan)).id

    async def test_a_limited_key_reaches_only_uploads_within_its_limits(self):
        upload, part = await self.begin(ALICE, "/a/f"), await self.begin(ALICE, "", 0)
        for limits in ((Level.READ, "/"), (Level.APPEND, "/a"), (Level.MANAGE, "/b")):
            key = await self.key(*limits)
            assert await self.uploads.unfinished(key) == []
            await self.refused(FileNotFound, self.uploads.progress(key, upload))
            await self.refused(FileNotFound, self.uploads.receive(key, upload, 0, MemoryBody(b"abc")))
            await self.refused(FileNotFound, self.uploads.remove(key, upload))
            await self.refused(BadRequest, self.uploads.part_as_blob(key, part))
        await self.uploads.receive(await self.key(Level.WRITE, "/a"), upload, 0, MemoryBody(b"abc"))
        await self.refused(FileNotFound, self.uploads.progress(key, upload))

    async def test_an_append_key_finishes_its_own_upload(self):
        key = await self.key(Level.APPEND)
        await self.uploads.receive(key, await self.begin(key, "/f"), 0, MemoryBody(b"abc"))
        assert await self.content("/f") == b"abc"

    async def test_a_read_key_cannot_upload_a_part(self):
        with pytest.raises(PermissionDenied):
            await self.begin(await self.key(Level.READ), "")

    async def test_a_revoked_key_commits_nothing_and_loses_nothing(self):
        key = await self.key(Level.WRITE)
        upload = await self.begin(key, "/f")
        await self.done(self.accounts.keys.revoke(key.key_id))
        await self.refused(AuthenticationFailed, self.uploads.receive(key, upload, 0, MemoryBody(b"abc")))
        assert await self.store.get("/f") is None
        assert (await self.uploads.progress(ALICE, upload)).etag is not None

    async def test_a_new_user_inherits_no_upload(self):
        upload = await self.begin(await self.sign_in((await self.accounts.add("dora")).token), "/f")
        await self.accounts.add("erin")
        kept = await self.begin(await self.key(Level.WRITE, user="erin"), "/g")
        await self.done(self.accounts.remove("dora"))
        dora = await self.sign_in((await self.accounts.add("dora", may_reuse=True)).token)
        await self.refused(FileNotFound, self.uploads.progress(dora, upload))
        await self.uploads.start()
        self.addCleanup(self.uploads.stop)
        await self.idle()
        assert [each.id for each in await self.uploads.unfinished(ADMIN, of_everyone=True)] == [kept]

    async def test_a_configured_user_commits_with_their_groups(self):
        await self.done(self.accounts.groups.add("team", ["alice"]))
        await self.put("/f", principal=ADMIN)
        await self.filesystem.grants.change(ADMIN, "/", {"group:team": Level.WRITE})
        upload = await self.begin(await self.sign_in(ALICES_KEY), "/f")
        await self.uploads.receive(ALICE, upload, 0, MemoryBody(b"abc"))
        assert await self.content("/f") == b"abc"
