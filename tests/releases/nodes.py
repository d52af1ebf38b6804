"""The release's daemons, their settings, and the server that they send messages to."""

import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

from tests.acceptance.conftest import ROOMY_LIMITS
from tests.releases.launcher import CENTURY, COMMAND
from tests.support.cluster import Cluster
from tests.support.daemon import Daemon
from tests.support.ports import free_port
from tests.support.raftcluster import RaftCluster
from tests.support.s3_api import s3_settings

NETWORK = "127.3.0"
"""The stores remember addresses. No test listens on these, so a restored node reaches no other daemon."""
SETTINGS = {
    "auth": {"stored_users": True, "root_user": "keeper", "root_password": "password-of-the-root-user"},
    "backend": {"inline_max_size": "64B", "s3_labels": True},
    "erasure": {"enabled": True, "data_shards": 2, "parity_shards": 1, "chunk_size": "4KiB"},
    "limits": ROOMY_LIMITS | {"max_retention": CENTURY},
    "metadata_store": {"initial_keep": CENTURY},
    "sftp": {},
    "webhooks": {"allowed_networks": [f"{NETWORK}.9"]},
}


class Nodes(Cluster):
    """A cluster of the release's daemons."""

    def _daemon(self, number, folder, settings):
        host, launcher = f"{NETWORK}.{number}", (*COMMAND, "server")
        node = Daemon(folder, s3_settings(settings, host), host=host, launcher=launcher)
        node.write_config({"server": {"external_url": node.origin}})
        return node


class RaftNodes(Nodes, RaftCluster):
    """The same with Raft."""

    def _free_address(self, number):
        return f"{NETWORK}.{number}:{free_port()}"


@contextmanager
def rejecting_server():
    """Yield the address of a server that answers every request with 501."""

    class Handler(BaseHTTPRequestHandler):
        def log_message(self, *_):
            pass

    with HTTPServer((f"{NETWORK}.9", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"{NETWORK}.9:{server.server_port}"
        finally:
            server.shutdown()
