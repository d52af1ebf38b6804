"""Requests about uploads that this node has."""

import os
from typing import Any

from callfs.errors import BadRequest
from callfs.web.tus.local import LocalUploads
from tests.support.engine import EngineCase, outcome
from tests.support.routes import made_request


class TestJoining(EngineCase):
    async def test_a_part_that_is_no_url(self) -> None:
        """It is refused as malformed: the server hasn't failed."""
        nothing: Any = None
        own = LocalUploads(self.filesystem, 1000, os.urandom)
        request = made_request("POST", headers={"upload-concat": "final;http://["})
        assert type(await outcome(own.create(request, nothing))) is BadRequest
