"""What becomes of a link: only what a client has whole counts, and people get a page first."""

from __future__ import annotations

import io
from urllib.parse import quote, urlencode
from zipfile import ZipFile

from callfs.errors import PeerUnavailable
from callfs.web.messages import Policy
from tests.support.engine import ALICE, BOB, outcome
from tests.support.routes import Answer, RouteCase

HTML = {"Accept": "text/html,application/xhtml+xml;q=0.9,*/*;q=0.8"}


class TransferCase(RouteCase):
    """A folder with a file, and links for them; the limits start afresh with every request."""

    async def setUp(self) -> None:  # type: ignore[override]
        await super().setUp()
        await self.upload("/d/a <b>.txt", b"content")

    async def token(self, path: str = "/d/a <b>.txt", **terms: object) -> str:
        """A new link's token."""
        await self.advance(1)
        order = {"path": path, "expiry_seconds": 3600, **terms}
        answer = await self.send("POST", "/v1/links/generate", order)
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
    async def test_a_transfer_that_broke_off(self) -> None:
        """It costs nothing, and is gone on with; what has the last byte uses the link up."""
        token = await self.token()
        first = await self.fetch(token, taken=False)
        assert first.body == b"content"
        middle = await self.fetch(token, Range="bytes=2-3")
        assert (middle.status, middle.body) == (206, b"nt")
        rest = await self.fetch(token, **{"Range": "bytes=3-", "If-Range": first.headers["ETag"]})
        assert (rest.status, rest.body, rest.headers["Content-Range"]) == (206, b"tent", "bytes 3-6/7")
        assert (await self.fetch(token)).code == "LINK_USED"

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
        self.taken = 0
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
        assert b"d.zip" in (await self.fetch(token, **HTML)).body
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
        await self.filesystem.lock(ALICE, "/d", 60.0)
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
            {"path": path, "max_uses": 0},
            {"path": path, "max_uses": 10_001},
            {"path": path, "password": ""},
            {"path": path, "kind": "x"},
            {"path": path, "kind": "upload"},
            {"path": "/d"},
        ):
            await self.advance(1)
            answer = await self.send("POST", "/v1/links/generate", {"expiry_seconds": 60, **order})
            assert answer.status == 400, order
