"""The daemon behind the proxy."""

from contextlib import closing

import pytest

from tests.acceptance.conftest import ROOMY_LIMITS
from tests.support.daemon import Daemon, merged


@pytest.fixture(scope="module")
def daemon(tmp_path_factory, daemon_settings):
    """A daemon with two workers. Each module enables its protocols in the fixture ``daemon_settings``."""
    settings = merged({"limits": ROOMY_LIMITS, "server": {"workers": 2}}, daemon_settings)
    with closing(Daemon(tmp_path_factory.mktemp("interruptions"), settings)) as daemon:
        yield daemon.start()
        assert not [event for event in daemon.events() if event["level"] in ("error", "critical")]
