"""
The fixtures of the S3 tests. The helpers are in :mod:`tests.support.s3_api`.

``daemon`` is replaced, so ``alice``, ``bob``, ``carol`` and ``nobody`` are REST clients of the S3 daemon.
"""

from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

from tests.acceptance.conftest import ROOMY_LIMITS, DaemonShare, StartDaemon, shown_on_failure
from tests.support.daemon import Daemon, merged
from tests.support.s3_api import RawS3, new_bucket, s3_client, s3_settings

DOMAIN = "s3.callfs.test"
"""The domain for virtual-hosted requests to the shared daemons."""


def _share(factory: pytest.TempPathFactory, **options: Any) -> Iterator[DaemonShare]:
    settings = s3_settings({"s3": {"domains": [DOMAIN]}})
    with closing(DaemonShare(lambda: factory.mktemp("s3"), settings, **options)) as share:
        yield share


def _use(share: DaemonShare, request: pytest.FixtureRequest) -> Iterator[Daemon]:
    shared = share.daemon()
    shown_on_failure(request, shared)
    yield shared
    assert shared.running, f"the test ended the shared daemon:\n{shared.tail()}"


@pytest.fixture(scope="package")
def s3_share(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DaemonShare]:
    """Keep the shared daemon, which has two workers and uses plain HTTP."""
    yield from _share(tmp_path_factory, workers=2)


@pytest.fixture(scope="package")
def s3_tls_share(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DaemonShare]:
    """Keep the shared daemon that uses TLS. It is a single process."""
    yield from _share(tmp_path_factory, secure=True)


@pytest.fixture
def daemon(s3_share: DaemonShare, request: pytest.FixtureRequest) -> Iterator[Daemon]:
    """The shared daemon. A test must not stop or reconfigure it."""
    yield from _use(s3_share, request)


@pytest.fixture
def tls_daemon(s3_tls_share: DaemonShare, request: pytest.FixtureRequest) -> Iterator[Daemon]:
    """The shared daemon that uses TLS."""
    yield from _use(s3_tls_share, request)


@pytest.fixture
def start_s3(start_daemon: StartDaemon) -> StartDaemon:
    """Start daemons with the S3 API for one test. The arguments are those of ``start_daemon``."""

    def start(settings: dict[str, Any] | None = None, **options: Any) -> Daemon:
        return start_daemon(s3_settings(merged({"limits": ROOMY_LIMITS}, settings or {})), **options)

    return start


@pytest.fixture
def s3(daemon: Daemon) -> Iterator[Any]:
    """A boto3 client of alice, an ordinary user."""
    with closing(s3_client(daemon, "alice")) as client:
        yield client


@pytest.fixture
def s3_bob(daemon: Daemon) -> Iterator[Any]:
    """A boto3 client of bob, another ordinary user."""
    with closing(s3_client(daemon, "bob")) as client:
        yield client


@pytest.fixture
def s3_admin(daemon: Daemon) -> Iterator[Any]:
    """A boto3 client of carol, an administrator."""
    with closing(s3_client(daemon, "carol")) as client:
        yield client


@pytest.fixture
def s3_anonymous(daemon: Daemon) -> Iterator[Any]:
    """A boto3 client that does not sign."""
    with closing(s3_client(daemon, None)) as client:
        yield client


@pytest.fixture
def raw(daemon: Daemon) -> RawS3:
    """A client for raw requests that alice signs."""
    return RawS3(daemon)


@pytest.fixture
def bucket(s3: Any) -> str:
    """The name of a new bucket of alice's."""
    return new_bucket(s3)
