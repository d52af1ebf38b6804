"""Requests about uploads that another node has."""

from __future__ import annotations

from typing import Any

import pytest
from twisted.internet.defer import Deferred, succeed
from zope.interface import implementer

from callfs.backends.interfaces import ForwardedResponse, IRequestForwarder
from callfs.errors import FileNotFound
from callfs.metadata.commands import RegisterInstance
from callfs.web.uploads.remote import RemoteUploads
from tests.support.engine import EngineCase
from tests.support.routes import made_request


@implementer(IRequestForwarder)
class Passer:
    """Notes which URLs another node is asked for."""

    def __init__(self) -> None:
        self.asked: list[str] = []

    def forward(self, instance_id: str, method: str, path: str, *_more: Any) -> Deferred[ForwardedResponse]:
        """See :meth:`IRequestForwarder.forward`."""
        self.asked.append(path)
        return succeed(ForwardedResponse(200, {}, b""))


class TestOthers(EngineCase):
    async def test_no_upload(self) -> None:
        """Another node is asked for nothing but uploads: a URL that makes no sense would count as its failure."""
        command = RegisterInstance(at=1, instance_id="far", root_id=None, api_endpoint="https://far.example:8443/")
        await self.store.apply(command)
        passer = Passer()
        others = RemoteUploads(self.filesystem, passer)
        for wrong in ("a b", "a?b", "a/b", "a\r\nb", ""):
            with pytest.raises(FileNotFound):
                await others.handle(made_request("HEAD"), "HEAD", f"{wrong}.far")
        upload = "0" * 26 + ".far"
        await others.handle(made_request("HEAD"), "HEAD", upload)
        assert passer.asked == [f"/v1/internal/uploads/{upload}"]
