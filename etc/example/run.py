"""Runs the example: a CallFS node, the web application and its worker. Start it with ``make example``."""

import argparse
import os
import secrets
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from node import add_application, running_node


def run(data: Path, port: int, node_port: int) -> None:
    """Run until one of the processes ends, and then stop the others."""
    data.mkdir(mode=0o700, parents=True, exist_ok=True)
    origins = [f"http://{host}:{port}" for host in ("127.0.0.1", "localhost")]
    with running_node(data, node_port, origins) as admin, ExitStack() as stack:
        signing_file, manage_file = data / "signing-key", data / "manage-key"
        if not manage_file.exists():
            signing_key, manage_key = add_application(admin)
            signing_file.write_text(signing_key)
            manage_file.write_text(manage_key)
        environment = os.environ | {
            "BASE": admin.url,
            "APP_KEY": signing_file.read_text(),
            "MANAGE_KEY": manage_file.read_text(),
            "DATABASE": str(data / "application.sqlite3"),
            "SESSION_SECRET": secrets.token_hex(),
        }
        for command in (
            [sys.executable, "worker.py", str(data / "cursor")],
            [sys.executable, "-m", "uvicorn", "app:app", "--host=127.0.0.1", f"--port={port}", "--no-access-log"],
        ):
            process = subprocess.Popen(command, cwd=Path(__file__).parent, env=environment, start_new_session=True)
            stack.callback(process.wait)
            stack.callback(process.terminate)
        os.wait()
        raise ChildProcessError(f"a process has ended; see above, or {data / 'node.log'}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--data", type=Path, default=".dev/example")
    parser.add_argument("--port", type=int, default=8000)
    parser.add_argument("--node-port", type=int, default=8001)
    options = parser.parse_args()
    os.umask(0o077)
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: sys.exit())
    try:
        run(options.data.resolve(), options.port, options.node_port)
    except OSError as error:
        sys.exit(f"example: {error}")
