"""The recovery from a lost device, across two nodes of each kind of cluster."""

from contextlib import ExitStack, closing
from datetime import UTC, datetime
from functools import partial

import pytest

from callfs.client import Client
from tests.acceptance.conftest import shown_on_failure
from tests.acceptance.test_undo_device import KEEP, contents
from tests.support.caller import Caller
from tests.support.cluster import KINDS, WITH_SFTP, at_once, running_cluster
from tests.support.raftcluster import running_raft_cluster
from tests.support.waiting import eventually
from tests.web.webdav.case import LOCK

pytestmark = pytest.mark.slow


@pytest.fixture(params=[*KINDS, "raft"])
def nodes(request, tmp_path):
    running = running_raft_cluster if request.param == "raft" else partial(running_cluster, kind=request.param)
    with running(tmp_path, settings=WITH_SFTP, nodes=2) as cluster:
        for node in cluster.nodes:
            shown_on_failure(request, node)
        yield cluster.nodes


def test_a_member_recovers_on_another_node(nodes):
    near, far = nodes
    with ExitStack() as stack:
        admin = stack.enter_context(Client(far.origin, far.keys["carol"]))
        admin.set_policy("/", history=KEEP)
        dora_key, erin_key = (admin.add_user(name, restricted=True).key for name in ("dora", "erin"))
        admin.create_share("/team", {"user:dora": "write", "user:erin": "write"})
        dora, erin = (stack.enter_context(Client(far.origin, key)) for key in (dora_key, erin_key))
        lost = dora.create_key(label="laptop")
        assert listed(dora, lost.id).never_used
        laptop = stack.enter_context(closing(Caller(near, "dora", lost.key)))
        desktop = stack.enter_context(closing(Caller(far, "erin", erin_key)))

        check_exclusive_open(laptop, desktop)
        assert eventually(lambda: listed(dora, lost.id).last_used_at) >= lost.created_at
        check_rollback(dora, lost.id, laptop, desktop)
        check_stranded_file(dora, erin)


def listed(dora, key_id):
    return next(each for each in dora.keys("dora") if each.id == key_id)


def check_exclusive_open(*callers):
    opened = []

    def take(session):
        opened.append(session.open("/team/index.lock", "wx"))

    at_once([partial(each.try_sftp, take) for each in callers])
    assert len(opened) == 1
    opened[0].close()
    for each in callers:
        each.sftp.remove("/team/index.lock")
        each.sftp.write_file("/team/index.lock", b"", "wx")


def check_rollback(dora, key_id, laptop, desktop):
    for name in ("overwritten", "renamed", "saved", "edited"):
        dora.write(f"/team/{name}", name.encode())
    before, to = contents(dora, "/team"), datetime.now(UTC)
    for name in ("overwritten", "saved.tmp", "edited", "new"):
        laptop.sftp.write_file(f"/team/{name}", b"junk")
    laptop.sftp.rename("/team/renamed", "/team/renamed.locked")
    laptop.sftp.posix_rename("/team/saved.tmp", "/team/saved")
    assert desktop.put("/team/edited", b"by erin").status == 200
    assert laptop.request("LOCK", "/dav/team/overwritten", LOCK).status == 200
    assert desktop.put("/team/overwritten", b"refused").status == 423

    dora.revoke_key(key_id)
    assert dora.rollback("/team", to, key_id=key_id, trash_new=True).is_complete
    assert contents(dora, "/team") == before | {"/team/edited": b"by erin"}
    assert [item.written_by.label for item in dora.history("/team/new")] == ["laptop"]


def check_stranded_file(dora, erin):
    erin.write("/team/trip/secret", b"secret")
    dora.write("/team/trip/photo", b"photo")
    erin.change("/team/trip", mode=0o700)
    erin.remove("/team/trip", recursive=True)
    items = dora.history("/team/trip", recursive=True)
    assert {item.entry.path: item.is_stranded for item in items} == {"/team/trip": False, "/team/trip/photo": True}
    dora.restore("/team/trip/photo", destination="/home/dora/photo")
    assert dora.read("/home/dora/photo") == b"photo"
