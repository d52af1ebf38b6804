"""Settings reach the file system layer."""

from __future__ import annotations

from callfs.daemon.settings import engine_settings
from tests.config.support import Folder


def test_values_other_than_the_defaults(tmp_path):
    config = Folder(tmp_path).load("backend: {garbage_delay: 5s}\nerasure: {min_file_size: 2KiB}\n").config
    settings = engine_settings(config)
    assert (settings.garbage_delay_seconds, settings.erasure.min_file_size) == (5, 2048)
