"""Where COPY and MOVE lead to."""

from __future__ import annotations

import unicodedata
from typing import cast
from urllib.parse import quote

from callfs.errors import BadRequest, PermissionDenied
from callfs.web.resources.files.resource import FileResource
from callfs.web.webdav.resource import WebdavResource
from tests.support.engine import ALICE, EngineCase, outcome, upload
from tests.support.routes import made_request


class TestDestinations(EngineCase):
    async def setUp(self) -> None:
        await super().setUp()
        self.resource = WebdavResource(self.filesystem, cast(FileResource, None), self.now, lambda: None)

    async def test_a_folder_in_itself_in_another_spelling(self) -> None:
        """It is refused as in the same one: the copy would have a copy of itself in it, and so on."""
        folder = unicodedata.normalize("NFC", "/é")
        await self.filesystem.put_file(ALICE, f"{folder}/f", upload(b"content"))
        inside = quote("/dav" + unicodedata.normalize("NFD", folder) + "/copy")
        for method, act in (("COPY", self.resource.copy), ("MOVE", self.resource.move)):
            request = made_request(method, path=folder, headers={"destination": inside})
            assert type(await outcome(act(request))) is PermissionDenied
        assert len((await self.filesystem.list_page(ALICE, folder, True)).entries) == 1

    async def test_a_host_that_is_none(self) -> None:
        """It is refused as malformed: the server hasn't failed."""
        await self.filesystem.put_file(ALICE, "/f", upload(b"content"))
        request = made_request("MOVE", path="/f", host="[", headers={"destination": "/dav/g"})
        assert type(await outcome(self.resource.move(request))) is BadRequest
