"""``backend.tier_below_free`` on a disk of 24 MiB."""

import os
from urllib.parse import urlsplit

import pytest
import yaml

from callfs.client import Client
from tests.support.advice import follows_advice
from tests.support.daemon import merged
from tests.support.manual import block
from tests.support.postgres import shared_server as postgres_server
from tests.support.s3 import shared_server
from tests.support.tcpswitch import TcpSwitch
from tests.support.tiering import bucket_settings, findings, objects, run, wait_for, wait_for_end
from tests.support.waiting import eventually

pytestmark = [pytest.mark.moto, pytest.mark.root, pytest.mark.timeout(180)]
MIB = 1 << 20


@pytest.fixture
def start(start_on_disk):
    def start(settings=None):
        node = start_on_disk(merged(bucket_settings(tier_below_free="10MiB"), settings or {}))
        assert node.client().request("PUT", "/v1/files/archive/pinned?backend=localfs", b"pinned").status == 201
        node.client().stored("/elsewhere", b"no policy")
        run(node, "policy set /archive --s3-after 90d --keep 1d --purgeable")
        return node

    return start


def backend_of(node, path):
    with Client(node.origin, node.keys["alice"]) as client:
        return client.stat(path).backend


def wait_for_space(disk, size=10 * MIB):
    eventually(lambda: disk.free_bytes() >= size, within_seconds=60, what="free space")


def test_three_times_the_disk_is_neither_refused_nor_purged(start, disk):
    node, versions = start(), {f"/archive/{n}": [os.urandom(2 * MIB), os.urandom(2 * MIB)] for n in range(18)}
    with Client(node.origin, node.keys["alice"]) as client:
        for path, contents in versions.items():
            for content in contents:
                client.write(path, content)
                wait_for_space(disk)
        for path, contents in versions.items():
            (old,) = client.history(path)
            assert [client.read(path, version=old.version), client.read(path)] == contents
    assert backend_of(node, "/archive/0") == "s3"
    assert {backend_of(node, each) for each in ("/archive/17", "/archive/pinned", "/elsewhere")} == {"localfs"}
    assert not findings(node).keys() & {"history_purged_early", "tiering_paused"}


def test_tiering_comes_before_the_purge(start, disk):
    node, content = start({"backend": {"tier_below_free": "2MiB"}}), os.urandom(8 * MIB)
    node.client().delete(node.client().stored("/archive/deleted", content))
    (disk.inside / "ballast").write_bytes(bytes(12 * MIB))
    wait_for_space(disk)
    with Client(node.origin, node.keys["alice"]) as client:
        (item,) = client.history("/archive/deleted")
        assert client.read("/archive/deleted", version=item.version) == content


@follows_advice("callfs.jobs.purge.early_tiering", "make the bucket accept uploads again")
def test_no_live_file_is_lost_while_the_bucket_is_down(start, disk, request):
    switch = TcpSwitch(urlsplit(shared_server().endpoint).port)
    request.addfinalizer(switch.down)
    node, files = (
        start({"backend": {"s3_endpoint": f"http://127.0.0.1:{switch.port}"}, "server": {"file_op_timeout": "3s"}}),
        {},
    )
    switch.down()
    while (status := node.client().put(f"/archive/{len(files)}", content := os.urandom(MIB)).status) == 201:
        files[f"/archive/{len(files)}"] = content
    assert (status, len(files) > 20) == (507, True)
    assert "the bucket does not accept them" in str(wait_for(node, "tiering_paused"))
    assert {path: node.client().content(path) for path in files} == files
    switch.up()
    wait_for_space(disk)
    wait_for_end(node, "tiering_paused")
    assert {path: node.client().content(path) for path in files} == files


@follows_advice("callfs.jobs.purge.early_tiering", "delete the snapshots, clones or hard links")
def test_content_that_a_hard_link_holds_stays(start, disk):
    node = start()
    node.client().stored("/archive/file", os.urandom(8 * MIB))
    blob = max((disk.inside / "data/blobs").rglob("*"), key=lambda path: path.stat().st_size)
    os.link(blob, disk.inside / "link")
    disk.fill(8 * MIB)
    wait_for(node, "tiering_paused")
    assert not objects(node)
    (disk.inside / "link").unlink()
    wait_for_space(disk)
    wait_for_end(node, "tiering_paused")


def test_moves_that_free_nothing_stop(start, disk, request):
    """Open files hold their space as a ZFS snapshot does, without any sign of it."""
    node = start()
    for number in range(5):
        node.client().stored(f"/archive/{number}", os.urandom(2 * MIB))
    for path in filter(os.path.isfile, (disk.inside / "data/blobs").rglob("*")):
        request.addfinalizer(path.open("rb").close)
    disk.fill(8 * MIB)
    wait_for(node, "tiering_paused")
    assert len(objects(node)) == 1


@pytest.mark.postgres
def test_delayed_garbage_counts_as_free(start, disk):
    node = start({"metadata_store": {"type": "postgres", "dsn": postgres_server().new_schema()}})
    for number in range(5):
        node.client().stored(f"/archive/{number}", os.urandom(2 * MIB))
    disk.fill(9 * MIB)
    eventually(lambda: "tiered_early" in node.log_text(), within_seconds=60, what="a run of the job")
    assert (len(objects(node)), "tiering_paused" in findings(node)) == (2, False)


def test_the_setting_needs_a_bucket(start_daemon):
    node = start_daemon(yaml.safe_load(block("policies", "tier_below_free")), start=False)
    assert "backend.tier_below_free" in run(node, "config validate", 2)
    node.write_config(bucket_settings())
    run(node, "config validate")
