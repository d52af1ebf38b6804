"""Tokens beside the last release without them, and beside the previous release."""

import pytest

from tests.acceptance.tokens.conftest import SETTINGS, App
from tests.support.cluster import Cluster, metadata_server
from tests.support.raftcluster import RaftCluster, running_raft_cluster
from tests.support.releases import extract_release
from tests.support.tokens import Holder, post_json, signing_key
from tests.support.tus import add, begun, look
from tests.support.waiting import eventually


@pytest.fixture(scope="module")
def old_code(tmp_path_factory, needs_tools):
    return extract_release(tmp_path_factory.mktemp("released"), "0.5.0")


def install(node, code):
    node.environment = {"PYTHONPATH": str(code)} if code else {}
    return node


def check_upgrade(old, new):
    assert post_json(new.client(), "/v1/keys", signing=True).refused(503, "SERVICE_UNAVAILABLE")
    assert post_json(old.client(), "/v1/keys", signing=True).status == 400
    ordinary = post_json(new.client(), "/v1/keys").json()["key"]
    assert Holder(old, ordinary).put("/file").status == 201
    install(old, None).restart()
    eventually(lambda: post_json(new.client(), "/v1/keys", signing=True).status == 201, within_seconds=30)
    app = App(new)
    assert app.holder(via=old).put(app.own, b"new").status == 200
    assert app.holder().content(app.own) == b"new"


def test_raft_has_no_signing_keys_until_all_nodes_are_upgraded(tmp_path, old_code):
    def mixed(*arguments):
        cluster = RaftCluster(*arguments)
        install(cluster.nodes[0], old_code)
        return cluster

    with running_raft_cluster(tmp_path, settings=SETTINGS, make=mixed) as cluster:
        cluster.whole()
        check_upgrade(*cluster.nodes[:2])


@pytest.mark.postgres
def test_postgres_has_no_signing_keys_until_all_nodes_are_upgraded(tmp_path, old_code, request):
    server = metadata_server("postgres")
    request.addfinalizer(server.close)
    server.start()
    cluster = Cluster(tmp_path, server, SETTINGS, nodes=2)
    request.addfinalizer(cluster.close)
    old, new = install(cluster.nodes[0], old_code).start(), cluster.nodes[1].start()
    check_upgrade(old.restart(), new)  # An older node can still start while the cluster is mixed.
    assert old.terminate() == 0
    assert not install(old, old_code).launch().wait_ready()
    assert "created by a newer CallFS" in old.tail()


def test_release_0_6_never_sees_the_claims_for_downloads(tmp_path, format_6_code):
    def mixed(*arguments):
        cluster = RaftCluster(*arguments)
        install(cluster.nodes[0], format_6_code)
        return cluster

    with running_raft_cluster(tmp_path, settings=SETTINGS, make=mixed) as cluster:
        cluster.whole()
        old, new = cluster.nodes[:2]
        app = App(new)
        assert app.holder("read", "thumbnail", via=old).get(app.own).status == 401
        assert app.holder("read", filename="a.txt", via=old).get(app.own).status == 401
        eve, plain = app.holder("create", "thumbnail", filename="a.txt"), app.holder(via=old)
        assert eve.put(app.eve + "put", b"x").status == 201
        for name, beginner, finisher in (("new", eve, eve), ("to-old", plain, eve), ("from-old", eve, plain)):
            assert add(finisher, begun(beginner, 1, path=app.eve + name), 0, b"x").status == 204
        assert look(app.holder("thumbnail"), begun(plain, 1, path=app.eve + "unfinished")).status == 404
        rotated = app.holder(key=signing_key(app.owner), via=old)
        assert add(rotated, begun(eve, 1, path=app.eve + "rotated"), 0, b"x").status == 204
        assert {plain.content(app.eve + name) for name in ("put", "new", "to-old", "from-old", "rotated")} == {b"x"}
