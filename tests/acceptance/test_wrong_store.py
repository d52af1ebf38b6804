"""A node whose configuration leads to an empty metadata store: it refuses to start, and leaves that as it is."""

import secrets
from pathlib import Path
from typing import Any

import pytest

from tests.acceptance.conftest import StartDaemon
from tests.support.daemon import Daemon
from tests.support.ports import free_port
from tests.support.postgres import shared_server as postgres_server
from tests.support.redis import RedisServer
from tests.support.s3 import shared_server as s3_server

WRONG = "The files of this node belong to the metadata store"


def refused(daemon: Daemon, store: dict[str, Any], **more: Any) -> str:
    """What a node says that has had a store of its own until now."""
    assert daemon.terminate() == 0
    daemon.write_config({"metadata_store": store, **more})
    return daemon.refuses_to_start()[1]


def test_redis(start_daemon: StartDaemon, redis: RedisServer) -> None:
    """No key is written, and the message says how to save what Redis may have lost."""
    said = refused(start_daemon(), {"type": "redis", "redis_addr": redis.address})
    assert WRONG in said
    assert "SHUTDOWN NOSAVE" in said
    assert redis.all_keys() == set()


@pytest.mark.moto
def test_node_without_a_disk(start_daemon: StartDaemon, redis: RedisServer) -> None:
    """The bucket tells whose the files are."""
    s3 = s3_server()
    backend = {
        "localfs_root_path": "",
        "default_backend": "s3",
        "s3_bucket_name": s3.bucket,
        "s3_key_prefix": f"wrong-store/{secrets.token_hex(4)}/",
        "s3_endpoint": s3.endpoint,
        "s3_addressing": "path",
        "s3_access_key": s3.access_key,
        "s3_secret_key": s3.secret_key,
    }
    said = refused(start_daemon({"backend": backend}), {"type": "redis", "redis_addr": redis.address})
    assert WRONG in said
    assert redis.all_keys() == set()


@pytest.mark.postgres
def test_postgres(start_daemon: StartDaemon) -> None:
    """No table is made."""
    dsn = postgres_server().new_schema()
    assert WRONG in refused(start_daemon(), {"type": "postgres", "dsn": dsn})
    with postgres_server().connect(dsn) as connection:
        assert connection.execute("SELECT 1 FROM pg_tables WHERE schemaname = current_schema()").fetchall() == []


def test_sqlite(start_daemon: StartDaemon, tmp_path: Path) -> None:
    """No database is made."""
    elsewhere = tmp_path / "elsewhere.sqlite3"
    assert WRONG in refused(start_daemon(), {"sqlite_path": str(elsewhere)})
    assert not elsewhere.exists()


def test_raft(start_daemon: StartDaemon, tmp_path: Path) -> None:
    """No cluster is formed."""
    folder = tmp_path / "raft"
    raft = {"bootstrap": True, "data_dir": str(folder), "bind_addr": f"127.0.0.1:{free_port()}"}
    said = refused(start_daemon(), {"type": "raft"}, raft=raft)
    assert "raft.bootstrap" in said
    assert not folder.exists()
