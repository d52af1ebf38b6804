"""Starts a private CallFS node, and does what an administrator does for the application."""

import os
import secrets
import socket
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from callfs.client import CallFSError, Client

ROOT = "/home/app"


@contextmanager
def running_node(directory: Path, port: int = 0, origins: Sequence[str] = ()) -> Iterator[Client]:
    """Run a node that pages from ``origins`` may use, and yield an administrator's client. Port 0 is any port."""
    with socket.create_server(("127.0.0.1", port)) as probe:
        address = f"127.0.0.1:{probe.getsockname()[1]}"
    key = secrets.token_hex()
    # Inherited settings could point at the data of a real node.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("CALLFS_")}
    environment |= {
        "CALLFS_ROOT_USER": "operator",
        "CALLFS_ROOT_PASSWORD": key,
        "CALLFS_SERVER__CORS_ORIGINS": ",".join(origins),
        "CALLFS_SERVER__WORKERS": "1",
        "CALLFS_METRICS__LISTEN_ADDR": "",
        "CALLFS_S3__LISTEN_ADDR": "",
    }
    command = [sys.executable, "-m", "callfs", "serve", "--listen", address, str(directory / "node")]
    with (
        (directory / "node.log").open("a") as log,
        subprocess.Popen(command, env=environment, stdout=log, stderr=log, start_new_session=True) as process,
        Client(f"http://{address}", key, patience_seconds=0) as admin,
    ):
        try:
            while not is_ready(admin):
                if process.poll() is not None:
                    raise ChildProcessError(f"CallFS did not start; see {log.name}")
                time.sleep(0.1)
            yield admin
        finally:
            process.terminate()
            process.wait()


def is_ready(admin: Client) -> bool:
    try:
        admin.stat("/")
    except CallFSError:
        return False
    return True


def add_application(admin: Client) -> tuple[str, str]:
    """Create the application's user. Return a key that signs tokens, and one that manages customers."""
    if all(user.id != "app" for user in admin.users()):
        admin.add_user("app", restricted=True)
    admin.set_policy(ROOT, child_quota={"bytes": 500_000_000, "files": 1000})
    signing_key = admin.create_key(user="app", path=ROOT, signing=True).key
    manage_key = admin.create_key(user="app", path=ROOT, level="manage").key
    assert signing_key is not None
    assert manage_key is not None
    return signing_key, manage_key
