"""The read cache on the data disk, which has 24 MiB."""

import os
import subprocess

import pytest

from callfs.client import Client
from callfs.config.schema import BackendConfig, Config
from callfs.daemon.foreign_files import refuse_cache_among_data
from callfs.errors import StartupError
from tests.support.daemon import merged
from tests.support.sftp import connect, sftp_settings
from tests.support.tiering import bucket_settings, findings, run
from tests.support.waiting import eventually

pytestmark = [pytest.mark.moto, pytest.mark.root, pytest.mark.timeout(120)]
MIB = 1 << 20


def cached_bytes(disk):
    return sum(each.stat().st_blocks * 512 for each in disk.inside.glob("data/cache/*/*/*"))


@pytest.fixture
def start(start_on_disk, disk):
    def start(settings=None):
        cache = bucket_settings(s3_cache_path=str(disk.folder / "data" / "cache"))
        node = start_on_disk(merged(cache, settings or {}))
        assert "foreign_files_found" not in node.log_text()
        return node, Client(node.origin, node.keys["alice"])

    return start


def test_it_gives_way_before_history_is_purged_or_a_write_is_refused(start, disk):
    node, client = start({"backend": {"tier_below_free": "12MiB"}})
    node.client().made("/archive")
    run(node, "policy set /archive --keep 1d --purgeable --s3-after 90d")
    with client:
        client.write("/archive/deleted", deleted := os.urandom(2 * MIB))
        client.remove("/archive/deleted")
        assert node.client().put("/popular", popular := os.urandom(20 * MIB), "backend=s3").status == 201
        assert client.read("/popular") == popular
        eventually(lambda: cached_bytes(disk) > 12 * MIB, what="a full cache")
        assert disk.free_bytes() > 6 * MIB
        assert "tiered_early" not in node.log_text()

        client.write("/large", large := os.urandom(14 * MIB))
        assert [client.read(each) for each in ("/large", "/popular")] == [large, popular]
        (item,) = client.history("/archive/deleted")
        assert client.read("/archive/deleted", version=item.version) == deleted
    assert "history_purged_early" not in findings(node)


def test_it_gives_way_to_the_scratch_files_of_a_node_without_a_disk(start_daemon, disk):
    cache = {"s3_cache_path": str(disk.folder / "data" / "cache"), "localfs_root_path": "", "default_backend": "s3"}
    settings = bucket_settings(**cache) | sftp_settings() | {"server": {"min_free_bytes": "1MiB"}}
    node = start_daemon(settings, wrapper=disk.wrapper, environment={"TMPDIR": str(disk.folder)})
    with Client(node.origin, node.keys["alice"]) as client, connect(node) as sftp:
        client.write("/popular", popular := os.urandom(22 * MIB))
        assert client.read("/popular") == popular
        eventually(lambda: cached_bytes(disk) > 18 * MIB, what="a full cache")
        with sftp.open("/backwards", "w") as file:  # writes out of order are staged
            for offset in (4 * MIB, 0):
                file.seek(offset)
                file.write(popular[offset : offset + 4 * MIB])
        assert cached_bytes(disk) < 18 * MIB
        assert client.read("/backwards") == popular[: 8 * MIB]


def test_it_leaves_inodes_and_tolerates_a_read_only_disk(start_daemon, disk):
    def remount(options):
        subprocess.run([*disk.wrapper, "mount", "-o", f"remount,{options}", disk.folder], check=True)

    remount("nr_inodes=60")
    settings = bucket_settings(s3_cache_path=str(disk.folder / "data" / "cache"), default_backend="s3")
    node = start_daemon(settings, wrapper=disk.wrapper)
    files = {f"/{number}": os.urandom(100) for number in range(70)}
    with Client(node.origin, node.keys["alice"]) as client:
        client.write("/large", large := os.urandom(3 * MIB))
        assert client.read("/large") == large
        eventually(lambda: cached_bytes(disk) >= len(large), what="the large file")
        for path, content in files.items():
            client.write(path, content)
            assert client.read(path) == content
        assert node.terminate() == 0
        assert cached_bytes(disk)
        assert os.statvfs(disk.inside).f_favail >= 2
        assert "s3_cache_failed" not in node.log_text()

    remount("ro")
    with Client(node.start().origin, node.keys["alice"]) as client:
        assert {path: client.read(path) for path in files} == files
    assert node.terminate() == 0
    assert node.log_text().count("s3_cache_failed") == 1


@pytest.mark.parametrize("path", [".", "data", "data/blobs", "data/staging/cache"])
def test_it_cannot_be_where_the_node_keeps_its_data(tmp_path, path):
    backend = BackendConfig(localfs_root_path=tmp_path / "data", s3_cache_path=tmp_path / path)
    with pytest.raises(StartupError, match="is used for the node's data"):
        refuse_cache_among_data(Config(backend=backend))
