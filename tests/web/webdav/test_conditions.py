"""An entity tag in If holds at the change itself, not only when the request is looked at."""

from __future__ import annotations

from typing import Any, cast

from callfs.errors import PreconditionFailed
from callfs.fs.filesystem import Filesystem
from callfs.web.resources.files.resource import FileResource
from callfs.web.webdav.resource import WebdavResource
from tests.support.engine import ALICE, EngineCase, outcome, upload
from tests.support.routes import made_request


class TestReplacedMeanwhile(EngineCase):
    async def test_refused(self) -> None:
        """A file that is replaced between the look at its tag and the change stays as it is."""
        filesystem, late = self.filesystem, LateFilesystem(self.filesystem)
        resource = WebdavResource(cast(Filesystem, late), cast(FileResource, None), self.now, lambda: None)
        for method, act in (("DELETE", resource.delete), ("MOVE", resource.move)):
            old = (await filesystem.put_file(ALICE, "/f", upload(b"old"))).inode
            headers = {"if": f"([{old.etag}])", "destination": "/dav/g"}
            request = made_request(method, path="/f", headers=headers)
            assert type(await outcome(act(request))) is PreconditionFailed
            assert (await filesystem.stat(ALICE, "/f")).size == len(b"newer")


class LateFilesystem:
    """One where somebody else replaces the file right before it is changed."""

    def __init__(self, inner: Filesystem) -> None:
        self._inner = inner

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    async def _replaced(self) -> None:
        await self._inner.put_file(ALICE, "/f", upload(b"newer"))

    async def remove(self, *arguments: Any, **options: Any) -> None:
        await self._replaced()
        await self._inner.remove(*arguments, **options)

    async def move(self, *arguments: Any, **options: Any) -> Any:
        await self._replaced()
        return await self._inner.move(*arguments, **options)
