"""The features of format 7 in a cluster that still has a node of the previous release."""

import pytest

from callfs.client import Client, ServiceUnavailable
from tests.acceptance.test_quotas import run
from tests.support.cluster import running_cluster
from tests.support.waiting import eventually


@pytest.mark.usefixtures("needs_redis")
def test_a_child_quota_waits_for_the_last_node(tmp_path, released_code):
    with running_cluster(tmp_path, "redis", nodes=0) as cluster:
        older, newer = cluster.add_node(), cluster.add_node()
        older.fresh, older.environment = True, {"PYTHONPATH": str(released_code)}
        older.start()
        newer.start()
        with Client(newer.origin, newer.keys["carol"], patience_seconds=0) as admin:
            with pytest.raises(ServiceUnavailable, match="until all nodes of the cluster are upgraded"):
                admin.set_policy("/", child_quota={"files": 1})
            assert "child-quota" not in run(newer, "callfs policy unset / --all")
            assert older.terminate() == 0
            older.environment = {}
            older.start()

            def is_accepted():
                body = b'{"child_quota": {"files": 0}}'
                return newer.client("carol").request("PATCH", "/v1/policy/", body).status == 200

            eventually(is_accepted, what="the new level")
        assert older.client().put("/new/f", b"").refused(507, "QUOTA_EXCEEDED")
