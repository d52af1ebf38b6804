"""
The real MinIO server and its client ``mc``, confined to loopback. Tests that use them are marked ``full``.

``tests/conftest.py`` registers the fixtures ``minio`` and ``mc``.
"""

import json
import os
import shutil
import subprocess
import sys
from contextlib import closing
from functools import cache
from pathlib import Path

import boto3
import pytest
from botocore.config import Config

from tests.support.forking import die_with_parent
from tests.support.http import Client
from tests.support.ports import free_port
from tests.support.waiting import eventually

OFFLINE = {"MINIO_UPDATE": "off", "MINIO_BROWSER": "off", "MINIO_CALLHOME_ENABLE": "off", "MC_UPDATE": "off"}
"""The environment that turns off the update checks, the console and the reports to MinIO's vendor."""


@cache
def program(name):
    """Return the path of ``minio`` or ``mc``, from the virtual environment or the ``PATH``."""
    for directory in (Path(sys.prefix, "minio/bin"), *os.get_exec_path()):
        if path := shutil.which(name, path=directory):
            version = subprocess.run(
                [path, "--version"], env=os.environ | OFFLINE, capture_output=True, check=False
            )
            if b"MinIO" in version.stdout:  # Midnight Commander is also named mc.
                return path
    raise AssertionError(f"MinIO's {name} is missing: install it with 'etc/dev/require-minio {sys.prefix}'")


def _environment(home):
    """Return an environment without the developer's aliases, credentials and proxies."""
    return {"HOME": str(home), "PATH": os.defpath, **OFFLINE}


class MinioServer:
    """A MinIO process with one drive in ``directory``. ``environment`` holds further settings."""

    access_key = "minio-root"
    secret_key = "minio-root-password"

    def __init__(self, directory, environment=None):
        self.directory = directory
        self.environment = environment or {}
        self.address = ("127.0.0.1", free_port())
        self.endpoint = f"http://127.0.0.1:{self.address[1]}"
        self._process = None

    def start(self):
        """Start the server, and wait until it accepts writes."""
        home, log_path = self.directory, self.directory / "minio.log"
        root = {"MINIO_ROOT_USER": self.access_key, "MINIO_ROOT_PASSWORD": self.secret_key}
        with log_path.open("ab") as log:
            self._process = subprocess.Popen(
                [program("minio"), "server", "--address", self.endpoint.removeprefix("http://"), home / "data"],
                env=_environment(home) | root | self.environment,
                stdout=log,
                stderr=log,
                preexec_fn=die_with_parent,
            )

        def ready():
            assert self._process.poll() is None, f"MinIO exited:\n{log_path.read_text()}"
            try:
                with closing(Client(self.address, None)) as client:
                    return client.request("GET", "/minio/health/cluster").status == 200
            except OSError, EOFError:
                return False

        eventually(ready, within_seconds=60, what="a ready MinIO")
        return self

    def close(self):
        """Stop the server."""
        if self._process is not None:
            self._process.kill()
            self._process.wait(10)

    def client(self, **config):
        """Return a boto3 client of the root user. ``config`` holds arguments of botocore's ``Config``."""
        return boto3.client(
            "s3",
            endpoint_url=self.endpoint,
            region_name="us-east-1",
            aws_access_key_id=self.access_key,
            aws_secret_access_key=self.secret_key,
            config=Config(**{"retries": {"total_max_attempts": 1}, "proxies": {}} | config),
        )


class Mc:
    """A runner for ``mc`` that keeps its configuration in ``directory``, which is also its working directory."""

    def __init__(self, directory):
        self.directory = directory
        configuration = directory / ".mc"
        configuration.mkdir(parents=True)
        # Without this file, mc would define aliases for public servers.
        (configuration / "config.json").write_text(json.dumps({"version": "10", "aliases": {}}))
        self.environment = _environment(directory) | {"MC_CONFIG_DIR": str(configuration)}

    def alias(self, name, endpoint, access_key, secret_key):
        """Define an alias for a server."""
        self("alias", "set", name, endpoint, access_key, secret_key)

    def run(self, *arguments, stdin=""):
        """Run a command, and return the completed process whatever its exit status."""
        return subprocess.run(
            [program("mc"), *map(str, arguments)],
            env=self.environment,
            cwd=self.directory,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )

    def __call__(self, *arguments, stdin=""):
        """Run a command that must succeed, and return its output. mc exits with 0 after some errors."""
        done = self.run(*arguments, stdin=stdin)
        assert (done.returncode, done.stderr) == (0, ""), f"mc {arguments}:\n{done.stdout}{done.stderr}"
        return done.stdout

    def json(self, *arguments):
        """Run a command that must succeed with ``--json``, and return its records."""
        records = [json.loads(line) for line in self("--json", *arguments).splitlines()]
        assert all(record.get("status") != "error" for record in records), records
        return records


@pytest.fixture(scope="module")
def minio(tmp_path_factory):
    """A MinIO server for the tests of one module. Each test creates its own buckets."""
    with closing(MinioServer(tmp_path_factory.mktemp("minio"))) as server:
        yield server.start()


@pytest.fixture
def mc(tmp_path):
    """A runner for ``mc`` without any alias."""
    return Mc(tmp_path / "mc")
