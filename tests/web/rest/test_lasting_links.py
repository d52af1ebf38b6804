"""Long and unlimited links, the permissions that links take from their creators, and browsing."""

import base64
import html
import io
import re
from unittest import mock
from zipfile import ZipFile

import pytest
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from callfs.auth.rate_limit import RateLimiter
from callfs.errors import FileNotFound, LinkNotFound, MetadataUnavailable, RateLimited
from callfs.fs.links import allowance, shared
from callfs.fs.links.tokens import LinkTokens
from callfs.fs.types import MoveRequest
from callfs.model import Level, Principal, Quota
from callfs.web.links.guard import LinkLimits
from tests.support.engine import ADMIN, ALICE, BOB, settled
from tests.support.routes import MemoryBody
from tests.web.rest.test_link_transfers import HTML, TransferCase

DAY = 86_400
FILE = "/d/a <b>.txt"


class LinkCase(TransferCase):
    async def order(self, principal=ALICE, path=FILE, **terms):
        await self.advance(1)
        body = {"path": path, "expiry_seconds": 60, **terms}
        return await self.send("POST", "/v1/links/generate", body, principal=principal)

    async def status(self, token, suffix=""):
        return (await self.fetch(token, suffix)).status

    async def listed(self, principal=ALICE):
        return (await self.send("GET", "/v1/links", principal=principal)).json()["links"]

    async def key(self, user="alice", **limits):
        """Return the principal of a new stored key."""
        created = await self.filesystem.accounts.keys.create(user, **limits)
        return await self.filesystem.users.resolve(user, created.id)

    async def settle(self, change):
        """Run a change of accounts, which waits on the clock after its commit."""
        timers = set(self.clock.getDelayedCalls())
        running = Deferred.fromCoroutine(change)
        await settled(lambda: running.called or bool(set(self.clock.getDelayedCalls()) - timers))
        await self.advance(2)
        return await running


class TestLifetime(LinkCase):
    async def test_a_year(self):
        token = await self.token(expiry_seconds=365 * DAY, max_uses=2)
        self.clock.advance(364 * DAY)
        assert await self.status(token) == 200
        self.clock.advance(DAY)
        assert await self.status(token) == 410

    async def test_a_lower_limit_shortens_existing_links(self):
        token = await self.token(expiry_seconds=30 * DAY, max_uses=2)
        (before,) = await self.listed()
        self.filesystem.links.lifetime.max_seconds = 100
        assert (await self.listed())[0]["expires_at"] < before["expires_at"]
        assert await self.status(token) == 200
        assert "1 to 100" in (await self.order(expiry_seconds=101)).json()["message"]
        await self.advance(100)
        assert (await self.status(token), await self.listed()) == (410, [])

    async def test_unlimited_uses_take_no_claims(self):
        token, inbox = await self.token(max_uses=0), await self.token("/d", kind="upload", max_uses=0)
        assert await self.filesystem.links.begin_use(await self.filesystem.links.find(token)) is None
        assert [await self.status(token) for _ in range(3)] == [200] * 3
        assert (await self.send("HEAD", f"/download/{token}")).status == 200
        assert (await self.send("PUT", f"/download/{inbox}/new", b"x")).status == 201
        assert [(each["max_uses"], each["uses"]) for each in await self.listed()] == [(0, 0)] * 2

    async def test_number_of_lasting_links(self):
        self.patch_value(allowance, "MAX_LASTING_LINKS", 2)
        statuses = [
            (await self.order(**terms)).status for terms in ({}, {"max_uses": 0}, {"expiry_seconds": DAY + 1})
        ]
        statuses += [(await self.order(**terms)).status for terms in ({"max_uses": 0}, {"expiry_seconds": DAY})]
        assert statuses == [201, 201, 201, 409, 201]
        await self.advance(60)
        assert (await self.order(max_uses=0)).status == 201

    async def test_the_links_of_another_node_are_counted_later(self):
        self.patch_value(allowance, "MAX_LASTING_LINKS", 3)
        self.patch_value(allowance, "RECOUNT_LINKS", 2)
        other = shared.SharedLinks(self.filesystem.context, LinkTokens([b"secret"]), lambda name, handler: handler)
        assert (await self.order(max_uses=0)).status == 201
        await other.issue(ALICE, FILE, 2 * DAY)
        assert [(await self.order(max_uses=0)).status for _ in range(2)] == [201, 409]
        await other.revoke_of("alice")
        with mock.patch.object(shared.SharedLinks, "unexpired", side_effect=MetadataUnavailable("down")):
            assert (await self.order(max_uses=0)).status == 409
            await self.advance(allowance.RECOUNT_SECONDS)
            assert (await self.order(max_uses=0)).status == 503
        assert (await self.order(max_uses=0)).status == 201

    def patch_value(self, target, name, value):
        self.addCleanup(setattr, target, name, getattr(target, name))
        setattr(target, name, value)


class TestRateLimits(LinkCase):
    """The clock stands still during each burst."""

    async def burst(self, **terms):
        token = (await self.order(**terms)).json()["token"]
        return [(await self.send("GET", f"/download/{token}")).status for _ in range(7)]

    async def test_only_unlocked_unlimited_links_are_exempt(self):
        assert await self.burst(max_uses=0) == [200] * 7
        assert await self.burst(max_uses=100) == [200] * 5 + [429] * 2
        assert await self.burst(max_uses=0, password="secret") == [403] * 5 + [429] * 2

    async def test_a_changed_limit_exempts_nothing(self):
        self.download_limit.replace(10, 6)
        assert await self.burst(max_uses=0) == [200] * 6 + [429]

    async def test_creation(self):
        for burst, uses, created in ((20, 0, 24), (20, 1, 20), (21, 0, 21)):
            self.generate_limit.replace(100, burst)
            await self.advance(1)
            body = {"path": FILE, "expiry_seconds": 60, "max_uses": uses}
            statuses = [(await self.send("POST", "/v1/links/generate", body)).status for _ in range(24)]
            assert statuses == [201] * created + [429] * (24 - created)

    async def test_guesses_spare_valid_links_and_cause_few_lookups(self):
        strict, large = RateLimiter(10, 5), RateLimiter(200, 30)
        limits = LinkLimits(strict, strict, RateLimiter, self.clock.seconds, self.counted, large)
        guess = mock.AsyncMock(side_effect=LinkNotFound("unknown"))
        for number in range(100):
            with pytest.raises(LinkNotFound if number < 5 else RateLimited):
                await limits.admit_use("client", guess, bool)
            if number == 20:
                assert await limits.admit_use("client", mock.AsyncMock(return_value="link"), bool) == "link"
        assert guess.await_count == 35


class TestLevels(LinkCase):
    async def test_required_levels(self):
        orders = (
            {},
            {"path": "/d", "kind": "upload"},
            {"max_uses": 0},
            {"expiry_seconds": DAY + 1},
            {"path": "/d", "kind": "upload", "max_uses": 0},
        )
        for principal, allowed in (
            (await self.key(level=Level.WRITE, path="/other"), 0),
            (await self.key(level=Level.READ), 1),
            (await self.key(level=Level.APPEND), 2),
            (BOB, 2),
            (await self.key(level=Level.WRITE, path="/d"), 5),
        ):
            statuses = [(await self.order(principal, **terms)).status for terms in orders]
            assert statuses == [201] * allowed + [403] * (5 - allowed), principal

    async def test_ancestors_of_the_keys_path_cannot_be_shared(self):
        assert (await self.order(await self.key(path="/d"), "/", kind="download")).status == 403

    async def test_links_follow_grants_and_groups(self):
        accounts, grants = self.filesystem.accounts, self.filesystem.grants
        await self.patch("/d", {"mode": "0700"})
        await self.settle(accounts.groups.add("team", ["bob"]))
        await grants.change(ALICE, "/d", {"group:team": Level.WRITE})
        bob = await self.filesystem.users.resolve("bob")
        tokens = [await self.token(principal=bob, max_uses=uses) for uses in (9, 0)]
        assert [await self.status(each) for each in tokens] == [200, 200]
        await grants.change(ALICE, "/d", {"group:team": Level.READ})
        assert [await self.status(each) for each in tokens] == [200, 404]
        await self.settle(accounts.groups.remove_members("team", ["bob"]))
        assert [await self.status(each) for each in tokens] == [404, 404]

    async def test_links_end_with_their_key_but_not_with_a_session(self):
        keys, key = self.filesystem.accounts.keys, await self.key(path="/d")
        session = await keys.create_session("alice", await self.filesystem.accounts.get("alice"), root_tag=None)
        signed_in = await self.filesystem.users.resolve("alice", session.id)
        tokens = [await self.token(principal=each, max_uses=9) for each in (key, signed_in)]
        for key_id in (key.key_id, session.id):
            await self.settle(keys.revoke(key_id))
        assert [await self.status(each) for each in tokens] == [404, 200]
        assert len(await self.listed()) == 1

    async def test_target_moved_out_of_the_keys_path(self):
        token = await self.token(principal=await self.key(path="/d"))
        await self.patch(FILE, {"destination": "/elsewhere"})
        assert await self.status(token) == 404

    async def test_a_promotion_does_not_extend_links(self):
        await self.send("PUT", "/v1/files/bobs/file", b"x", principal=BOB)
        before = await self.token("/bobs/file")
        await self.patch("/bobs", {"mode": "0700"}, principal=BOB)
        promoted = Principal("alice", is_admin=True)
        self.filesystem.replace_users([promoted, BOB], clean_up=True)
        after = await self.token("/bobs/file", promoted)
        assert [await self.status(each) for each in (before, after)] == [404, 200]

    async def test_limited_keys_list_and_revoke_only_what_they_cover(self):
        await self.upload("/e/x")
        reader, writer = await self.key(level=Level.READ), await self.key(path="/e")
        for path, principal in ((FILE, ALICE), ("/e/x", ALICE), (FILE, reader)):
            await self.token(path, principal)
        ids = [each["id"] for each in await self.listed()]
        for key, own in ((reader, ids[2]), (writer, ids[1])):
            assert [each["id"] for each in await self.listed(key)] == [own]
            revoked = [
                (await self.send("DELETE", f"/v1/links/{each}", principal=key)).status for each in (ids[0], own)
            ]
            assert revoked == [403, 204]

    async def test_creator_disabled_during_an_upload(self):
        case, accounts = self, self.filesystem.accounts
        await accounts.add("dora")
        token = await self.token("/d", await self.filesystem.users.resolve("dora"), kind="upload")

        class Body(MemoryBody):
            async def __anext__(self):
                if not self.taken:
                    await case.settle(accounts.change("dora", lambda user: replace(user, is_disabled=True)))
                return await super().__anext__()

        assert (await self.send("PUT", f"/download/{token}/new", Body(b"late"))).status == 404
        assert (await self.get("/d/new")).status == 404

    async def test_uploads_keep_the_creators_quota(self):
        quota = Quota(bytes=5)
        await self.settle(self.filesystem.accounts.change("carol", lambda user: replace(user, quota=quota)))
        token = await self.token("/d", await self.filesystem.users.resolve("carol"), kind="upload")
        creator = (await self.filesystem.links.find(token)).creator
        assert (creator.quota, creator.is_admin) == (quota, False)


class TestBrowsing(LinkCase):
    async def setUp(self):
        await super().setUp()
        await self.upload("/d/sub/ü #?.txt", b"nested")
        await self.upload("/outside", b"outside")
        for path, mode in (("/d/bob-file", "0600"), ("/d/bob-dir/", "0700")):
            await self.send("POST", f"/v1/files{path}", principal=BOB)
            await self.patch(path, {"mode": mode}, principal=BOB)
        await self.send("PUT", "/v1/files/d/bob-dir/inner", b"x", principal=BOB)
        self.link = await self.token("/d", kind="download", max_uses=2)

    async def test_listing(self):
        listing = (await self.fetch(self.link, "/")).json()
        assert listing["path"] == "/"
        assert [(each["name"], each["type"]) for each in listing["items"]] == [
            ("a <b>.txt", "file"),
            ("sub", "directory"),
        ]
        assert set(listing["items"][0]) == {"name", "type", "size", "mtime"}
        assert (await self.fetch(self.link, "/sub")).json()["items"][0]["name"] == "ü #?.txt"

    async def test_cursors_reveal_only_listed_names(self):
        cursor = (await self.fetch(self.link, "/?limit=1")).json()["next_cursor"]
        assert base64.urlsafe_b64decode(cursor + "==")[8:] == b"a <b>.txt"
        rest = (await self.fetch(self.link, f"/?limit=1&cursor={cursor}")).json()
        assert ([each["name"] for each in rest["items"]], "next_cursor" in rest) == (["sub"], False)

    async def test_a_very_large_directory_is_sorted_in_parts(self):
        for number in range(8, 13):
            await self.upload(f"/d/many/{number}", b"x")
        query, pages = "?limit=2", []
        with mock.patch("callfs.web.links.browse.MAX_LIMIT", 3):
            while query:
                page = (await self.fetch(self.link, f"/many/{query}", **HTML)).body.decode()
                assert "in this part of the folder" in page
                pages.append(re.findall(r"<bdi>(\d+)</bdi>", page))
                following = re.search(r'rel="next" href="[^?]*(.*?)"', page)
                query = following and html.unescape(following[1])
        assert pages == [["10", "11"], ["12"], ["8", "9"]]

    async def test_unreadable_entries_look_like_missing_ones(self):
        for name in ("bob-file", "bob-dir", "bob-dir/inner", "missing", "a%20%3Cb%3E.txt/"):
            answer = await self.fetch(self.link, f"/{name}")
            assert (answer.status, answer.code, b"/d/" in answer.body) == (404, "NOT_FOUND", False)
        assert b"bob-" not in (await self.fetch(self.link, **HTML)).body
        assert b"bob-" not in (await self.fetch(self.link)).body

    async def test_paths_stay_inside(self):
        for path in ("/../outside", "/sub/../../outside", "/%2e%2e/outside", "/..%2foutside", "//outside"):
            assert await self.status(self.link, path) in (400, 404), path

    async def test_another_directory_at_the_same_path(self):
        found = await self.filesystem.links.find(self.link)
        await self.filesystem.session(ADMIN).move(MoveRequest(source="/d", destination="/moved"))
        await self.upload("/d/new")
        await self.refused(FileNotFound, self.filesystem.links.locate(found, "/new"))

    async def test_each_file_or_archive_is_one_use(self):
        for _ in range(3):
            assert await self.status(self.link, "/sub/") == 200
        name = "/sub/%C3%BC%20%23%3F.txt"
        assert b"Download" in (await self.fetch(self.link, name, **HTML)).body
        assert (await self.send("HEAD", f"/download/{self.link}{name}")).response.content_length == 6
        parts = [(await self.fetch(self.link, name, Range=f"bytes={each}")).body for each in ("0-2", "3-")]
        assert b"".join(parts) == b"nested"
        archive = await self.fetch(self.link, "/sub/?archive=zip")
        assert ZipFile(io.BytesIO(archive.body)).namelist() == ["sub/", "sub/ü #?.txt"]
        assert await self.status(self.link, "/") == 410

    async def test_names_are_text(self):
        page = (await self.fetch(self.link, "/", **HTML)).body.decode()
        assert "<b>" not in page
        assert f'href="../../download/{self.link}/a%20%3Cb%3E.txt?download=true"><bdi>a &lt;b&gt;.txt' in page

    async def test_password(self):
        token = await self.token("/d", kind="download", password="right")
        assert await self.status(token, "/sub/") == 403
        assert b"sub" not in (await self.fetch(token, "/", **HTML)).body
        assert (await self.post(f"{token}/sub/", "wrong")).status == 403
        assert (await self.post(f"{token}/sub/", "right", **HTML)).headers["Location"] == f"/download/{token}/sub"
        answer = await self.post(f"{token}/sub/", "right")
        cookie = answer.headers["Set-Cookie"].partition(";")[0]
        assert (await self.fetch(token, "/sub/", Cookie=cookie)).json() == answer.json()

    async def test_other_links_cannot_be_browsed(self):
        tokens = [await self.token(), await self.token("/d", kind="upload")]
        assert [await self.status(each, path) for each in tokens for path in ("/", "/sub/")] == [403] * 4
