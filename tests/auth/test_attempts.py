"""Second factors, invitations and sessions, as two nodes that share a store see them."""

from functools import partial
from pathlib import Path
from unittest import mock

import pyotp
import pytest
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from callfs.auth.attempts import Attempts
from callfs.auth.rate_limit import RateLimiter
from callfs.auth.root_password import RootPassword
from callfs.config.schema import AuthConfig, Config
from callfs.config.secret import Secret
from callfs.errors import (
    AuthenticationFailed,
    BadRequest,
    CodeRequired,
    Conflict,
    NotFound,
    PermissionDenied,
    RateLimited,
    ServerBusy,
)
from callfs.fs.accounts import codes
from callfs.fs.accounts.invitations import INVITATION_SECONDS
from callfs.fs.accounts.keys import SESSION_SECONDS, NewKey, SessionTerms
from callfs.fs.accounts.second_factors import FIRST_DELAY_SECONDS, FREE_FAILURES, MAX_DELAY_SECONDS
from callfs.fs.accounts.writer import CALLER
from callfs.metadata.accounts import USERS
from callfs.metadata.export_format import TableRecord
from callfs.offline.keys import NO_KEYS
from callfs.offline.saved_secrets import secret_problems
from callfs.telemetry.metrics import Metrics
from callfs.web.login.new_sessions import device_of
from tests.fs.test_accounts import AccountCase
from tests.support.engine import outcome, started

PASSWORD = "her password"
SECRET = "JBSWY3DPEHPK3PXPJBSWY3DPEHPK3PXP"
TERMS = SessionTerms("192.0.2.1", "Firefox on Linux")


class QuickPasswords:
    """Argon2 needs threads, which do not go with the fake clock."""

    async def hash(self, password):
        return f"hash of {password}"

    async def matches(self, password, stored):
        return stored == f"hash of {password}"


class SignInCase(AccountCase):
    async def setUp(self):
        await super().setUp()
        self.nodes = [self.attempts_on(each) for each in (self.filesystem, self.other)]
        self.factors, self.invitations = self.accounts.second_factors, self.accounts.invitations
        await self.accounts.add("dora", lambda user: replace(user, password=f"hash of {PASSWORD}"))

    def attempts_on(self, filesystem):
        filesystem.accounts.second_factors.masters = [b"first secret"]
        root = RootPassword(RateLimiter(1, 1), RateLimiter, self.clock.seconds)
        attempts = Attempts(self.store, filesystem, QuickPasswords(), root, Metrics(), self.clock.seconds)
        attempts.set_limit(1000)
        return attempts

    def code(self, steps=0):
        return pyotp.HOTP(SECRET).at(self.now() // 30_000_000 + steps)

    async def enable(self):
        """Enable dora's second factor, wait until its code has expired, and return the recovery codes."""
        _, recovery_codes = await self.done(self.factors.enable("dora", await self.dora(), SECRET, self.code()))
        await self.advance(90)
        return recovery_codes

    def dora(self):
        return self.accounts.get("dora")

    def login(self, code=None, password=PASSWORD, node=0, terms=TERMS):
        return self.nodes[node].sign_in_with_password(terms, "dora", password, code)

    async def race(self, *calls):
        """Return the outcomes of calls that all read the store before any of them writes."""
        results, apply, waiting = [], self.store.apply, []

        async def held(command):
            if len(waiting) < len(calls):
                waiting.append(Deferred())
                await waiting[-1]
            return await apply(command)

        with mock.patch.object(self.store, "apply", held):
            for call in calls:
                started(outcome(call)).addCallback(results.append)
                await self.idle()
            assert len(waiting) == len(calls)
            for each in waiting:
                each.callback(None)
            while len(results) < len(calls):
                await self.advance(0.1)
        return sorted(type(each).__name__ for each in results)

    async def record(self):
        stored = await USERS.read(self.store, "dora")
        return TableRecord(key=stored.key, value=stored.data)


class TestSecondFactor(SignInCase):
    async def test_it_is_enabled_only_by_a_correct_code(self):
        session, verified = await self.login(), await self.dora()
        await self.refused(BadRequest, self.factors.enable("dora", verified, SECRET, self.code(5)))
        assert await self.login()
        await self.done(self.factors.enable("dora", verified, SECRET, self.code()))
        assert not await self.is_accepted(session.token)
        await self.refused(CodeRequired, self.login())
        await self.refused(Conflict, self.factors.enable("dora", verified, SECRET, self.code(1)))
        await self.refused(AuthenticationFailed, self.login(self.code(-1)))

    async def test_a_change_needs_the_password_that_was_verified(self):
        verified = await self.dora()
        await self.set("dora", password=None)
        await self.refused(Conflict, self.factors.enable("dora", verified, SECRET, self.code()))
        await self.refused(Conflict, self.factors.enable("dora", await self.dora(), SECRET, self.code()))
        await self.set("dora", password="another hash")
        await self.enable()
        await self.refused(Conflict, self.factors.disable("dora", verified))

    async def test_a_code_works_once_and_only_with_the_password(self):
        await self.enable()
        code = self.code()
        assert type(await outcome(self.login(code, "wrong"))) is AuthenticationFailed
        assert type(await outcome(self.login(None, "wrong"))) is AuthenticationFailed
        assert await self.is_accepted((await self.login(f" {code[:3]} {code[3:]}")).token)
        for refused in (code, self.code(-1), self.code(2), "é" * 6):
            await self.refused(AuthenticationFailed, self.login(refused, node=1))
        assert await self.login(self.code(1), node=1)

    async def test_concurrent_requests_spend_a_code_once(self):
        recovery_codes = await self.enable()
        for code in (self.code(), recovery_codes[0]):
            results = await self.race(self.login(code), self.login(code, node=1))
            assert results == ["AuthenticationFailed", "NewKey"]

    async def test_concurrent_guesses_are_all_counted(self):
        await self.enable()
        results = await self.race(*(self.login(self.code(9), node=n % 2) for n in range(FREE_FAILURES + 3)))
        assert results == ["AuthenticationFailed"] * FREE_FAILURES + ["RateLimited"] * 3

    async def test_only_a_correct_code_resets_the_delay(self):
        recovery_codes = await self.enable()
        for number in range(FREE_FAILURES):
            terms = SessionTerms(f"192.0.2.{number}")
            await self.refused(CodeRequired, self.login(terms=terms))
            await self.refused(AuthenticationFailed, self.login(self.code(9), node=number % 2, terms=terms))
        delays = []
        for _ in range(9):
            delays.append((await outcome(self.login(self.code()))).retry_after_seconds)
            await self.advance(delays[-1])
            await self.refused(AuthenticationFailed, self.login(self.code(9)))
        assert delays == [min(FIRST_DELAY_SECONDS * 2**n, MAX_DELAY_SECONDS) for n in range(9)]
        await self.login(recovery_codes[0])
        assert await self.login(self.code())

    async def test_wrong_codes_count_like_wrong_passwords_but_the_prompt_does_not(self):
        await self.enable()
        self.nodes[0].set_limit(2)
        for _ in range(2):
            await self.refused(CodeRequired, self.login())
            await self.refused(AuthenticationFailed, self.login("not-a-recovery-code"))
        await self.refused(RateLimited, self.login(self.code(), terms=SessionTerms("192.0.2.99")))

    async def test_a_refusal_as_busy_is_a_failed_attempt(self):
        self.nodes[0].set_limit(1)
        with mock.patch.object(QuickPasswords, "matches", side_effect=ServerBusy("busy")):
            await self.refused(ServerBusy, self.login())
            await self.refused(RateLimited, self.login())

    async def test_recovery_codes(self):
        old = await self.enable()
        assert len(set(old)) == codes.RECOVERY_CODES
        await self.login(old[0].upper().replace("-", " "))
        await self.refused(AuthenticationFailed, self.login(old[0]))
        await self.login(old[2])
        new = await self.factors.replace_recovery_codes("dora", await self.dora())
        await self.refused(AuthenticationFailed, self.login(old[1]))
        await self.login(new[1])
        stored = (await self.record()).value
        assert not [each for each in (SECRET, *new, *map(codes.normalized, new)) if each.encode() in stored]
        assert pyotp.HOTP(SECRET).byte_secret() not in stored

    async def test_a_disabled_user_keeps_their_recovery_codes(self):
        first, *_ = await self.enable()
        await self.done(self.accounts.change("dora", partial(replace, is_disabled=True)))
        await self.refused(AuthenticationFailed, self.login(first))
        assert len((await self.dora()).second_factor.recovery_digests) == 10

    async def test_a_lost_master_secret_leaves_the_recovery_codes(self):
        recovery_codes = await self.enable()
        self.factors.masters = [b"another secret"]
        assert "use a recovery code" in (await outcome(self.login(self.code()))).message
        await self.refused(CodeRequired, self.login())
        assert await self.login(recovery_codes[0])

    async def test_a_restore_reports_a_lost_master_secret(self):
        await self.enable()
        for secret, expected in (("first secret", []), ("another secret", [True])):
            config = Config(auth=AuthConfig(single_use_link_secret=(Secret(secret),)))
            problems = await secret_problems(self.store, config, Path(self.mktemp()), NO_KEYS, self.now())
            assert ["1 second factor will" in each for each in problems] == expected

    async def test_a_sign_in_moves_the_factor_to_the_first_master_secret(self):
        await self.enable()
        self.factors.masters = [b"new secret", b"first secret"]
        await self.login(self.code())
        self.factors.masters = [b"new secret"]
        assert await self.login(self.code(1))


class TestInvitations(SignInCase):
    async def invite(self):
        return (await self.invitations.issue("dora"))[0]

    def accept(self, token, password="the new password", code=None, node=0):
        return self.nodes[node].sign_in_with_invitation(TERMS, token, password, code)

    async def test_accepting_sets_the_password_once(self):
        old, token = await self.login(), await self.invite()
        assert token.partition(".")[2].encode() not in (await self.record()).value
        await self.refused(BadRequest, self.accept(token, "short"))
        session = await self.done(self.accept(token))
        assert (await self.is_accepted(session.token), await self.is_accepted(old.token)) == (True, False)
        await self.refused(AuthenticationFailed, self.accept(token, "another password"))
        assert await self.login(password="the new password")

    async def test_concurrent_requests_accept_it_once(self):
        token = await self.invite()
        assert await self.race(self.accept(token), self.accept(token, node=1)) == ["AuthenticationFailed", "NewKey"]

    async def test_what_ends_it(self):
        for end in (
            self.invite,
            lambda: self.invitations.revoke("dora"),
            lambda: self.advance(INVITATION_SECONDS),
            lambda: self.done(self.accounts.keys.rotate("dora", now=True)),
            lambda: self.done(self.accounts.remove("dora")),
        ):
            token = await self.invite()
            await self.invitations.find(token)
            await end()
            await self.refused(AuthenticationFailed, self.invitations.find(token))
        await self.done(self.accounts.add("dora", may_reuse=True))
        for refused in (token, "", ".", "dora.", "\0/.x"):
            await self.refused(AuthenticationFailed, self.accept(refused))

    async def test_it_ends_with_its_senders_role(self):
        await self.accounts.add("ada", lambda user: replace(user, is_admin=True))
        token, _ = await self.invitations.issue("dora", by="ada")
        assert (await self.invitations.find(token))[0] == "dora"
        for changes in ({"is_admin": False}, {"is_admin": True, "is_disabled": True}):
            await self.done(self.accounts.change("ada", partial(replace, **changes)))
            await self.refused(AuthenticationFailed, self.invitations.find(token))
        await self.done(self.accounts.remove("ada"))
        await self.done(self.accounts.add("ada", lambda user: replace(user, is_admin=True), may_reuse=True))
        await self.refused(AuthenticationFailed, self.invitations.find(token))

    async def test_a_disabled_user_is_not_invited(self):
        await self.set("dora", is_disabled=True)
        await self.refused(Conflict, self.invite())

    async def test_it_does_not_bypass_the_second_factor(self):
        await self.enable()
        token = await self.invite()
        await self.refused(CodeRequired, self.accept(token))
        await self.refused(AuthenticationFailed, self.accept(token, code=self.code(9)))
        assert (await self.dora()).password == f"hash of {PASSWORD}"
        assert isinstance(await self.done(self.accept(token, code=self.code())), NewKey)
        await self.refused(CodeRequired, self.login(password="the new password"))

    async def test_wrong_tokens_are_limited(self):
        self.nodes[0].set_limit(1)
        await self.refused(AuthenticationFailed, self.accept("dora.0"))
        await self.refused(RateLimited, self.accept("dora.1"))


class TestSessions(SignInCase):
    async def listed(self):
        return [each.name for each in await self.accounts.sessions.of_user("dora")]

    async def test_only_the_users_valid_sessions_are_listed(self):
        await self.login()
        await self.done(self.accounts.sessions.end_all("dora", None))
        await self.advance(1)
        short = await self.login()
        await self.advance(1)
        long = await self.login(terms=SessionTerms(seconds=2 * SESSION_SECONDS))
        eve = (await self.accounts.add("eve", lambda user: user.without_sessions())).user
        foreign = await self.accounts.keys.create_session("eve", eve, root_tag=None)
        assert await self.listed() == [long.id, short.id]
        await self.refused(NotFound, self.accounts.sessions.end("dora", foreign.id))
        await self.advance(SESSION_SECONDS)
        assert await self.listed() == [long.id]

    async def assert_changes_nothing(self, caller, error=AuthenticationFailed):
        token = CALLER.set(caller)
        for change in (
            partial(self.accounts.change, "dora", partial(replace, is_admin=True, is_disabled=False)),
            partial(self.accounts.add, "erin"),
            partial(self.accounts.keys.create, "dora"),
            partial(self.accounts.groups.add, "team", ()),
        ):
            with pytest.raises(error):
                await change()
        CALLER.reset(token)

    async def test_a_demoted_administrator_who_is_still_cached_changes_nothing(self):
        await self.done(self.accounts.change("dora", partial(replace, is_admin=True)))
        caller = await self.filesystem.users.resolve("dora", (await self.dora()).keys[0])
        await self.done(self.other.accounts.change("dora", partial(replace, is_admin=False)))
        await self.assert_changes_nothing(caller, PermissionDenied)

    async def test_an_ended_session_that_is_still_cached_changes_nothing(self):
        sessions = self.other.accounts.sessions
        for end in (lambda _: sessions.end_all("dora", None), lambda key_id: sessions.end("dora", key_id)):
            session = await self.login()
            caller = await self.filesystem.users.resolve("dora", session.id)
            ending = started(end(session.id))
            await self.idle()
            assert await self.filesystem.users.resolve("dora", session.id) == caller
            await self.assert_changes_nothing(caller)
            await self.advance(2)
            await ending

    async def test_neither_does_a_key_that_was_rotated_or_whose_user_was_disabled(self):
        rotate = partial(self.other.accounts.keys.rotate, "dora", True)
        disable = partial(self.other.accounts.change, "dora", partial(replace, is_disabled=True))
        for end in (rotate, disable):
            caller = await self.filesystem.users.resolve("dora", (await self.dora()).keys[0])
            ending = started(end())
            await self.idle()
            await self.assert_changes_nothing(caller)
            await self.advance(2)
            await ending

    async def test_ending_the_others_spares_only_a_valid_session(self):
        own, other = await self.login(), await self.login()
        principal = await self.sign_in(other.token)
        await self.done(self.accounts.sessions.end_all("dora", own.id))
        assert (await self.is_accepted(own.token), await self.is_accepted(other.token)) == (True, False)
        await self.refused(AuthenticationFailed, self.accounts.sessions.current(principal))
        await self.done(self.accounts.sessions.end_all("dora", other.id))
        assert await self.listed() == []


@pytest.mark.parametrize(
    ("user_agent", "device"),
    [
        ("Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0", "Firefox on Linux"),
        ("Mozilla/5.0 (iPhone; CPU iPhone OS 18_0 like Mac OS X) Version/18.0 Safari/604.1", "Safari on iPhone"),
        ("Mozilla/5.0 (Linux; Android 10; K) Chrome/140.0.0.0 Mobile Safari/537.36", "Chrome on Android"),
        ("Mozilla/5.0 (Windows NT 10.0) Chrome/140.0.0.0 Safari/537.36 Edg/140.0.0.0", "Edge on Windows"),
        ("curl/8.14.1", "curl"),
        ("x" * 1000, "x" * 40),
        ("<b>\x1b[2J", ""),
    ],
)
def test_devices(user_agent, device):
    assert device_of(user_agent) == device
