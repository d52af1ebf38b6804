"""The shared daemons of these tests have no disk."""

from contextlib import closing

import pytest

from tests.acceptance.conftest import SMALL_BYTES, DaemonShare, shown_on_failure
from tests.support.diskless import RecordedBucket
from tests.support.encryption import enable
from tests.support.s3_api import s3_settings
from tests.support.sftp import sftp_settings


@pytest.fixture(scope="package")
def bucket(needs_moto):
    with closing(RecordedBucket()) as made:
        yield made


@pytest.fixture
def own_bucket(needs_moto):
    with closing(RecordedBucket()) as made:
        yield made


@pytest.fixture(scope="package")
def diskless_share(bucket, tmp_path_factory):
    settings = s3_settings(bucket.settings(inline_max_size=SMALL_BYTES, s3_labels=True) | sftp_settings())
    with closing(DaemonShare(lambda: tmp_path_factory.mktemp("diskless"), settings, workers=2)) as share:
        yield share


@pytest.fixture
def daemon(diskless_share, request):
    shown_on_failure(request, diskless_share.daemon())
    return diskless_share.daemon()


@pytest.fixture(scope="package")
def encrypted(needs_moto, tmp_path_factory):
    """A daemon that encrypts, and its bucket."""
    with (
        closing(RecordedBucket()) as made,
        closing(DaemonShare(lambda: tmp_path_factory.mktemp("encrypted"), s3_settings(made.settings()))) as share,
    ):
        enable(tmp_path_factory.mktemp("keys") / "keys", share.daemon())
        yield share.daemon(), made
