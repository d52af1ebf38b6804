"""Where COPY and MOVE lead to."""

import unicodedata
from typing import cast
from urllib.parse import quote

from callfs.errors import BadRequest, PermissionDenied
from callfs.web.rest.files.resource import FileResource
from callfs.web.webdav.resource import WebdavResource
from tests.support.engine import ALICE, EngineCase, outcome, upload
from tests.support.routes import MemoryBody, made_request
from tests.web.webdav.case import WebdavCase


class TestDestinations(EngineCase):
    async def setUp(self) -> None:
        await super().setUp()
        self.resource = WebdavResource(self.filesystem, cast(FileResource, None), 1000, self.now, lambda: None)

    async def test_a_folder_in_itself_in_another_spelling(self) -> None:
        """It is refused as in the same one: the copy would have a copy of itself in it, and so on."""
        folder = unicodedata.normalize("NFC", "/é")
        await self.filesystem.session(ALICE).write(f"{folder}/f", *upload(b"content"))
        inside = quote("/dav" + unicodedata.normalize("NFD", folder) + "/copy")
        for method, act in (("COPY", self.resource.copy), ("MOVE", self.resource.move)):
            request = made_request(method, path=folder, headers={"destination": inside})
            assert type(await outcome(act(request))) is PermissionDenied
        assert len((await self.filesystem.session(ALICE).list_page(folder, True)).entries) == 1

    async def test_a_host_that_is_none(self) -> None:
        """It is refused as malformed: the server hasn't failed."""
        await self.filesystem.session(ALICE).write("/f", *upload(b"content"))
        request = made_request("MOVE", path="/f", host="[", headers={"destination": "/dav/g"})
        assert type(await outcome(self.resource.move(request))) is BadRequest


class TestRequests(WebdavCase):
    async def test_mixed_normalization_forms(self) -> None:
        """Each segment of a path is found in its own normalization form."""
        directory, name = "/a\u0308", "o\u0308"
        await self.put(f"{directory}/other")
        assert await self.status("MKCOL", f"{directory}/{name}") == 201
        assert await self.status("PUT", f"{directory}/{name}/{name}", b"1") == 201
        for form in ("NFC", "NFD"):
            path = unicodedata.normalize(form, f"{directory}/{name}/{name}")
            assert await self.status("PUT", path, form.encode()) == 204
            assert (await self.dav("GET", path)).body == form.encode()
        assert await self.status("MOVE", "/\u00e4/other", to="/\u00e4/other") == 403

    async def test_a_save_keeps_the_spelling(self) -> None:
        """Only a later file at the name is stored as sent."""
        for stored, sent in (("/\u00e4", "/a\u0308"), ("/o\u0308", "/\u00f6")):
            await self.put(stored)
            await self.put("/temporary", b"saved")
            await self.dav("MOVE", sent, to=f"{sent}.old")
            await self.dav("MOVE", "/temporary", to=sent)
            assert await self.content(stored) == b"saved"
            for seconds, path in ((0, stored), (61, sent)):
                await self.dav("DELETE", sent)
                await self.advance(seconds)
                await self.dav("PUT", sent, b"new")
                assert await self.content(path) == b"new"

    async def test_proxy_host(self) -> None:
        """A destination may name the host that a proxy reports, with or without a port."""
        await self.put("/f")
        for host, headers, status in (
            ("proxy.example:8443", {"x_forwarded_host": "Proxy.example:8443"}, 201),
            ("proxy.example", {"x_forwarded_host": "proxy.example, inner:80"}, 204),
            ("[::1]:8443", {"x_forwarded_host": "[::1]:8443"}, 204),
            ("proxy.example:8443", {"forwarded": 'for=192.0.2.1;host="proxy.example:8443"'}, 204),
            ("other.example:8443", {"x_forwarded_host": "proxy.example:8443"}, 502),
        ):
            assert await self.status("COPY", "/f", destination=f"https://{host}/dav/g", **headers) == status

    async def test_chunked_mkcol(self) -> None:
        """A chunked body is refused only if it has content."""
        assert await self.status("MKCOL", "/d", MemoryBody(b"x", declared=False)) == 415
        assert await self.status("MKCOL", "/d", MemoryBody(b"", declared=False)) == 201

    async def test_expected_length(self) -> None:
        """A body of another length than the Finder announced does not replace the file."""
        await self.put("/f", b"old")
        for declared in (True, False):
            for data, length in ((b"", "5"), (b"new", "3000"), (b"x" * 100_000, "5"), (b"new", "three")):
                body = MemoryBody(data, declared)
                assert await self.status("PUT", "/f", body, x_expected_entity_length=length) == 400
        assert await self.content("/f") == b"old"
        assert await self.status("PUT", "/f", MemoryBody(b"new", False), x_expected_entity_length="3") == 204
