"""Refusals of links, sessions and WebDAV that no other check would make in their place."""

from types import SimpleNamespace

from msgspec.structs import replace

from callfs.auth.printed_guard import PrintedGuard
from callfs.errors import Conflict, PermissionDenied
from callfs.model import Level, Principal
from callfs.web.login.password_routes import PasswordResource
from callfs.web.ui.resource import SessionResource
from tests.support.engine import ALICE, BOB, EngineCase
from tests.support.routes import MemoryBody, made_request
from tests.web.rest.test_link_transfers import TransferCase
from tests.web.webdav.case import WebdavCase


class TestLinks(TransferCase):
    async def test_a_link_in_use_reveals_nothing(self):
        token, links = await self.token(), self.filesystem.links
        use = await links.begin_use(await links.find(token))
        answers = [await self.send("HEAD", f"/download/{token}"), await self.fetch(token, "?thumbnail=256")]
        use.end(completed=False)
        await self.filesystem.wait_for_background_tasks()
        assert [each.status for each in answers] == [410, 410]

    async def test_a_limited_key_cannot_discover_the_link_of_another_user(self):
        await self.token()
        (link,) = (await self.send("GET", "/v1/links")).json()["links"]
        answer = await self.send("DELETE", f"/v1/links/{link['id']}", principal=BOB.with_key("key", Level.READ))
        assert answer.status == 404

    async def test_a_reader_is_told_the_level_that_an_upload_link_needs(self):
        await self.filesystem.grants.set_others_may_create(ALICE, "/d", False)
        order = {"path": "/d", "expiry_seconds": 60, "kind": "upload"}
        answer = await self.send("POST", "/v1/links/generate", order, principal=BOB)
        assert b"requires the append level" in answer.body


class TestSessions(EngineCase):
    async def test_a_principal_without_a_cookie_is_refused(self):
        resource = SessionResource(SimpleNamespace(cookie=lambda *_: None), self.now)
        await self.refused(PermissionDenied, resource.begin(made_request("POST")))

    async def test_a_first_password_does_not_replace_one_that_was_set_meanwhile(self):
        async def hashed(password):
            return "mine"

        async def change(name, function):
            function(replace(user, password="theirs"))

        user = (await self.filesystem.accounts.add("dora")).user
        self.patch(self.filesystem.accounts, "change", change)
        resource = PasswordResource(self.filesystem, SimpleNamespace(hash=hashed), None, PrintedGuard())
        body = MemoryBody(b'{"password": "a long enough password"}')
        request = made_request("PUT", principal=Principal("dora"), captured={"name": "dora"}, body=body)
        await self.refused(Conflict, resource.set_password(request))


class TestWebdav(WebdavCase):
    async def test_a_destination_may_not_overlap_its_source(self):
        await self.put("/a/b/file")
        for source, target, reason in (
            ("/a", "/", b"root"),
            ("/a", "/a/b", b"contains"),
            ("/a/b", "/a", b"contains"),
        ):
            answer = await self.dav("MOVE", source, to=target)
            assert (answer.status, reason in answer.body) == (403, True)
