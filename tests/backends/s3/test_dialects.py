"""Servers that answer 412 to an ``If-Match`` whose ETag matches."""

import os

import pytest
from twisted.trial.unittest import TestCase

from callfs.backends.s3.reader import FIRST_REQUEST_BYTES
from callfs.errors import PeerUnavailable
from tests.backends.s3.support import FaultyServer
from tests.contract.backends import get, put
from tests.support.faulty_s3 import refusing_if_match, reply

ALWAYS = 1_000_000


class DialectTests(FaultyServer, TestCase):
    async def advance(self, backend):
        """Replace the witness four times, and return the number of PUT requests."""
        for number in range(4):
            await backend.read_witness()
            assert await backend.write_witness(b"%d" % number)
        assert await backend.read_witness() == b"3"
        return len(self.faulty.matching("PUT"))

    async def test_unquoted_etags_still_notice_a_race(self):
        await self.begin()
        self.faulty.on(".", refusing_if_match('"'), ALWAYS)
        first, second = self.backend(), self.backend()
        assert await self.advance(first) == 4 + 1
        await second.read_witness()
        assert [await second.write_witness(b"early"), await first.write_witness(b"late")] == [True, False]

    async def test_a_server_that_refuses_every_etag_gets_none(self):
        await self.begin()
        self.faulty.on(".", refusing_if_match("."), ALWAYS)
        assert await self.advance(self.backend()) == 4 + 2

    async def test_a_server_that_refuses_every_write_is_a_fault_and_no_race(self):
        await self.begin()
        self.faulty.on("PUT", reply(412, "PreconditionFailed"), ALWAYS)
        with pytest.raises(PeerUnavailable):
            await self.advance(self.backend())
        assert len(self.faulty.matching("PUT")) == 3

    async def test_large_objects_are_readable(self):
        await self.begin()
        self.faulty.on(".", refusing_if_match('"'), ALWAYS)
        backend, content = self.backend(), os.urandom(FIRST_REQUEST_BYTES + 1000)
        blob_id = await put(backend, content)
        assert [await get(backend, blob_id) for _ in range(2)] == [content] * 2
        assert sum("if-match" in each.headers for each in self.faulty.matching("GET")) == 1
