"""Live and dead properties, and the checksums of ownCloud clients."""

import hashlib
import tracemalloc

from tests.support.engine import BOB
from tests.support.routes import MemoryBody
from tests.web.webdav.case import WebdavCase

OWNCLOUD, MICROSOFT = "http://owncloud.org/ns", "urn:schemas-microsoft-com:"
DATE = "Sun, 09 Sep 2001 01:46:40 GMT"


def sha1(data: bytes) -> str:
    return f"SHA1:{hashlib.sha1(data).hexdigest()}"


def checksums(data: bytes) -> str:
    return f"{sha1(data)} MD5:{hashlib.md5(data).hexdigest()}"


class TestChecksums(WebdavCase):
    async def listed(self, path: str) -> str:
        return await self.property(path, OWNCLOUD, "checksums")

    async def test_verified_and_listed(self) -> None:
        """Content of any size is checked against OC-Checksum, and then listed with its SHA-1 and MD5."""
        for data in (b"", b"small", b"x" * 30_000, b"x" * 300_000):
            for arrived in (True, False):
                await self.dav("PUT", "/f", MemoryBody(data, arrived=arrived), oc_checksum=sha1(data))
                refused = await self.dav(
                    "PUT", "/f", MemoryBody(data + b"!", arrived=arrived), oc_checksum=sha1(data)
                )
                assert refused.code == "CHECKSUM_MISMATCH"
                assert await self.listed("/f") == checksums(data)
                await self.dav("DELETE", "/f")
        for malformed in ("SHA1:xyz", "SHA1:00", "0123"):
            assert await self.status("PUT", "/f", oc_checksum=malformed) == 400

    async def test_follow_the_content(self) -> None:
        """Checksums are copied and moved with their content, and end with it."""
        await self.put("/plain")
        for method, target, headers in (
            ("PUT", "/dav/f", {}),
            ("PUT", "/v1/files/f", {}),
            ("PUT", "/v1/files/f?copy_from=/plain", {}),
            ("COPY", "/dav/plain", {"Destination": "/dav/f"}),
            ("MOVE", "/dav/plain", {"Destination": "/dav/f"}),
        ):
            await self.dav("PUT", "/f", b"1", oc_checksum=sha1(b"1"))
            assert (await self.send(method, target, headers=headers)).status in (200, 204)
            assert await self.listed("/f") == ""
        await self.dav("PUT", "/g", b"1", oc_checksum=sha1(b"1"))
        await self.dav("COPY", "/g", to="/f")
        assert await self.listed("/f") == checksums(b"1")

    async def test_cannot_be_set(self) -> None:
        """A client may repeat a file's checksums, but cannot store others."""
        await self.dav("PUT", "/f", b"1", oc_checksum=sha1(b"1"))
        for data, status in ((b"1", b"200 OK"), (b"2", b"403 Forbidden")):
            xml = f'<checksums xmlns="{OWNCLOUD}"><checksum>{sha1(data)}</checksum></checksums>'
            assert status in await self.set_properties("/f", xml)
        await self.put("/f")
        assert b"SHA1" not in (await self.dav("PROPFIND", "/f")).body


class TestProperties(WebdavCase):
    async def test_windows_mtime(self) -> None:
        """Win32LastModifiedTime sets the mtime and always reports it."""
        await self.put("/f")
        xml = f'<Win32LastModifiedTime xmlns="{MICROSOFT}">%s</Win32LastModifiedTime>'
        assert b"403 Forbidden" in await self.set_properties("/f", xml % "yesterday")
        assert b"200 OK" in await self.set_properties("/f", xml % DATE)
        assert await self.property("/f", "DAV:", "getlastmodified") == DATE
        assert (await self.dav("PROPFIND", "/f")).body.count(DATE.encode()) == 2
        await self.put("/f")
        assert DATE.encode() not in (await self.dav("PROPFIND", "/f")).body
        modified = await self.property("/f", "DAV:", "getlastmodified")
        assert await self.property("/f", MICROSOFT, "Win32LastModifiedTime") == modified

    async def test_allprop(self) -> None:
        """All properties include those of locks, and those that the request adds."""
        token = await self.lock("/f")
        assert token.strip("<>").encode() in (await self.dav("PROPFIND", "/", depth="1")).body
        for xml, expected in (
            (b"<allprop/>", b"<D:supportedlock><D:lockentry>"),
            (b"<propname/>", b"<D:lockdiscovery/>"),
            (b'<allprop/><include><x xmlns="urn:x"/></include>', b"404 Not Found"),
        ):
            assert (
                expected in (await self.dav("PROPFIND", "/f", b'<propfind xmlns="DAV:">%b</propfind>' % xml)).body
            )

    async def test_value_is_preserved(self) -> None:
        """A property keeps its carriage returns and the language that is in scope."""
        await self.put("/f")
        xml = b'<set xml:lang="de"><prop><x xmlns="urn:x">a&#13;&#10;b</x></prop></set>'
        await self.dav("PROPPATCH", "/f", b'<propertyupdate xmlns="DAV:">%b</propertyupdate>' % xml)
        assert await self.property("/f", "urn:x", "x") == "a\r\nb"
        assert b'xml:lang="de"' in (await self.dav("PROPFIND", "/f")).body

    async def test_content_type(self) -> None:
        """A file without a type is listed with the type of its extension."""
        for path, stored, listed in (
            ("/a.JPG", None, "image/jpeg"),
            ("/a.odt", None, "application/vnd.oasis.opendocument.text"),
            ("/a.png/b", None, "application/octet-stream"),
            ("/b.jpg", "text/plain", "text/plain"),
        ):
            await self.put(path, content_type=stored)
            assert await self.property(path, "DAV:", "getcontenttype") == listed

    async def test_unreadable_entries(self) -> None:
        """A listing does not show the properties, checksums or locks of entries that the user cannot read."""
        await self.dav("PUT", "/f", b"1", oc_checksum=sha1(b"1"))
        await self.dav("MKCOL", "/d")
        for path in ("/f", "/d"):
            await self.set_properties(path, '<x xmlns="urn:x">secret</x>')
            await self.patch(path, {"mode": "0700"})
            await self.lock(path)
        xml = f'<propfind xmlns="DAV:"><allprop/><include><checksums xmlns="{OWNCLOUD}"/></include></propfind>'
        own, foreign = [(await self.dav("PROPFIND", "/", xml.encode(), *user)).body for user in ((), (BOB,))]
        for text in (b"secret", b"SHA1", b"the editor"):
            assert (text in own, text in foreign) == (True, False)
        assert (own.count(b"contents omitted"), foreign.count(b"contents omitted")) == (0, 1)

    async def test_expansion(self) -> None:
        """A body that would expand to many times its size is refused before it does."""
        await self.put("/f")
        elements = "".join(f"<n:p{number}/>" for number in range(990))
        attributes = "<x " + " ".join(f'n:a{number}=""' for number in range(1900)) + "/>"
        for method, root in (("PROPFIND", "propfind"), ("PROPPATCH", "propertyupdate"), ("LOCK", "lockinfo")):
            for length, content in ((100_000, elements), (100_000, attributes), (1000, elements)):
                body = f'<{root} xmlns="DAV:" xmlns:n="{"u" * length}"><prop>{content}</prop></{root}>'.encode()
                tracemalloc.start()
                try:
                    answer = await self.dav(method, "/f", body)
                    _, peak = tracemalloc.get_traced_memory()
                finally:
                    tracemalloc.stop()
                assert (answer.status, b"namespaces" in answer.body) == (400, True)
                assert peak < 3_000_000
