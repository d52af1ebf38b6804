"""The S3 backend of CallFS meets its contract when its bucket is on another CallFS server."""

import pytest
from twisted.trial.unittest import TestCase

from callfs.backends.s3.backend import S3Backend
from callfs.backends.s3.parts import CopyLimits
from callfs.backends.s3.settings import S3Settings
from callfs.config.secret import Secret
from tests.backends.s3.support import backend_of, new_prefix, wall_clock
from tests.contract.backends import MIB, BlobBackendContract, content, get, new_id
from tests.support.s3_api import REGION, s3_endpoint

pytestmark = pytest.mark.slow


class OwnBackendTests(BlobBackendContract, TestCase):
    provider = S3Backend

    @pytest.fixture(autouse=True)
    def _use_bucket(self, daemon, bucket):
        self.daemon, self.bucket = daemon, bucket

    def make_backend(self, **options):
        self.now.at = wall_clock()
        settings = S3Settings(
            bucket=self.bucket,
            key_prefix=new_prefix(),
            access_key=Secret("alice"),
            secret_key=Secret(self.daemon.keys["alice"]),
            region=REGION,
            endpoint=s3_endpoint(self.daemon),
            server_side_encryption="",
        )
        return backend_of(self, settings, self.now, **options)

    async def test_an_upload_and_a_copy_in_parts(self):
        backend = self.make_backend(copy_limits=CopyLimits(max_bytes=20 * MIB, part_bytes=20 * MIB))
        data, blob_id, copy_id = content(33 * MIB), new_id(), new_id()
        staged = await backend.stage(blob_id)
        await staged.write(data)
        await staged.commit()
        await backend.copy(blob_id, copy_id)
        assert await get(backend, copy_id) == data
