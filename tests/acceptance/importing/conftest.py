import os
import secrets
import sys

import pytest

from callfs.client import Client
from tests.support.daemon import Daemon
from tests.support.forking import child_environment, run

LARGE = 300_000
"""The size of a file that is streamed or cloned, not batched."""
MTIME_NS = 1_000_000_000_123_456_000


def importing(daemon, *arguments, status=0, before=(), program=("-m", "callfs"), **environment):
    """Run ``callfs import``, check its exit status unless that is ``None``, and return the finished process."""
    command = [*before, sys.executable, *program, "import", "-c", str(daemon.config_path), *map(str, arguments)]
    done = run(
        command,
        environment=child_environment({"AWS_EC2_METADATA_DISABLED": "true", **environment}),
        timeout_seconds=600,
    )
    assert "Traceback" not in done.stderr, done.stderr
    assert status in (None, done.returncode), done.stdout + done.stderr
    return done


def hooked(code):
    """Return the ``program`` that runs the command after some setup code."""
    return "-c", f"import os, runpy, signal, sys\n{code}\nrunpy.run_module('callfs', run_name='__main__')"


def client_of(daemon, user="carol"):
    return Client(daemon.origin, daemon.keys[user], patience_seconds=0)


def write_tree(root, files):
    for name, content in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(content)
        os.utime(root / name, ns=(MTIME_NS, MTIME_NS))


def local_files(root):
    found = (path for path in root.rglob("*") if path.is_file() and not path.is_symlink())
    return {str(path.relative_to(root)): path.read_bytes() for path in found}


def remote_files(client, top):
    entries = [entry for entry in client.list(top, recursive=True) if not entry.is_directory]
    return {entry.path[len(top.rstrip("/")) + 1 :]: client.read(entry.path) for entry in entries}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    daemon = Daemon(tmp_path_factory.mktemp("node"), {"server": {"max_upload_bytes": LARGE + 100}})
    try:
        yield daemon.start()
    finally:
        daemon.close()


@pytest.fixture
def admin(node):
    with client_of(node) as client:
        yield client


@pytest.fixture
def source(tmp_path):
    (tmp_path / "source").mkdir(0o755)
    return tmp_path / "source"


@pytest.fixture
def top():
    """A destination that does not exist yet."""
    return f"/import-{secrets.token_hex(4)}"
