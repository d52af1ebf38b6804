"""The features of format 7 in a cluster that still has a node of the previous release."""

import pytest

from callfs.client import Client, ServiceUnavailable
from tests.acceptance.test_quotas import run
from tests.acceptance.test_second_copies import copies, put  # noqa: F401
from tests.support import tus
from tests.support.cluster import running_cluster
from tests.support.daemon import callfs
from tests.support.images import photo
from tests.support.waiting import eventually


def _caches(node, thumbnail):
    return any(thumbnail[100:150] in each.read_bytes() for each in node.root.glob("thumbnail-cache.sqlite3*"))


@pytest.mark.usefixtures("needs_redis")
def test_child_quotas_and_erasing_wait_for_the_last_node(tmp_path, format_6_code):
    with running_cluster(tmp_path, "redis", nodes=0) as cluster:
        older, newer = cluster.add_node(), cluster.add_node()
        older.environment = {"PYTHONPATH": str(format_6_code)}
        older.start()
        newer.start()
        with Client(newer.origin, newer.keys["carol"], patience_seconds=0) as admin:
            with pytest.raises(ServiceUnavailable, match="until all nodes of the cluster are upgraded"):
                admin.set_policy("/", child_quota={"files": 1})
            assert "child-quota" not in run(newer, "callfs policy unset / --all")
            with Client(older.origin, older.keys["carol"]) as client:
                client.write("/eve/avatar", photo(b"eve", (200, 150)))
                thumbnail = client.thumbnail("/eve/avatar", 160).data
            upload = tus.begun(older.client("carol"), 10, path="/eve/film")
            with pytest.raises(ServiceUnavailable, match="until all nodes of the cluster are upgraded"):
                admin.erase("/eve")
            assert admin.stat("/eve/avatar").size
            assert older.terminate() == 0
            older.environment = {}
            older.start()

            def is_accepted():
                body = b'{"child_quota": {"files": 0}}'
                return newer.client("carol").request("PATCH", "/v1/policy/", body).status == 200

            eventually(is_accepted, what="the new level")
            assert tus.look(older.client("carol"), upload).status == 200
            assert _caches(older, thumbnail)
            assert {each.kind for each in admin.erase("/eve").pending} <= {"delay"}
            assert tus.look(older.client("carol"), upload).status == 404
            assert not _caches(older, thumbnail)
        assert older.client().put("/new/f", b"").refused(507, "QUOTA_EXCEEDED")


@pytest.mark.slow
def test_backups_continue_across_upgrades_and_a_downgrade(copies, format_6_code):  # noqa: F811
    released = {"PYTHONPATH": str(format_6_code)}

    def as_released(command, node, place):
        done = callfs(command, "-c", str(node.config_path), str(place), environment=released, folder=node.folder)
        assert done.returncode == 0, done.stderr

    def run_and_upgrade(node, name):
        node.environment = released
        as_released("backup", put(node.start(), f"{name}-old"), copies.backups)
        node.terminate()
        node.environment = {}
        assert not copies.back_up(put(node.start(), f"{name}-new"), "--keep=9")["diverged"]
        node.terminate()

    run_and_upgrade(copies.empty(), "first")
    as_released("restore", downgraded := copies.empty(), min(copies.paths))
    run_and_upgrade(downgraded, "second")
    assert copies.restore_files()[0] == {"first-old", "second-old", "second-new"}
