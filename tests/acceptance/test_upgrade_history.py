"""The upgrade of a node of the previous release fills no disk for good, and shortens the life of nothing."""

import os
from contextlib import closing

import pytest

from callfs.client import Client
from tests.acceptance.test_history_space import MIB, blobs_on, discard, disk, trash
from tests.acceptance.test_protected_history import check_refusal
from tests.support.caller import Caller
from tests.support.daemon import merged
from tests.support.ports import free_port
from tests.support.postgres import shared_server
from tests.support.raftcluster import NoServer
from tests.support.s3_api import RawS3, s3_settings

__all__ = ["disk"]

pytestmark = [pytest.mark.timeout(180), pytest.mark.full_if(store=["raft", "postgres", "redis"])]


@pytest.fixture(params=["sqlite", "raft", "postgres", "redis"])
def store(request, tmp_path):
    """The settings of a metadata store."""
    own = {"type": request.param}
    if request.param == "postgres":
        own["dsn"] = shared_server().new_schema()
    elif request.param == "redis":
        own["redis_addr"] = request.getfixturevalue("redis").address
    elif request.param == "raft":
        raft = {"bootstrap": True, "bind_addr": f"127.0.0.1:{free_port()}", "data_dir": str(tmp_path / "raft")}
        return {"metadata_store": own, "raft": raft | NoServer().settings()["raft"]}
    return {"metadata_store": own}


@pytest.fixture
def start_released(start_daemon, released_code, store, disk):
    def start(initial_keep):
        own = {"metadata_store": {"initial_keep": initial_keep}, "server": {"min_free_bytes": "1MiB"}}
        settings = s3_settings(merged(store | blobs_on(disk), own))
        return start_daemon(settings, wrapper=disk.wrapper, environment={"PYTHONPATH": str(released_code)})

    return start


def upgrade(node):
    assert node.terminate() == 0
    node.environment = {}
    node.start()


def policy(node, path):
    with Client(node.origin, node.keys["carol"]) as admin:
        return admin.policy(path).effective_history


def churn(request, prefix, rounds):
    """Overwrite one file, and upload and delete another, as a program does."""
    for _ in range(rounds):
        for method, name in (("PUT", "state"), ("PUT", "temporary"), ("DELETE", "temporary")):
            answer = request(method, f"{prefix}/{name}", os.urandom(2 * MIB) if method == "PUT" else None)
            assert answer.status < 300, answer.body


def test_a_disk_that_is_full_of_history(start_released, disk):
    node = start_released("7d")
    s3, original = RawS3(node), os.urandom(4 * MIB)
    assert s3("PUT", "/bucket").status == 200
    churn(s3, "/bucket", 20)  # it deletes as much as the disk holds
    with Client(node.origin, node.keys["carol"]) as admin:
        dana = Caller(node, "dana", admin.add_user("dana").key)
    dana.stored("/home/dana/thesis", original)
    assert dana.put("/home/dana/thesis", b"damaged").status == 200
    assert disk.free_bytes() < 8 * MIB

    upgrade(node)
    assert policy(node, "/bucket") == {"keep": 7 * 86_400, "overwrites": True, "purgeable": True, "firm": False}
    churn(s3, "/bucket", 20)
    churn(node.client().request, "/v1/files/script", 10)  # a program with a person's key
    with closing(Caller(node, "dana", dana.key)) as dana:
        answers = [dana.put(f"/home/dana/{number}", bytes(2 * MIB)) for number in range(20)]
        check_refusal(answers[-1])
        assert trash(node.client("carol")) == ["/home/dana/thesis"]
        assert dana.request("POST", "/v1/history/home/dana/thesis", b'{"overwrite": true}').status < 300
        assert dana.content("/home/dana/thesis") == original


def test_a_configured_zero_stays(start_released):
    node = start_released(0)
    discard(node.client(), "/before")
    upgrade(node)
    discard(node.client(), "/after")
    node.write_config({"metadata_store": {"initial_keep": "7d"}})
    discard(node.restart().client(), "/later")
    assert (policy(node, "/")["keep"], trash(node.client())) == (0, [])
