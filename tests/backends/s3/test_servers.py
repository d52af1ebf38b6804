"""The backend on servers that aren't quite like Amazon's."""

from typing import Any, ClassVar

import pytest
from twisted.internet.defer import Deferred
from twisted.trial.unittest import TestCase

from callfs.backends.interfaces import IBlobBackend
from callfs.backends.s3.backend import S3Backend
from callfs.backends.s3.parts import CopyLimits
from callfs.backends.s3.settings import S3Keys
from callfs.errors import S3Unusable
from tests.backends.s3.support import FaultyServer, HastyClock, names_nothing, wall_clock
from tests.contract.backends import MIB, BlobBackendContract, content, get, new_id
from tests.support.s3_servers import SERVERS


class _Server(FaultyServer):
    """One of them, and what takes several requests there."""

    server_name: ClassVar[str]
    large_bytes = 33 * MIB
    now: Any = staticmethod(wall_clock)

    def make_backend(self: Any) -> IBlobBackend:
        """A backend without settings that not every server has."""
        Deferred.fromCoroutine(self.begin())
        SERVERS[self.server_name](self.faulty)
        limits = CopyLimits(max_bytes=20 * MIB, part_bytes=20 * MIB)
        options = {"now": self.now, "random": lambda: 1.0, "clock": HastyClock(), "copy_limits": limits}
        backend: IBlobBackend = self.backend_on(options, server_side_encryption="")
        return backend

    def backend_on(self: Any, options: dict[str, Any], **changes: Any) -> Any:
        """Another one."""
        return FaultyServer.backend(self, options, **changes)

    async def test_large(self) -> None:
        """An upload of unknown length in several parts, a copy of it in parts, and what stays of another."""
        backend: Any = self.make_backend()
        data, blob_id, copy = content(self.large_bytes), new_id(), new_id()
        staged = await backend.stage(blob_id)
        await staged.write(data)
        await staged.commit()
        assert (await backend.copy(blob_id, copy)).size == len(data)
        assert await get(backend, copy) == data
        client, keys = self.server.client(), [S3Keys(self.prefix).blob(new_id()) for _ in range(3)]
        for key in keys:
            made = client.create_multipart_upload(Bucket=self.server.bucket, Key=key)
            part = {"UploadId": made["UploadId"], "PartNumber": 1, "Body": b"x"}
            client.upload_part(Bucket=self.server.bucket, Key=key, **part)
        assert await backend.remove_stale_staged(1 << 60) == 3
        assert await backend.remove_stale_staged(1 << 60) == 0


class _Contract(_Server, BlobBackendContract):
    """The whole contract there as well."""

    provider = S3Backend


class _SteadyContract(_Contract):
    """For servers that list and store many small objects as Amazon's does."""

    @pytest.mark.full
    async def test_list_in_pages(self) -> None:
        await super().test_list_in_pages()

    @pytest.mark.full
    async def test_list_while_deleting(self) -> None:
        await super().test_list_while_deleting()

    @pytest.mark.full
    async def test_many_at_once(self) -> None:
        await super().test_many_at_once()


class SeaweedfsTests(_SteadyContract, TestCase):
    server_name = "seaweedfs"

    async def test_encryption(self) -> None:
        """Encryption that the server has no key for is refused at the start, and what to do is said."""
        self.make_backend()
        backend = self.backend_on({"clock": HastyClock()}, server_side_encryption="AES256")
        error = await self.assertFailure(backend.verify_or_claim("a" * 32, True, names_nothing), S3Unusable)  # type: ignore[func-returns-value]
        assert "it has no encryption key" in str(error)
        assert 'set backend.s3_server_side_encryption to ""' in str(error)


class GarageTests(_SteadyContract, TestCase):
    server_name = "garage"

    async def test_encryption(self) -> None:
        """Encryption that the server passes over is refused at the start; without it the bucket can be used."""
        self.make_backend()
        backend = self.backend_on({}, server_side_encryption="AES256")
        error = await self.assertFailure(backend.verify_or_claim("a" * 32, True, names_nothing), S3Unusable)  # type: ignore[func-returns-value]
        assert "The server did not apply the requested encryption" in str(error)
        assert 'Set backend.s3_server_side_encryption to ""' in str(error)
        await self.backend_on({}, server_side_encryption="").verify_or_claim("a" * 32, True, names_nothing)


class RcloneTests(_SteadyContract, TestCase):
    server_name = "rclone"


class R2Tests(_Server, TestCase):
    server_name = "r2"
    large_bytes = 65 * MIB


@pytest.mark.full
class B2Tests(_Server, TestCase):
    server_name = "b2"


@pytest.mark.full
class GoogleTests(_Server, TestCase):
    server_name = "google"


class RestartingProxyTests(_Contract, TestCase):
    server_name = "restarting_proxy"


def test_all_are_tried() -> None:
    """Each of the servers has its tests."""
    assert {
        name for name in SERVERS if f"{name.replace('_', '')}tests" not in {each.lower() for each in globals()}
    } == set()
