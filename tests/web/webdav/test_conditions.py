"""WebDAV preconditions hold when the change commits, and locks cover what they should."""

from typing import Any
from unittest import mock

from callfs.fs.session import Session
from callfs.metadata.decisions.tree.write_locks import MAX_LOCKS_PER_USER
from tests.support.routes import MemoryBody, match_of
from tests.web.webdav.case import LOCK, WebdavCase

CHANGE = b'<propertyupdate xmlns="DAV:"><set><prop><x xmlns="urn:x"/></prop></set></propertyupdate>'


class TestPrivateDirectory(WebdavCase):
    async def test_replaced_by_a_public_one_after_the_check(self) -> None:
        confine, headers = Session.confine, {"x-callfs-if-private": "/d", "destination": "/dav/d/f"}

        async def confine_and_swap(*arguments: Any) -> Any:
            conditions = await confine(*arguments)
            assert await self.status("MOVE", "/d", to="/private") == 201
            assert await self.status("MKCOL", "/d") == 201
            return conditions

        self.enterContext(mock.patch.object(Session, "confine", confine_and_swap))
        await self.put("/f", b"secret")
        for method, target, body in (
            ("PATCH", "/v1/files/f", {"destination": "/d/f"}),
            ("MOVE", "/dav/f", b""),
            ("LOCK", "/dav/d/f", LOCK),
        ):
            assert await self.status("MKCOL", "/d", x_callfs_create_mode="0700") == 201
            answer = await self.send(method, target, body, headers)
            assert (answer.status, await self.tree()) == (409, ["/d", "/f", "/private"]), method
            for directory in ("/d", "/private"):
                await self.dav("DELETE", directory)


class TestEntityTags(WebdavCase):
    def replace_after_the_check(self, path: str) -> None:
        """Replace a file once the next request has evaluated its If header."""
        webdav: Any = match_of(self.application, "PUT", "/dav/").call
        resolver = webdav.__self__._resolver

        async def check_conditions(*arguments: Any) -> Any:
            del resolver.check_conditions
            conditions = await resolver.check_conditions(*arguments)
            await self.put(path, b"newer")
            return conditions

        resolver.check_conditions = check_conditions

    async def test_replaced_target(self) -> None:
        """A file that is replaced between the check and the commit is neither changed nor copied."""
        await self.put("/existing", b"existing")
        for method, body, headers in (
            ("PUT", b"x", {}),
            ("PUT", b"x", {"if_match": "*"}),
            ("DELETE", b"", {}),
            ("PROPPATCH", CHANGE, {}),
            *((method, b"", {"to": to}) for method in ("MOVE", "COPY") for to in ("/new", "/existing")),
        ):
            for tag in ("", "</dav/f>", "<https://files.example/dav/%66>"):
                etag = (await self.put("/f", b"old")).inode.etag
                self.replace_after_the_check("/f")
                assert await self.status(method, "/f", body, If=f"{tag} ([{etag}])", **headers) == 412, method
                assert await self.tree() == ["/existing", "/f"]
                assert [await self.content(path) for path in ("/existing", "/f")] == [b"existing", b"newer"]

    async def test_replaced_destination(self) -> None:
        """A destination that is replaced between the check and the commit is not overwritten."""
        await self.put("/f")
        await self.put("/d/f")
        for method, source in (("MOVE", "/f"), ("COPY", "/f"), ("COPY", "/d")):
            etag = (await self.put("/g")).inode.etag
            self.replace_after_the_check("/g")
            assert await self.status(method, source, to="/g", If=f"</dav/g> ([{etag}])") == 412
            assert await self.content("/g") == b"newer"

    async def test_other_file(self) -> None:
        """A condition on another file is checked again when the body has arrived."""
        etag = (await self.put("/other")).inode.etag
        assert await self.status("PUT", "/f", b"1", If=f"</dav/other> ([{etag}])") == 201
        self.replace_after_the_check("/other")
        assert await self.status("PUT", "/f", MemoryBody(b"2", arrived=True), If=f"</dav/other> ([{etag}])") == 412
        assert await self.content("/f") == b"1"

    async def test_created_meanwhile(self) -> None:
        """A condition that held only because the file was missing does not overwrite a new one."""
        self.replace_after_the_check("/f")
        assert await self.status("PUT", "/f", b"x", If='(Not ["x"])') == 412

    async def test_if_match(self) -> None:
        """Every method honors If-Match."""
        await self.put("/f")
        for method, body in (("COPY", b""), ("MOVE", b""), ("PROPPATCH", CHANGE), ("LOCK", LOCK)):
            assert await self.status(method, "/f", body, to="/g", if_match='"other"') == 412

    async def test_tags_without_quotes(self) -> None:
        """A bare word is an entity tag over WebDAV, and still an error in the REST API."""
        requests = (("MKCOL", "/d", 201), ("PUT", "/d/f", 201), ("GET", "/d/f", 200), ("DELETE", "/d/f", 204))
        for method, path, status in requests:
            assert await self.status(method, path, if_none_match="JoplinIgnore-123") == status
        bare = (await self.put("/f")).inode.content_id
        assert [await self.status(method, "/f", if_none_match=bare) for method in ("GET", "PUT")] == [304, 412]
        assert (await self.upload("/f", if_none_match="JoplinIgnore-123")).status == 400


class TestLocks(WebdavCase):
    async def test_new_member(self) -> None:
        """The token of a directory's deep lock applies to members that don't exist yet."""
        await self.dav("MKCOL", "/d")
        token = await self.lock("/d")
        assert await self.status("PUT", "/d/f") == 423
        assert await self.status("PUT", "/d/f", If=f"({token})") == 201
        assert await self.status("MKCOL", "/d/e", If=f"</dav/d/e> ({token})") == 201
        assert await self.status("PUT", "/outside", If=f"({token})") == 412

    async def test_deleted_file(self) -> None:
        """Deleting a file releases its lock, but a refused deletion does not."""
        await self.dav("MKCOL", "/d")
        token = await self.lock("/d/f")
        parent = (await self.dav("LOCK", "/d", LOCK, depth="0")).headers["Lock-Token"]
        assert await self.status("DELETE", "/d/f", If=f"({token})") == 423
        assert len(await self.filesystem.locks("/", below=True)) == 2
        assert await self.status("DELETE", "/d/f", If=f"({token}) ({parent})") == 204
        assert [lock.path for lock in await self.filesystem.locks("/", below=True)] == ["/d"]

    async def test_moved_files(self) -> None:
        """The locks of earlier files at a path do not use up the user's limit."""
        for number in range(MAX_LOCKS_PER_USER + 1):
            token = await self.lock("/f")
            assert await self.status("MOVE", "/f", to=f"/{number}", If=f"({token})") == 201

    async def test_long_owner(self) -> None:
        """An owner that is too long to store is refused."""
        assert await self.status("LOCK", "/f", LOCK.replace(b"the editor", b"x" * 1000)) == 400
        assert await self.tree() == []
