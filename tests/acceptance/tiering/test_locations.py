"""A bucket that is removed from the configuration, copied, or moved to another provider with the real rclone."""

import os
import re
import shutil
import subprocess

import pytest

from tests.support.advice import follows_advice
from tests.support.daemon import merged
from tests.support.encryption import enable
from tests.support.manual import block
from tests.support.postgres import shared_server as postgres_server
from tests.support.s3 import S3Server
from tests.support.tiering import EAGER, bucket_settings, findings, remove_bucket, run, wait_for, wait_for_end

pytestmark = [pytest.mark.moto, pytest.mark.postgres, pytest.mark.tools, pytest.mark.timeout(180)]


class Providers:
    """Two S3 servers, which are the rclone remotes ``old`` and ``new``."""

    def __init__(self, request):
        self.old, self.new = S3Server(own=True), S3Server(own=True)
        self._environment = {"PATH": os.environ["PATH"], "RCLONE_CONFIG": "", "AWS_EC2_METADATA_DISABLED": "true"}
        # These nodes probe twice a second, not hourly, and rclone fails if a listed object vanishes.
        self._environment["RCLONE_EXCLUDE"] = "callfs-probe-*"
        for name, server in (("OLD", self.old), ("NEW", self.new)):
            server.bucket = "example-callfs"
            request.addfinalizer(server.start().stop)
            remote = {"TYPE": "s3", "PROVIDER": "Other", "ENDPOINT": server.endpoint}
            remote |= {"ACCESS_KEY_ID": server.access_key, "SECRET_ACCESS_KEY": server.secret_key}
            self._environment |= {f"RCLONE_CONFIG_{name}_{key}": value for key, value in remote.items()}

    def _run(self, line):
        assert shutil.which("rclone"), "rclone is missing: apt-get install rclone"
        subprocess.run(line.split(), env=self._environment, check=True, timeout=60)

    def copy(self):
        self._run(block("stores", "rclone copy"))

    def copy_missing(self):
        self._run("rclone copy --metadata --ignore-existing old:example-callfs new:example-callfs")

    def switch(self, node):
        node.write_config({"backend": {"s3_endpoint": self.new.endpoint}})
        return node


@pytest.fixture
def providers(request):
    return Providers(request)


@pytest.fixture
def nodes(providers, start_daemon):
    """Two diskless nodes on PostgreSQL, which reach the old bucket through different URLs."""
    settings = bucket_settings(providers.old, default_backend="s3", localfs_root_path="", s3_labels=True)
    settings["metadata_store"] = {"type": "postgres", "dsn": postgres_server().new_schema()}
    first = start_daemon(settings, launcher=EAGER)
    own = {"auth": first.settings["auth"], "instance_discovery": {"instance_id": "node-2"}}
    own["backend"] = {"s3_endpoint": providers.old.endpoint.replace("127.0.0.1", "localhost")}
    second = start_daemon(merged(settings, own), launcher=EAGER)
    second.keys = first.keys
    return first, second


def test_the_guide_changes_the_provider(providers, nodes, tmp_path):
    first, second = nodes
    enable(tmp_path / "saved.keys", *nodes)
    files = {"/early": os.urandom(600_000), "/late": os.urandom(1000)}
    first.client().stored("/early", files["/early"])
    providers.copy()
    second.client().stored("/late", files["/late"])

    assert second.terminate() == 0
    said = providers.switch(second).refuses_to_start()[1]
    assert ("are two copies" in said, providers.old.endpoint in said) == (True, True), said

    assert first.terminate() == 0
    providers.copy()
    providers.old.stop()
    for node in nodes:
        providers.switch(node).start()
    assert "Clean" in run(first, "fsck --deep")
    for node in nodes:
        assert {path: node.client().content(path) for path in files} == files
    assert not findings(first).keys() & {"rewind", "s3_split", "second_database", "files_lost", "foreign_files"}
    new = providers.new
    for key in new.keys(first.settings["backend"]["s3_key_prefix"] + "blobs/"):
        assert "callfs-label" in new.client().head_object(Bucket=new.bucket, Key=key)["Metadata"]


@follows_advice("callfs.jobs.bucket.peer_probe", "stop all nodes, give them the same bucket")
def test_a_silent_peer_permits_the_start_and_the_alarm_follows(providers, nodes):
    first, second = nodes
    providers.copy()
    assert second.terminate() == 0
    first.stop()
    providers.switch(second).start()
    first.cont()
    wait_for(first, "s3_split")
    first.client().stored("/first", b"first")
    second.client().stored("/second", b"second")

    assert [node.terminate() for node in nodes] == [0, 0]
    providers.copy_missing()
    for node in nodes:
        providers.switch(node).start()
    run(first, "repair")
    assert (second.client().content("/first"), first.client().content("/second")) == (b"first", b"second")
    assert "s3_split" not in findings(first)


@follows_advice("callfs.jobs.bucket.location", "then run callfs repair and callfs redundancy scrub")
@pytest.mark.parametrize(("count", "code"), [(1, "files_lost"), (3, "s3_objects_missing")])
def test_objects_that_stayed_behind_are_to_be_copied(providers, start_daemon, count, code):
    node = start_daemon(bucket_settings(providers.old, default_backend="s3"))
    node.client().stored("/copied")
    providers.copy()
    paths = [node.client().stored(f"/{number}", b"late") for number in range(count)]
    providers.switch(node).restart()
    for said in (str(wait_for(node, code)), run(node, "fsck", 1), run(node, "repair --deep --no-backup", 1)):
        assert (providers.old.endpoint in said, "rclone copy" in said) == (True, True), said
        assert "remove" not in re.sub(r"\(only if that bucket is lost.*?\)", "", said)
    providers.copy_missing()
    run(node, "repair")
    run(node, "redundancy scrub")
    wait_for_end(node, code)
    assert {node.client().content(path) for path in paths} == {b"late"}


@pytest.mark.parametrize(("count", "code"), [(1, "files_lost"), (3, "s3_objects_missing")])
def test_the_alarm_can_end_although_the_former_bucket_is_lost(providers, start_daemon, count, code):
    node = start_daemon(bucket_settings(providers.old, default_backend="s3"))
    node.client().stored("/copied", b"copied")
    providers.copy()
    for number in range(count):
        node.client().stored(f"/{number}", b"late")
    assert "repair --deep --remove-lost" in wait_for(providers.switch(node).restart(), code)["next_step"]
    run(node, "repair --deep --remove-lost --no-backup")
    run(node, "redundancy scrub")
    wait_for_end(node, code)
    assert node.client().content("/copied") == b"copied"


@follows_advice("callfs.jobs.bucket.location", "in backend.s3_*, and restart the node")
def test_content_in_an_unconfigured_bucket_is_not_healthy(start_daemon):
    node = start_daemon(settings := bucket_settings())
    assert node.client().request("PUT", "/v1/files/file?backend=s3", b"content").status == 201
    remove_bucket(node)
    assert settings["backend"]["s3_key_prefix"] in wait_for(node.restart(), "s3_unconfigured")["next_step"]
    assert node.client("carol").request("GET", "/v1/status").json()["verdict"] == "unavailable"
    for line in ("fsck", "fsck --deep", "status"):
        assert "no bucket is configured" in run(node, line, 1)
    assert "Clean" in run(node, "fsck --backend localfs")
    assert node.terminate() == 0
    run(node, "fsck --remove-lost", 1)
    node.write_config(settings)
    assert "s3_unconfigured" not in findings(node.start())
    assert node.client().content("/file") == b"content"
