"""Background copies across a restart and the removal of their user."""

import json
from contextlib import closing

from callfs.client import Client
from tests.support import copies
from tests.support.caller import Caller
from tests.support.waiting import eventually


def test_a_restart_leaves_no_partial_copy(start_daemon):
    daemon = start_daemon()
    with closing(daemon.client()) as alice:
        for number in range(20):
            alice.stored(f"/box/{number}")
        entries = [{"source": "/box", "name": str(number)} for number in range(1000)]
        order = json.dumps({"directory": alice.made("/to"), "entries": entries}).encode()
        copy_id = alice.request("POST", "/v1/copies", order).json()["id"]
        eventually(lambda: alice.exists("/to/0"))
    assert daemon.terminate() == 0
    with closing(daemon.start().client()) as alice:
        assert copies.finished(alice, copy_id)["state"] == "interrupted"
        assert {(name.isdigit(), len(alice.names(f"/to/{name}"))) for name in alice.names("/to")} == {(True, 20)}


def test_the_copies_of_a_removed_user_are_forgotten(start_daemon):
    daemon = start_daemon()
    with Client(daemon.origin, daemon.keys["carol"]) as admin:
        with closing(Caller(daemon, "dana", admin.add_user("dana").key)) as dana:
            assert copies.copy(dana, "/home/dana/missing", "/home/dana/copy").status == 404
        admin.remove_user("dana")
        with closing(Caller(daemon, "dana", admin.add_user("dana", reuse_name=True).key)) as dana:
            assert dana.request("GET", "/v1/copies").json()["items"] == []
