"""What becomes of a link: only what a client has whole counts, and people get a page first."""

import io
from unittest import mock
from urllib.parse import quote, urlencode
from zipfile import ZipFile

from twisted.trial.unittest import TestCase

from callfs.errors import PeerUnavailable
from callfs.fs.links import passwords, shared
from callfs.fs.types import MoveRequest
from callfs.metadata.commands import SetDirectory
from callfs.metadata.decisions.link_uses import MAX_INTERRUPTED_SIZES
from callfs.metadata.history.policy import HistoryPolicy
from callfs.migrations.links import record_privacy
from callfs.model import Delivery, Principal
from callfs.web.links import resource
from callfs.web.links.guard import HASH_BURST
from callfs.web.messages import Policy
from tests.support.engine import ADMIN, ALICE, BOB, outcome
from tests.support.routes import Answer, MemoryBody, RouteCase

HTML = {"Accept": "text/html,application/xhtml+xml;q=0.9,*/*;q=0.8"}


class TransferCase(RouteCase):
    """A folder with a file, and links for them; the limits start afresh with every request."""

    async def setUp(self) -> None:  # type: ignore[override]
        await super().setUp()
        await self.upload("/d/a <b>.txt", b"content")

    async def token(self, path: str = "/d/a <b>.txt", principal: Principal = ALICE, **terms: object) -> str:
        """A new link's token."""
        await self.advance(1)
        order = {"path": path, "expiry_seconds": 3600, **terms}
        answer = await self.send("POST", "/v1/links/generate", order, principal=principal)
        assert answer.status == 201, answer.body
        return str(answer.json()["token"])

    async def fetch(self, token: str, query: str = "", taken: bool = True, **headers: str) -> Answer:
        """Come with a link."""
        await self.advance(1)
        return await self.send("GET", f"/download/{token}{query}", headers=headers, taken=taken)

    async def post(self, token: str, password: str, **headers: str) -> Answer:
        """Send a password."""
        body = urlencode({"password": password}).encode()
        return await self.send("POST", f"/download/{token}", body, headers)


class TestCounting(TransferCase):
    async def statuses(self, token, *ranges):
        return [(await self.fetch(token, Range=f"bytes={each}")).status for each in ranges]

    async def start(self, token, sent, length=7):
        """Begin a transfer that has sent some bytes."""
        line, links = Line(), self.filesystem.links
        use = await links.begin_use(await links.find(token), Delivery(length, 7, length == 7))
        use.watch(line)
        line.bytes_sent = sent
        return use

    async def interrupt(self, token, sent):
        (await self.start(token, sent)).end(completed=False)
        await self.filesystem.wait_for_background_tasks()

    async def test_resumed_download(self):
        """More may have been sent than has arrived."""
        for sent in (3, 7):
            token = await self.token()
            await self.interrupt(token, sent)
            assert await self.statuses(token, "3-4", "5-", "5-") == [206, 206, 410]

    async def test_download_resumed_many_times(self):
        token = await self.token()
        for _ in range(10):
            await self.interrupt(token, 7)
        assert await self.statuses(token, "3-", "3-") == [206, 410]

    async def test_an_interrupted_segment_can_be_repeated(self):
        token = await self.token()
        (await self.start(token, 4, length=4)).end(completed=False)
        await self.filesystem.wait_for_background_tasks()
        assert await self.statuses(token, "4-", "0-3", "0-3") == [206, 206, 410]

    async def test_interleaved_downloads(self):
        assert await self.statuses(await self.token(max_uses=2), "3-", "3-", "0-2", "0-2", "0-") == [206] * 4 + [
            410
        ]

    async def test_head_during_a_segmented_download(self):
        token = await self.token(max_uses=2)
        uses = [await self.start(token, 0, length=2) for _ in range(2)]
        assert (await self.send("HEAD", f"/download/{token}")).status == 200
        for use in uses:
            use.end(completed=False)
        await self.filesystem.wait_for_background_tasks()

    async def test_restarted_download(self):
        token = await self.token()
        for _ in range(2):
            await self.interrupt(token, 7)
        assert [(await self.fetch(token)).status for _ in range(2)] == [200, 410]

    async def test_segments_in_any_order(self):
        token = await self.token(max_uses=2)
        assert await self.statuses(token, *["-2", "0-1", "2-4"] * 2, "0-0") == [206] * 6 + [410]

    async def test_concurrent_segments_share_a_use(self):
        token = await self.token()
        use = await self.start(token, 0, length=4)
        assert await self.statuses(token, "3-", "4-") == [410, 206]
        use.end(completed=True)
        await self.filesystem.wait_for_background_tasks()
        assert await self.statuses(token, "0-0") == [410]

    async def test_all_but_the_last_byte(self):
        assert await self.statuses(await self.token(), *["0-5"] * 3) == [206, 206, 410]

    async def test_interruptions_are_limited(self):
        token = await self.token()
        for _ in range(MAX_INTERRUPTED_SIZES):
            await self.interrupt(token, 7)
        assert (await self.fetch(token)).code == "LINK_USED"

    async def test_transfers_that_are_taken_over_count(self):
        token, previous = await self.token(), None
        for _ in range(MAX_INTERRUPTED_SIZES):
            use = await self.start(token, 7)
            if previous is not None:
                previous.end(completed=False)
            previous = use
            for _ in range(6):
                await self.advance(1)
                await self.filesystem.wait_for_background_tasks()
        assert (await self.fetch(token)).code == "LINK_USED"
        previous.end(completed=False)

    async def test_several_uses(self) -> None:
        """As many as were ordered."""
        token = await self.token(max_uses=2)
        assert [(await self.fetch(token)).status for _ in range(3)] == [200, 200, 410]

    async def test_a_long_transfer(self) -> None:
        """It keeps the link for itself for as long as it takes."""
        token = await self.token()
        link = await self.filesystem.links.find(token)
        use = await self.filesystem.links.begin_use(link)
        for _ in range(10):
            await self.advance(10)
            assert (await self.fetch(token)).code == "LINK_USED"
        use.end(completed=False)
        assert (await self.fetch(token)).status == 200


class Line:
    """A transfer on a line that may be dead."""

    def __init__(self) -> None:
        self.taken = self.bytes_sent = 0
        self.was_aborted = False

    def acked_bytes(self) -> int:
        """What the client has taken."""
        return self.taken

    def abort(self) -> None:
        """It was ended."""
        self.was_aborted = True


class TestDeadLines(TransferCase):
    async def test_the_client_comes_back(self) -> None:
        """While bytes flow nobody else gets the link; after 5 s without any a new request takes it over."""
        token = await self.token()
        link = await self.filesystem.links.find(token)
        line = Line()
        use = await self.filesystem.links.begin_use(link)
        use.watch(line)
        for _ in range(20):
            line.taken += 1
            await self.advance(1)
        assert (await self.fetch(token)).code == "LINK_USED"
        for _ in range(6):
            await self.advance(1)
            await self.filesystem.wait_for_background_tasks()
        assert (await self.fetch(token, taken=False)).status == 200
        other = await self.filesystem.links.begin_use(link)
        assert not line.was_aborted
        await self.advance(1)
        await self.filesystem.wait_for_background_tasks()
        assert line.was_aborted
        other.end(completed=True)
        use.end(completed=False)
        await self.filesystem.wait_for_background_tasks()
        assert (await self.fetch(token)).code == "LINK_USED"


class TestForPeople(TransferCase):
    async def test_a_browser(self) -> None:
        """It gets a page with name, size and a button, which alone uses the link."""
        token = await self.token()
        for headers in (HTML, {"User-Agent": "Slackbot-LinkExpanding 1.0", "Accept": "*/*"}):
            page = await self.fetch(token, **headers)
            assert (page.status, page.response.policy) == (200, Policy.LINK)
            assert page.headers["Content-Type"] == "text/html; charset=utf-8"
            for text in (b"a &lt;b&gt;.txt", b"7 bytes", b'href="?download=true"'):
                assert text in page.body
            assert b"<b>" not in page.body
        assert (await self.fetch(token, "?download=true", **HTML)).body == b"content"
        gone = await self.fetch(token, "?download=true", **HTML)
        assert (gone.status, gone.headers["Content-Type"]) == (410, "text/html; charset=utf-8")
        assert b"This link has been used" in gone.body

    async def test_a_password(self) -> None:
        """Nothing is told without it; it goes by a form, and a browser keeps that it was right."""
        token = await self.token(password="s3cret ü")
        assert (await self.fetch(token)).code == "PERMISSION_DENIED"
        page = await self.fetch(token, **HTML)
        assert b'type="password"' in page.body
        assert b".txt" not in page.body
        assert (await self.post(token, "wrong", **HTML)).status == 403
        right = await self.post(token, "s3cret ü", **HTML)
        assert (right.status, right.headers["Location"]) == (303, f"/download/{token}")
        cookie, *marks = right.headers["Set-Cookie"].split("; ")
        assert marks == [f"Path=/download/{token}", "HttpOnly", "SameSite=Strict"]
        assert b"a &lt;b&gt;.txt" in (await self.fetch(token, **HTML, Cookie=f"x=y; {cookie}")).body
        other = await self.token(password="s3cret ü")
        assert (await self.fetch(other, "?download=true", Cookie=cookie)).status == 403
        assert (await self.post(token, "s3cret ü")).body == b"content"

    async def test_guessing(self) -> None:
        """After five wrong passwords in a minute even the right one has to wait; right ones don't count."""
        token = await self.token(password="right", max_uses=100)
        for client in range(8):
            assert (
                await self.send("POST", f"/download/{token}", b"password=right", client=str(client))
            ).status == 200
        wrong = [
            (await self.send("POST", f"/download/{token}", b"password=x", client=str(client))).status
            for client in range(6)
        ]
        assert wrong == [403] * 5 + [429]
        assert (await self.post(token, "right")).status == 429
        await self.advance(12)
        assert (await self.post(token, "right")).status == 200


class TestFolders(TransferCase):
    async def test_a_folder(self) -> None:
        """All that its maker may read, as an archive; it counts like a file."""
        await self.upload("/d/ü/empty", b"")
        await self.send("POST", "/v1/files/d/hollow/")
        await self.send("PUT", "/v1/files/d/hidden", b"x", principal=BOB)
        await self.send("PATCH", "/v1/files/d/hidden", {"mode": "0600"}, principal=BOB)
        token = await self.token("/d", kind="download")
        assert b"Download all as ZIP" in (await self.fetch(token, **HTML)).body
        for taken, status in ((False, 200), (True, 200), (True, 410)):
            answer = await self.fetch(token, taken=taken)
            assert answer.status == status
            if status == 200:
                with ZipFile(io.BytesIO(answer.body)) as archive:
                    assert archive.testzip() is None
                    assert archive.namelist() == ["d/", "d/a <b>.txt", "d/hollow/", "d/ü/", "d/ü/empty"]
                    assert archive.read("d/a <b>.txt") == b"content"

    async def test_a_folder_that_its_maker_cannot_reach_any_more(self) -> None:
        """There is no such link then; strangers aren't told where the folder is."""
        await self.send("PUT", "/v1/files/secret/plans/f", b"x", principal=BOB)
        token = await self.token("/secret/plans", kind="download")
        await self.send("PATCH", "/v1/files/secret/", {"mode": "0700"}, principal=BOB)
        for accept in ({}, HTML):
            answer = await self.fetch(token, "?download=true", **accept)
            assert (answer.status, b"secret" in answer.body) == (404, False)

    async def test_for_users(self) -> None:
        """``archive=zip`` gives any folder, the root included; a file is none."""
        for path, names in (("/d", ["d/", "d/a <b>.txt"]), ("/", ["d/", "d/a <b>.txt"])):
            answer = await self.get(path, "archive=zip")
            assert answer.headers["Content-Type"] == "application/zip"
            assert ZipFile(io.BytesIO(answer.body)).namelist() == names
        assert (await self.send("HEAD", "/v1/files/d?archive=zip")).status == 200
        assert (await self.get("/d/a <b>.txt", "archive=zip")).code == "NOT_A_DIRECTORY"
        assert (await self.get("/d", "archive=rar")).code == "BAD_REQUEST"
        assert (await self.get("/nothing", "archive=zip")).status == 404

    async def test_a_file_fails_half_way(self) -> None:
        """The archive isn't completed, so that nobody takes it for whole."""
        self.backend.steps.fail("open", *[PeerUnavailable("not now")] * 3)
        assert type(await outcome(self.get("/d", "archive=zip"))) is PeerUnavailable


class TestUploads(TransferCase):
    async def test_into_a_folder(self) -> None:
        """New files of the link's maker; nothing is replaced, read or listed."""
        token = await self.token("/d", kind="upload")
        target = f"/download/{token}"
        for name, status in (("new", 201), ("new", 409), ("sub/new", 201), ("../up", 400), ("", 400)):
            await self.advance(1)
            answer = await self.send("PUT", f"{target}/{name}", b"from outside")
            assert answer.status == status, (name, answer.body)
        stored = await self.get("/d/new")
        assert (stored.body, stored.headers["X-CallFS-Owner"]) == (b"from outside", ALICE.user)
        for name, free in (("new", "new (2)"), ("new", "new (3)"), ("a <b>.txt", "a <b> (2).txt")):
            await self.advance(1)
            assert (await self.send("PUT", f"{target}/{quote(name)}?rename=true", b"more")).status == 201
            assert (await self.get(f"/d/{free}")).body == b"more"
        assert (await self.fetch(token)).status == 400
        assert b"Send files to" in (await self.fetch(token, **HTML)).body

    async def test_refusals_name_nothing(self) -> None:
        """Strangers aren't told where the folder is, nor who works in it."""
        token = await self.token("/d", kind="upload")
        taken = await self.send("PUT", f"/download/{token}/a%20%3Cb%3E.txt/below", b"")
        await self.filesystem.session(ALICE).lock("/d", 60.0)
        locked = await self.send("PUT", f"/download/{token}/new", b"")
        assert (taken.status, locked.status) == (403, 423)
        for answer in (taken, locked):
            assert b"/d" not in answer.body
            assert ALICE.user.encode() not in answer.body

    async def test_not_with_another_link(self) -> None:
        """A link for a download takes nothing, and one with a password wants that first."""
        assert (await self.send("PUT", f"/download/{await self.token()}/x", b"")).status == 403
        token = await self.token("/d", kind="upload", password="right", max_uses=1)
        assert (await self.send("PUT", f"/download/{token}/x", b"")).status == 403
        cookie = (await self.post(token, "right")).headers["Set-Cookie"].split(";")[0]
        for status in (201, 410):
            answer = await self.send("PUT", f"/download/{token}/{status}", b"", {"Cookie": cookie})
            assert answer.status == status

    async def test_folder_link_accepts_no_upload(self):
        token = await self.token("/d", kind="download")
        assert (await self.send("PUT", f"/download/{token}/x", b"")).status == 403


class TestOwnLinks(TransferCase):
    async def test_list_and_take_back(self) -> None:
        """One's own, without those used up; taken back, a link is unknown."""
        used, kept = await self.token(), await self.token("/d", kind="upload", password="x")
        await self.fetch(used)
        (entry,) = (await self.send("GET", "/v1/links")).json()["links"]
        shown = {name: entry[name] for name in ("path", "type", "kind", "max_uses", "uses", "has_password")}
        assert shown == {
            "path": "/d",
            "type": "directory",
            "kind": "upload",
            "max_uses": 10_000,
            "uses": 0,
            "has_password": True,
        }
        assert (await self.send("GET", "/v1/links", principal=BOB)).json() == {"links": []}
        target = f"/v1/links/{entry['id']}"
        assert (await self.send("DELETE", target, principal=BOB)).code == "LINK_NOT_FOUND"
        assert (await self.send("DELETE", target)).status == 204
        for again in (target, "/v1/links/x"):
            assert (await self.send("DELETE", again)).status == 404
        assert (await self.fetch(kept)).status == 404

    async def test_orders(self) -> None:
        """What can't be is refused."""
        path = "/d/a <b>.txt"
        for order in (
            {"path": path, "max_uses": -1},
            {"path": path, "max_uses": 10_001},
            {"path": path, "password": ""},
            {"path": path, "kind": "x"},
            {"path": path, "kind": "upload"},
            {"path": "/d"},
        ):
            await self.advance(1)
            answer = await self.send("POST", "/v1/links/generate", {"expiry_seconds": 60, **order})
            assert answer.status == 400, order


class TestCreatorPermissions(TransferCase):
    async def make_secret(self):
        await self.send("PUT", "/v1/files/secret/plans", b"x", principal=BOB)
        await self.send("PATCH", "/v1/files/secret/", {"mode": "0700"}, principal=BOB)

    async def test_links_end_with_their_user(self):
        tokens = [await self.token(), await self.token("/", kind="download"), await self.token("/d", kind="upload")]
        other = await self.token(principal=BOB)
        self.filesystem.replace_users([BOB], clean_up=False)
        assert [(await self.fetch(token, **HTML)).status for token in tokens] == [404] * 3
        assert (await self.send("PUT", f"/download/{tokens[2]}/new", b"x")).status == 404
        assert (await self.fetch(other)).status == 200

    async def test_a_new_user_with_the_same_id_inherits_no_links(self):
        token, other = await self.token(), await self.token(principal=BOB)
        self.filesystem.replace_users([BOB], clean_up=True)
        await self.filesystem.accounts.forget_configured("alice")
        self.filesystem.replace_users([ALICE, BOB], clean_up=True)
        assert [(await self.fetch(each)).status for each in (token, other)] == [404, 200]

    async def test_a_demoted_administrator(self):
        await self.make_secret()
        carol = Principal("carol", is_admin=True)
        file, tree = await self.token("/secret/plans", carol), await self.token("/secret", carol, kind="download")
        assert "secret/plans" in ZipFile(io.BytesIO((await self.fetch(tree, taken=False)).body)).namelist()
        self.filesystem.replace_users([Principal("carol")], clean_up=True)
        assert [(await self.fetch(each)).status for each in (file, tree)] == [404, 404]

    async def test_a_promoted_users_link_gains_nothing(self):
        await self.make_secret()
        await self.send("PATCH", "/v1/grants/secret", {"grants": {"user:alice": "read"}}, principal=BOB)
        token = await self.token("/secret/plans")
        await self.send("PATCH", "/v1/grants/secret", {"grants": {"user:alice": None}}, principal=BOB)
        self.filesystem.replace_users([Principal("alice", is_admin=True), BOB], clean_up=True)
        assert await self.statuses([token]) == [404]

    async def test_a_users_link_follows_their_grant_inside_a_private_directory(self):
        await self.make_secret()
        await self.send("PUT", "/v1/files/secret/project/f", b"x", principal=BOB)
        await self.send("PATCH", "/v1/grants/secret/project", {"grants": {"user:alice": "read"}}, principal=BOB)
        await self.store.apply(SetDirectory(at=self.now(), principal=ADMIN, path="/", history=HistoryPolicy(3600)))
        token = await self.token("/secret/project/f")
        await self.advance(1)
        await self.filesystem.session(BOB).move(MoveRequest(source="/secret/project", destination="/secret/p"))
        assert await self.statuses([token]) == [200]

    async def test_target_moved_into_a_private_directory(self):
        """The creator still owns it, but can no longer reach it."""
        await self.make_secret()
        await self.upload("/d/box/x")
        tokens = [await self.token(), await self.token("/d/box", kind="download")]
        tokens.append(await self.token("/d/box", kind="upload"))
        assert (await self.patch("/d", {"destination": "/secret/d"}, principal=ADMIN)).status == 200
        assert [(await self.fetch(token, **HTML)).status for token in tokens] == [404] * 3
        listed = (await self.send("GET", "/v1/links")).json()["links"]
        assert [link["path"] for link in listed] == [None] * 3
        assert (await self.send("DELETE", f"/v1/links/{listed[0]['id']}")).status == 204

    async def test_a_link_to_a_private_file_survives_an_editors_save(self):
        await self.upload("/d/new")
        for path in ("/d/a <b>.txt", "/d/new"):
            await self.patch(path, {"mode": "0600"})
        token, session = await self.token(principal=ADMIN), self.filesystem.session(ALICE)
        old = await session.stat("/d/a <b>.txt")
        await session.move(MoveRequest(source=old.path, destination=old.path + "~", is_save=True))
        await session.move(MoveRequest(source="/d/new", destination=old.path, is_save=True))
        assert (await self.store.list_links(ADMIN.user))[0].inode_id != old.id
        assert (await self.fetch(token)).status == 200

    async def test_a_link_ends_when_its_file_is_private_to_somebody_else(self):
        await self.patch("/d/a <b>.txt", {"mode": "0600"})
        token = await self.token(principal=ADMIN)
        assert (await self.send("HEAD", f"/download/{token}")).status == 200
        assert (await self.patch("/d/a <b>.txt", {"owner": "bob"}, principal=ADMIN)).status == 200
        assert (await self.fetch(token)).status == 404

    async def test_a_link_survives_the_handover_of_a_private_directory(self):
        await self.make_secret()
        token = await self.token("/secret/plans", ADMIN)
        assert (await self.patch("/secret", {"owner": "alice"}, principal=ADMIN)).status == 200
        assert await self.statuses([token]) == [200]

    async def older_links(self, *paths):
        """Return administrators' links that do not record what was private."""
        with mock.patch("callfs.fs.links.links.closed_in", return_value=None):
            tokens = [await self.token(path, ADMIN) for path in paths]
        await self.advance(1)
        return tokens

    async def statuses(self, tokens):
        await self.advance(10)  # refills the rate limit
        return [(await self.send("HEAD", f"/download/{token}")).status for token in tokens]

    async def test_older_links_of_administrators(self):
        """They must survive unrelated writes, and their upgrade changes nothing."""
        await self.make_secret()
        await self.upload("/d/closed")
        await self.send("PUT", "/v1/files/open/moved", b"x", principal=BOB)
        tokens = await self.older_links("/secret/plans", "/d/closed", "/open/moved")
        await self.send("PUT", "/v1/files/secret/later/other", b"x", principal=BOB)
        await self.patch("/d/closed", {"mode": "0600"})
        await self.filesystem.session(BOB).move(MoveRequest(source="/open/moved", destination="/secret/later/f"))
        assert await self.statuses(tokens) == [200, 404, 404]
        await record_privacy(self.filesystem.context, self.filesystem.links, lambda: False)
        assert await self.statuses(tokens) == [200, 404, 404]

    async def test_an_upgraded_link_ends_when_an_ancestor_is_made_private(self):
        tokens = await self.older_links("/d/a <b>.txt")
        await record_privacy(self.filesystem.context, self.filesystem.links, lambda: False)
        assert await self.statuses(tokens) == [200]
        await self.patch("/d", {"mode": "0700"})
        assert await self.statuses(tokens) == [404]

    async def test_upload_links_never_have_administrator_permissions(self):
        await self.make_secret()
        order = {"path": "/secret", "expiry_seconds": 60, "kind": "upload"}
        assert (await self.send("POST", "/v1/links/generate", order, principal=ADMIN)).status == 403
        for creator in (ADMIN, ALICE):
            token = await self.token("/", creator, kind="upload")
            for name in ("secret/new", "secret/plans", "secret/plans?rename=true"):
                assert (await self.send("PUT", f"/download/{token}/{name}", b"x")).status == 403

    async def test_inbox_moved_during_an_upload(self):
        """The file must not appear in a new directory at the old path."""
        token, filesystem = await self.token("/d", kind="upload"), self.filesystem

        class Body(MemoryBody):
            async def __anext__(self):
                if not self.taken:
                    await filesystem.session(ALICE).move(MoveRequest(source="/d", destination="/e"))
                return await super().__anext__()

        assert (await self.send("PUT", f"/download/{token}/new", Body(b"private"))).status == 409
        assert await self.store.get("/d") is None
        assert (await self.send("PUT", f"/download/{token}/new", b"private")).status == 201

    async def test_recipients_learn_nothing_about_the_storage(self):
        token = await self.token()
        for method in ("HEAD", "GET"):
            headers = (await self.send(method, f"/download/{token}")).headers
            own = {name for name in headers if name.startswith("X-CallFS-")}
            assert own == {"X-CallFS-Type", "X-CallFS-Size", "X-CallFS-MTime"}

    async def test_server_errors_name_no_path_or_node(self):
        file, tree = await self.token(), await self.token("/d", kind="download")
        inbox = await self.token("/d", kind="upload")
        self.backend.steps.fail("open", *[PeerUnavailable("node-7 is down")] * 9)
        self.backend.steps.fail("commit", PeerUnavailable("node-7 is down"))
        for answer in (await self.fetch(file), await self.send("PUT", f"/download/{inbox}/new", b"x")):
            assert (answer.status, answer.json()["message"]) == (
                503,
                "the server cannot handle this link right now",
            )
        assert (await outcome(self.fetch(tree))).message == "the server cannot handle this link right now"


class TestListing(TransferCase):
    async def test_administrators_list_and_revoke_all_links(self):
        token, _ = await self.token(), await self.token(principal=BOB)
        assert (await self.send("GET", "/v1/links?all=true")).status == 403
        assert (await self.send("GET", "/v1/links", principal=ADMIN)).json() == {"links": []}
        links = (await self.send("GET", "/v1/links?all=true", principal=ADMIN)).json()["links"]
        assert [link["created_by"] for link in links] == ["alice", "bob"]
        assert (await self.send("DELETE", f"/v1/links/{links[0]['id']}", principal=ADMIN)).status == 204
        assert (await self.fetch(token)).status == 404

    async def test_pages(self):
        """Without a limit, the list is complete, even if it spans several chunks and several reads of the store."""
        self.patch_module(shared, PAGE_SIZE=4)
        self.patch_module(resource, _CHUNK_BYTES=1000)
        for _ in range(9):
            await self.token()
        everything = (await self.send("GET", "/v1/links")).json()
        assert (list(everything), len(everything["links"])) == (["links"], 9)
        pages, query = [], ""
        while query is not None:
            page = (await self.send("GET", f"/v1/links?limit=3{query}")).json()
            pages.append(page["links"])
            query = f"&cursor={page['next_cursor']}" if "next_cursor" in page else None
        assert pages == [everything["links"][start : start + 3] for start in (0, 3, 6)]
        for query in ("limit=0", "cursor=abcdefghijklmnop", "all=maybe"):
            assert (await self.send("GET", f"/v1/links?{query}")).status == 400

    def patch_module(self, module, **values):
        for name, value in values.items():
            TestCase.patch(self, module, name, value)


class TestPasswordCost(TransferCase):
    async def test_hashing_is_limited_per_user(self):
        """The limit holds across client addresses, and affects neither other users nor links without a password."""
        TestCase.patch(self, passwords, "_COST", 2)
        token, plain = await self.token(password="right", max_uses=100), await self.token()
        await self.advance(60)
        for client in range(HASH_BURST):
            await self.send("POST", f"/download/{plain}", b"password=x", client=f"plain {client}", taken=False)

        async def create(client, principal=ALICE, **terms):
            order = {"path": "/d/a <b>.txt", "expiry_seconds": 60, **terms}
            return (await self.send("POST", "/v1/links/generate", order, principal=principal, client=client)).status

        async def unlock(client):
            return (await self.send("POST", f"/download/{token}", b"password=right", client=client)).status

        clients = [str(number) for number in range(HASH_BURST + 6)]
        assert [await create(client, password="x") for client in clients] == [201] * HASH_BURST + [429] * 6
        assert (await create("other"), await create("bob", BOB, password="x")) == (201, 201)
        assert [await unlock(client) for client in clients] == [200] * HASH_BURST + [429] * 6
        await self.advance(1)
        assert await unlock("later") == 200
