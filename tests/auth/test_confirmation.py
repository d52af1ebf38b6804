"""The proof of identity before a session creates a key, and the revocation of all keys and links."""

import json
from unittest import mock

from msgspec.structs import replace

from callfs.auth.printed_guard import PrintedGuard
from callfs.auth.signing_secrets import SigningSecrets
from callfs.errors import AuthenticationFailed, BadRequest, NotFound, PermissionDenied, RateLimited
from callfs.fs.accounts.keys import SessionTerms
from callfs.fs.accounts.sessions import CONFIRMATION_SECONDS
from callfs.metadata.accounts import Confirmation, Identity
from callfs.model import Level, Principal
from callfs.web.login.oidc_routes import OidcResource
from callfs.web.login.password_routes import PasswordResource
from callfs.web.login.session_routes import SessionListResource
from callfs.web.rest.accounts.keys import KeyResource
from tests.auth.test_attempts import PASSWORD, QuickPasswords, SignInCase
from tests.support.engine import ADMIN, ALICE
from tests.support.routes import MemoryBody, made_request

OF_WEB_UI = SessionTerms(confirmation=Confirmation("password"))


def request(credential, **body):
    user = credential.key.user
    principal = Principal(user).with_key(credential.id, Level.MANAGE)
    content = MemoryBody(json.dumps(body).encode())
    return made_request("POST", principal=principal, captured={"name": user}, body=content)


class TestConfirmation(SignInCase):
    async def setUp(self):
        await super().setUp()
        self.passwords = PasswordResource(self.filesystem, QuickPasswords(), self.nodes[0], PrintedGuard())

    def confirm(self, session, password=PASSWORD, **fields):
        return self.passwords.confirm(request(session, password=password, **fields))

    async def needs(self, credential):
        """Create a key on the other node. Return ``None``, or the proof that it demands."""
        try:
            await KeyResource(self.other, SigningSecrets()).create(request(credential))
        except PermissionDenied as error:
            return error.details["needs"]
        return None

    async def test_a_proof_holds_for_one_session_and_a_short_time(self):
        session, other = await self.login(terms=OF_WEB_UI), await self.login(terms=OF_WEB_UI)
        await self.refused(PermissionDenied, self.confirm(session, "wrong"))
        assert await self.needs(session) == "password"
        await self.confirm(session)
        assert (await self.needs(session), await self.needs(other)) == (None, "password")
        await self.advance(CONFIRMATION_SECONDS + 1)
        assert await self.needs(session) == "password"

    async def test_programs_need_no_proof(self):
        session, key = await self.login(), await self.accounts.keys.create("dora", Level.MANAGE)
        await self.confirm(session)
        await self.refused(BadRequest, self.confirm(key))
        await self.advance(CONFIRMATION_SECONDS + 1)
        assert (await self.needs(session), await self.needs(key)) == (None, None)

    async def test_a_second_factor_is_part_of_the_proof(self):
        used, *_ = await self.enable()
        session = await self.login(used, terms=OF_WEB_UI)
        for code in (None, used):
            await self.refused(PermissionDenied, self.confirm(session, code=code))
        assert await self.needs(session) == "password"
        await self.confirm(session, code=self.code())
        assert await self.needs(session) is None

    async def test_failures_share_the_limit_of_sign_ins(self):
        self.nodes[0].set_limit(2)
        session = await self.login(terms=OF_WEB_UI)
        for _ in range(2):
            await self.refused(PermissionDenied, self.confirm(session, "wrong"))
        await self.refused(RateLimited, self.confirm(session))
        await self.refused(RateLimited, self.login())

    async def test_the_root_password_is_a_proof(self):
        session = await self.login(terms=OF_WEB_UI)
        with mock.patch("callfs.auth.root_password.RootPassword.matches", return_value=True):
            await self.confirm(session, "the root password")
        assert await self.needs(session) is None

    async def test_single_sign_on_must_be_recent(self):
        """Neither a first password nor a renewal of the session gets around that."""
        user = (await self.accounts.add("erin")).user
        terms = SessionTerms(confirmation=Confirmation("provider"))
        session = await self.nodes[0].open_session(terms, "erin", user, "oidc", root_tag=None)
        assert await self.needs(session) is None
        await self.advance(CONFIRMATION_SECONDS + 1)
        await self.refused(PermissionDenied, self.passwords.set_password(request(session, password=PASSWORD)))
        renewed = await self.accounts.sessions.renew(session.key, user)
        assert (await self.needs(session), await self.needs(renewed)) == ("provider", "provider")

    async def test_an_ended_session_creates_no_key(self):
        session = await self.login(terms=OF_WEB_UI)
        await self.confirm(session)
        await self.done(self.accounts.sessions.end("dora", session.id))
        await self.refused(AuthenticationFailed, self.needs(session))


class TestRevocation(SignInCase):
    async def test_all_keys_but_the_callers_are_revoked(self):
        key = await self.accounts.keys.create("dora", Level.MANAGE)
        assert len(await self.accounts.keys.of_user("dora")) == 2
        await self.done(SessionListResource(self.filesystem).revoke_keys(request(key)))
        assert [each.name for each in await self.accounts.keys.of_user("dora")] == [key.id]

    async def test_only_the_links_of_that_user_end(self):
        links, resource = self.filesystem.links, SessionListResource(self.filesystem)
        await self.put("/file")
        for principal in (ALICE, Principal("dora")):
            await links.issue(principal, "/file", 60)
        await resource.revoke_links(request(await self.login()))
        unknown = made_request("DELETE", principal=ADMIN, captured={"name": "*"})
        await self.refused(NotFound, resource.revoke_links(unknown))
        assert [each.link.created_by async for each in links.usable_links(ADMIN, True)] == ["alice"]

    async def test_detaching_an_identity_ends_the_sessions(self):
        identity = Identity("https://provider.example", "1")
        await self.done(self.accounts.change("dora", lambda user: replace(user, identity=identity)))
        await self.login()
        assert len(await self.accounts.sessions.of_user("dora")) == 1
        resource = OidcResource(self.filesystem, None, self.nodes[0])
        await self.done(resource.detach(made_request("DELETE", principal=ADMIN, captured={"name": "dora"})))
        assert await self.accounts.sessions.of_user("dora") == []
