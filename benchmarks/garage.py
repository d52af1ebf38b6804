"""A Garage cluster on loopback that keeps two copies, and syncs both its metadata and its data."""

import contextlib
import secrets
import subprocess
from collections.abc import Iterator
from pathlib import Path

from benchmarks.s5cmd import REGION, Endpoint
from benchmarks.servers import process
from tests.support.ports import free_port
from tests.support.waiting import eventually

GARAGE = "Garage"

_CONFIGURATION = """\
metadata_dir = "{directory}/metadata"
data_dir = "{directory}/data"
replication_factor = 2
metadata_fsync = true
data_fsync = true
rpc_bind_addr = "127.0.0.1:{rpc_port}"
rpc_public_addr = "127.0.0.1:{rpc_port}"
rpc_secret = "{secret}"

[s3_api]
s3_region = "{region}"
api_bind_addr = "127.0.0.1:{port}"
"""


@contextlib.contextmanager
def garage_cluster(directory: Path, count: int) -> Iterator[Endpoint]:
    """Run ``count`` nodes in separate zones, with a bucket and a key for it."""
    directory.mkdir()
    secret, files = secrets.token_hex(32), [directory / f"node-{number}.toml" for number in range(count)]
    first = files[0]
    with contextlib.ExitStack() as stack:
        nodes = {}
        for file in files:
            port = free_port()
            values = {"port": port, "rpc_port": free_port(), "secret": secret, "region": REGION}
            file.write_text(_CONFIGURATION.format(directory=file.with_suffix(""), **values))
            pid, _ = stack.enter_context(process("garage", "-c", str(file), "server", port=port))
            nodes[f"http://127.0.0.1:{port}"] = pid
            address = _garage(file, "node", "id", "--quiet").strip()
            if file != first:
                _garage(first, "node", "connect", address)
            _garage(first, "layout", "assign", "--zone", file.stem, "--capacity", "100G", address.partition("@")[0])
        _garage(first, "layout", "apply", "--version", "1")
        eventually(lambda: all(_is_healthy(file, count) for file in files), within_seconds=120, what="all nodes")
        credentials = f"GK{secrets.token_hex(12)}", secrets.token_hex(32)
        _garage(first, "key", "import", "--yes", *credentials)
        _garage(first, "bucket", "create", "bucket")
        _garage(first, "bucket", "allow", "--read", "--write", "--key", credentials[0], "bucket")
        yield Endpoint(nodes, credentials)


def _is_healthy(file: Path, count: int) -> bool:
    return f'"storageNodesUp": {count}' in _garage(file, "json-api", "GetClusterHealth")


def _garage(file: Path, *arguments: str) -> str:
    done = subprocess.run(["garage", "-c", str(file), *arguments], check=False, capture_output=True, text=True)
    if done.returncode:
        raise SystemExit(f"garage {' '.join(arguments[:2])} failed:\n{done.stderr}")
    return done.stdout
