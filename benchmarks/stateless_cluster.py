"""Runs nodes without a disk on PostgreSQL and MinIO, which they reach through proxies that count and delay."""

import secrets
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from callfs.client import Client
from tests.support import postgres
from tests.support.cluster import Cluster
from tests.support.counting_proxies import BucketProxy, SqlProxy
from tests.support.daemon import ADMINS, Daemon
from tests.support.minio import MinioServer, program
from tests.support.s3_api import s3_settings
from tests.support.waiting import eventually

CONTENT = b"x" * 1024
"""The content of a small file. It is stored in the bucket, not inline."""
QUOTA_USER = "bob"
REPLACED_FILES = 96


def require_minio() -> None:
    """Exit with instructions if MinIO is not installed."""
    try:
        program("minio")
    except AssertionError as error:
        raise SystemExit(str(error)) from None


@dataclass(frozen=True)
class Stores:
    """The servers that all clusters of a benchmark share, and the directory for their nodes."""

    directory: Path
    database: postgres.PostgresServer
    minio: MinioServer


@contextmanager
def running_stores(directory: Path) -> Iterator[Stores]:
    """Run PostgreSQL and MinIO. PostgreSQL does not sync, so that a commit takes only the proxy's delay."""
    with postgres.running() as database, closing(MinioServer(directory)) as minio:
        yield Stores(directory, database, minio.start())


class StatelessCluster:
    """
    Running single-process nodes with their own schema, bucket and proxies.

    :param code: the source tree of another version to run.
    """

    def __init__(
        self, stores: Stores, size: int, settings: Mapping[str, Any] | None = None, code: Path | None = None
    ) -> None:
        self._stores = stores
        self._name = f"cluster-{secrets.token_hex(4)}"
        self._dsn = stores.database.new_schema()
        stores.minio.client().create_bucket(Bucket=self._name)
        with ExitStack() as stack:
            self.sql = stack.enter_context(closing(SqlProxy(stores.database.port)))
            self.bucket = stack.enter_context(closing(BucketProxy(stores.minio.address[1])))
            cluster = stack.enter_context(closing(Cluster(stores.directory / self._name, self, settings, nodes=0)))
            self.nodes: list[Daemon] = [cluster.add_node(s3_settings()) for _ in range(size)]
            if code is not None:
                for node in self.nodes:
                    node.fresh, node.environment = True, {"PYTHONPATH": str(code)}
            cluster.start()
            self._stack = stack.pop_all()

    def settings(self) -> dict[str, Any]:
        """Return the settings that lead to the proxies. :class:`Cluster` asks for them."""
        return {
            # Requests queue for a delayed database, which must not make them fail.
            "server": {"metadata_op_timeout": "60s", "file_op_timeout": "60s"},
            "metadata_store": {"type": "postgres", "dsn": self.sql.dsn(self._dsn)},
            "backend": {
                "default_backend": "s3",
                "localfs_root_path": "",
                "s3_bucket_name": self._name,
                "s3_endpoint": self.bucket.endpoint,
                "s3_access_key": MinioServer.access_key,
                "s3_secret_key": MinioServer.secret_key,
            },
        }

    def set_quota(self) -> None:
        """Give :data:`QUOTA_USER` a quota far above any usage, and wait until it is active."""
        node = self.nodes[0]
        with Client(node.origin, node.keys[ADMINS[0]]) as admin:
            admin.set_user(QUOTA_USER, quota={"bytes": 1 << 40})
            eventually(
                lambda: admin.user_usage(QUOTA_USER).accuracy == "current", within_seconds=60, what="current totals"
            )

    def write_files(self) -> None:
        """Write :data:`REPLACED_FILES` small files through all nodes in turn. A second call replaces them."""
        for number in range(REPLACED_FILES):
            with closing(self.nodes[number % len(self.nodes)].client()) as client:
                client.stored(f"/replaced/{number}", secrets.token_bytes(len(CONTENT)))

    def garbage_count(self) -> int:
        """Return the length of the garbage queue, without passing through the proxy."""
        with self._stores.database.connect(self._dsn) as connection:
            return connection.execute("SELECT count(*) FROM callfs_fs_garbage").fetchall()[0][0]

    def close(self) -> None:
        """Stop the nodes and the proxies."""
        self._stack.close()
