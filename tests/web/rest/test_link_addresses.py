"""Getting the address of a link again."""

from unittest import mock

import msgspec

from callfs.fs.links.tokens import parse_token, token_hash
from callfs.model import Level
from tests.support.engine import ADMIN, ALICE, BOB
from tests.web.rest.test_lasting_links import FILE, LinkCase

SECRET = b"a secret of the links"


def id_of(token):
    return token_hash(parse_token(token)[0]).hex()


class TestAddresses(LinkCase):
    def recall(self, token, principal=ALICE):
        return self.send("POST", f"/v1/links/{id_of(token)}/address", principal=principal)

    async def test_the_creator_gets_the_same_address(self):
        for terms in ({}, {"password": "secret"}, {"path": "/d", "kind": "upload"}):
            created = (await self.order(**terms)).json()
            again = await self.recall(created["token"])
            assert (again.json(), again.headers["Cache-Control"]) == (created, "no-store")

    async def test_nobody_else_does(self):
        token = await self.token()
        for principal in (BOB, ADMIN):
            assert (await self.recall(token, principal)).status == 404

    async def test_a_key_gets_no_link_that_would_outlast_or_exceed_it(self):
        await self.filesystem.accounts.add("dana")
        await self.put("/d/shared")
        full = await self.key("dana", level=Level.MANAGE)
        token = (await self.order(full, "/d/shared")).json()["token"]
        for limits in (
            {"level": Level.READ},
            {"level": Level.MANAGE, "path": "/d"},
            {"level": Level.MANAGE, "seconds": 9999},
        ):
            key = await self.key("dana", **limits)
            assert (await self.recall(token, key)).status == 403
            own = (await self.order(key, "/d/shared")).json()["token"]
            assert [(await self.recall(own, each)).json()["token"] for each in (key, full)] == [own, own]

    async def test_a_link_that_does_not_work_has_no_address(self):
        used, expired, deleted = (
            await self.token(),
            await self.token(expiry_seconds=60),
            await self.token(expiry_seconds=600),
        )
        assert await self.status(used) == 200
        assert (await self.recall(used)).status == 410
        await self.advance(60)
        assert (await self.recall(expired)).status == 410
        await self.filesystem.session(ALICE).remove(FILE)
        assert (await self.recall(deleted)).status == 404

    async def test_the_store_alone_yields_no_address(self):
        token = await self.token()
        random, signature = parse_token(token)
        link = await self.store.get_link(token_hash(random))
        stored = msgspec.msgpack.encode(link)
        assert not any(part in stored for part in (random, signature, token.encode()[:20]))
        self.filesystem.replace_link_secrets((b"a new secret", SECRET))
        assert (await self.recall(token)).json()["token"] == token
        self.filesystem.replace_link_secrets((b"a new secret",))
        assert (await self.recall(token)).status == 409

    async def test_a_link_without_a_salt_works_but_has_no_address(self):
        apply = self.store.apply
        with mock.patch.object(
            self.store, "apply", lambda command: apply(msgspec.structs.replace(command, more=msgspec.UNSET))
        ):
            token = await self.token()
        assert "create a new link" in (await self.recall(token)).json()["message"]
        assert await self.status(token) == 200
