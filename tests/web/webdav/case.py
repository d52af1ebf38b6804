"""A test case that calls the WebDAV routes and the REST API over the same file system."""

from urllib.parse import quote
from xml.etree import ElementTree

from callfs.model import Inode, Principal
from callfs.web.application import Application
from callfs.web.rest.files.resource import FileResource
from callfs.web.webdav.locks import LockResource
from callfs.web.webdav.resource import WebdavResource
from tests.support.engine import ALICE
from tests.support.routes import MAX_UPLOAD_BYTES, Answer, MemoryBody, RouteCase, named

LOCK = (
    b'<lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope><locktype><write/></locktype>'
    b"<owner>the editor</owner></lockinfo>"
)


class WebdavCase(RouteCase):
    async def setUp(self) -> None:
        await super().setUp()
        files = FileResource(self.filesystem, MAX_UPLOAD_BYTES)
        webdav = WebdavResource(self.filesystem, files, MAX_UPLOAD_BYTES, self.now, lambda: None)
        self.resources = [files, webdav, LockResource(self.filesystem, self.now)]
        self.application = Application(self.resources)

    async def dav(
        self, method: str, path: str, body: bytes | MemoryBody = b"", by: Principal = ALICE, **headers: str
    ) -> Answer:
        """Send a WebDAV request. ``to`` is the path of the destination."""
        if "to" in headers:
            headers["destination"] = "/dav" + quote(headers.pop("to"))
        return await self.send(method, "/dav" + quote(path), body, named(headers), by)

    async def status(
        self, method: str, path: str, body: bytes | MemoryBody = b"", by: Principal = ALICE, **headers: str
    ) -> int:
        """Send a WebDAV request and return its status."""
        return (await self.dav(method, path, body, by, **headers)).status

    async def lock(self, path: str) -> str:
        """Lock a path and return the token in angle brackets."""
        return (await self.dav("LOCK", path, LOCK)).headers["Lock-Token"]

    async def set_properties(self, path: str, xml: str) -> bytes:
        """Send a PROPPATCH and return the response body."""
        body = f'<propertyupdate xmlns="DAV:"><set><prop>{xml}</prop></set></propertyupdate>'
        return (await self.dav("PROPPATCH", path, body.encode())).body

    async def property(self, path: str, namespace: str, name: str) -> str:
        """Return the text in a property, which is empty if the property is missing."""
        body = f'<propfind xmlns="DAV:"><prop><{name} xmlns="{namespace}"/></prop></propfind>'
        answer = await self.dav("PROPFIND", path, body.encode(), depth="0")
        found = ElementTree.fromstring(answer.body).find(f".//{{{namespace}}}{name}")
        assert found is not None
        return "".join(found.itertext())

    async def inode(self, path: str) -> Inode:
        """Return the inode at a path that must exist."""
        found = await self.store.inner.get(path)
        assert found is not None, path
        return found

    async def tree(self, path: str = "/") -> list[str]:
        """Return the paths below a directory."""
        return [each.path for each in await self.store.inner.walk(path)]
