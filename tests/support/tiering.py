"""Helpers for nodes that have both a disk and a bucket."""

import sys

from tests.backends.s3.support import new_prefix
from tests.support.daemon import callfs
from tests.support.s3 import shared_server
from tests.support.waiting import eventually

EAGER = (sys.executable, "-m", "tests.support.eager_daemon")


def bucket_settings(server=None, **backend):
    """Return the configuration for a new prefix."""
    s3 = server or shared_server()
    names = {"bucket_name": s3.bucket, "key_prefix": new_prefix(), "endpoint": s3.endpoint, "addressing": "path"}
    names |= {"access_key": s3.access_key, "secret_key": s3.secret_key}
    return {"backend": {f"s3_{name}": value for name, value in names.items()} | backend}


def objects(node):
    """Return the keys of a node's blobs on the shared server."""
    return set(shared_server().keys(node.settings["backend"]["s3_key_prefix"] + "blobs/"))


def remove_bucket(node):
    """Remove the bucket from a node's configuration file."""
    node.settings["backend"] = {key: value for key, value in node.settings["backend"].items() if "s3_" not in key}
    node.write_config()


def run(node, line, status=0):
    """Run a command with a node's configuration, and return its output."""
    done = callfs(*line.removeprefix("callfs ").split(), "-c", str(node.config_path))
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout + done.stderr


def findings(node):
    """Return the findings of the status by code."""
    return {each["code"]: each for each in node.client("carol").request("GET", "/v1/status").json()["findings"]}


def wait_for(node, code):
    return eventually(lambda: findings(node).get(code), within_seconds=60, what=f"the finding {code}")


def wait_for_end(node, code):
    eventually(lambda: code not in findings(node), within_seconds=60, what=f"the end of {code}")
