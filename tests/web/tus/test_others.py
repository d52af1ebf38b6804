"""Requests about uploads that another node has."""

from typing import Any
from unittest import mock

import pytest
from twisted.internet.defer import Deferred, succeed
from zope.interface import implementer

from callfs.backends.interfaces import ForwardedResponse, IRequestForwarder
from callfs.errors import FileNotFound
from callfs.metadata.commands import RegisterInstance
from callfs.web.messages import Response
from callfs.web.tus.remote import RemoteUploads
from callfs.web.tus.routes import InternalUploadResource
from tests.support.engine import ADMIN, ALICE, EngineCase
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

    async def test_only_administrators_act_as_such_on_the_other_node(self):
        command = RegisterInstance(at=1, instance_id="far", root_id=None, api_endpoint="https://far.example:8443/")
        await self.store.apply(command)
        forwarder, far = mock.Mock(wraps=Passer()), mock.AsyncMock(**{"handle.return_value": Response(status=204)})
        upload = "0" * 26 + ".far"
        for principal in (ALICE, ADMIN):
            await RemoteUploads(self.filesystem, forwarder).handle(
                made_request("DELETE", principal=principal), "DELETE", upload
            )
            headers = {name.lower(): value for name, value in forwarder.forward.call_args.args[3].items()}
            await InternalUploadResource(far, self.filesystem).handle(
                made_request("DELETE", headers=headers, captured={"id": upload})
            )
            assert far.handle.call_args.args[0].principal.is_admin == principal.is_admin
