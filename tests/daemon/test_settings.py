"""Settings reach the file system layer."""

import pytest

from callfs.config.display import render_config
from callfs.config.reload import reloadable_changes
from callfs.config.shared import shared_settings
from callfs.daemon.settings import engine_settings
from tests.config.support import Folder


def test_values_other_than_the_defaults(tmp_path):
    config = Folder(tmp_path).load("backend: {garbage_delay: 5s}\nerasure: {min_file_size: 2KiB}\n").config
    settings = engine_settings(config)
    assert (settings.garbage_delay_seconds, settings.erasure.min_file_size) == (5, 2048)


@pytest.mark.parametrize(
    ("settings", "size"),
    [
        ("log: {}", 16384),
        ("metadata_store: {type: raft}", 4096),
        ("raft: {enabled: true}", 4096),
        ("metadata_store: {type: postgres, dsn: 'postgresql://localhost/callfs'}", 0),
        ("metadata_store: {type: redis}", 0),
        ("ha: {replication_enabled: true, replica_backend: s3}\nbackend: {s3_bucket_name: b}", 0),
    ],
)
def test_automatic_inline_size(tmp_path, settings, size):
    automatic = Folder(tmp_path).load(settings).config
    off = Folder(tmp_path).load(settings, CALLFS_BACKEND__INLINE_MAX_SIZE="0").config
    assert (engine_settings(off).inline_max_size, engine_settings(automatic).inline_max_size) == (0, size)
    assert reloadable_changes(off, automatic).after_restart == ("backend.inline_max_size",)
    assert shared_settings(off)["backend.inline_max_size"] == "0"


ROOT = {"CALLFS_ROOT_USER": "app", "CALLFS_ROOT_PASSWORD": "the-root-password-0123"}


@pytest.mark.parametrize(
    ("settings", "environment", "shown", "shared"),
    [
        ("log: {}", {}, "[]  # default", None),
        ("log: {}", ROOT, '["*"]  # implied by auth.root_user', ["*"]),
        ("s3: {buckets: [uploads]}", {}, '["*"]  # implied by s3.buckets', ["*"]),
        ("s3: {default_cors_origins: []}", ROOT, "[]  # /", []),
        ("s3: {default_cors_origins: []}", {}, "[]  # /", []),
        ("log: {}", ROOT | {"CALLFS_S3__DEFAULT_CORS_ORIGINS": ""}, "[]  # environment", []),
    ],
)
def test_default_cors_origins(tmp_path, settings, environment, shown, shared):
    loaded = Folder(tmp_path).load(settings, CALLFS_S3__LISTEN_ADDR=":9000", **environment)
    assert f"  default_cors_origins: {shown}" in render_config(loaded.config, loaded.sources)
    assert shared_settings(loaded.config, loaded.sources).get("s3.default_cors_origins") == shared


def test_only_given_cors_origins_are_reported_as_unused(tmp_path):
    folder = Folder(tmp_path)
    assert folder.load("s3: {buckets: [uploads]}").warnings == ()
    (warning,) = folder.load("s3: {default_cors_origins: ['*']}").warnings
    assert warning.startswith("s3.default_cors_origins: has no effect")
