"""Blobs in a bucket."""

import pytest
from twisted.trial.unittest import TestCase

from callfs.backends.interfaces import IBlobBackend
from callfs.backends.s3.backend import S3Backend
from tests.backends.s3.support import make_s3, wall_clock
from tests.contract.backends import BlobBackendContract


@pytest.mark.moto
class S3BackendTests(BlobBackendContract, TestCase):
    """S3 keeps the port's promises."""

    provider = S3Backend

    def make_backend(self) -> IBlobBackend:
        # Real servers refuse requests that are signed with another time than theirs.
        self.now.at = wall_clock()
        return make_s3(self, now=self.now)
