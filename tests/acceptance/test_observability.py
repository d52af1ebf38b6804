"""What operators find out later: who changed what, what was slow, which trace a request belongs to."""

import json
import signal
from contextlib import closing
from operator import methodcaller
from pathlib import Path

from tests.acceptance.conftest import StartDaemon
from tests.support import tus
from tests.support.caller import Caller
from tests.support.daemon import complete_lines
from tests.support.sftp import sftp_settings
from tests.support.waiting import eventually
from tests.support.websocket import WebSocket, websocket_target

TRACE = "4bf92f3577b34da6a3ce929d0e0e4736"


def test_audit(start_daemon: StartDaemon, tmp_path: Path) -> None:
    """Each change has a line, a refused one, too, reads have none; after SIGHUP lines go into the new file."""
    path, old = tmp_path / "audit.log", tmp_path / "audit.log.1"
    daemon = start_daemon({"log": {"audit_path": str(path), "level": "error"}})
    daemon.client().stored("/a b", b"x")
    daemon.client().get("/a b")
    daemon.client("bob").delete("/a b")
    path.rename(old)
    daemon.client().delete("/a b")
    # A line is written when its request has ended, which may be after the client has the answer.
    text = eventually(lambda: old.read_text() if old.read_text().count("\n") == 3 else "", what="three lines")
    lines = [json.loads(line) for line in text.splitlines()]
    assert [(line["user"], line["method"], line["path"], line["status"]) for line in lines] == [
        ("alice", "PUT", "/a b", 201),
        ("bob", "DELETE", "/a b", 403),
        ("alice", "DELETE", "/a b", 204),
    ]
    assert all(line["client_address"] == "127.0.0.1" and line["time"] for line in lines)
    daemon.signal(signal.SIGHUP)
    eventually(path.exists, what="the new file")
    daemon.client().stored("/c", b"x")
    assert json.loads(eventually(path.read_text, what="the line"))["path"] == "/c"


def test_unwritable_audit(start_daemon: StartDaemon, tmp_path: Path) -> None:
    """Without its audit log a node doesn't start: it was asked to leave nothing out."""
    daemon = start_daemon({"log": {"audit_path": str(tmp_path / "nowhere" / "audit.log")}}, start=False)
    status, said = daemon.refuses_to_start()
    assert status == 1
    assert "log.audit_path" in said


def test_audit_names_all_paths(start_daemon, tmp_path):
    """Every front end logs all paths of an attempted change, whether it is refused or not."""
    log = tmp_path / "audit.log"
    daemon = start_daemon({"log": {"audit_path": str(log)}, "server": {"workers": 2}, **sftp_settings()})
    alice, bob, nobody = daemon.client(), daemon.client("bob"), daemon.client(None)

    def logged(answer):
        def find():
            lines = [json.loads(line) for line in complete_lines(log.read_text())]
            return [line for line in lines if line["request_id"] == answer["X-Request-ID"]]

        (line,) = eventually(find, what="the audit line")
        return {
            name: line[name] for name in ("path", "source", "destination", "link_of", "close_code") if name in line
        }

    alice.stored("/d/f")
    alice.stored("/other")
    moved = {"path": "/d/f", "destination": "/other"}
    for method in ("COPY", "MOVE"):
        assert logged(bob.request(method, "/dav/d/f", None, {"Destination": "/dav/other"})) == moved
    assert logged(bob.patch("/d/f", destination="/other", overwrite=True)) == moved
    assert logged(bob.patch("/missing", name="x")) == {"path": "/missing", "destination": "/x"}
    for client in (alice, bob):
        assert logged(client.put("/other", query="copy_from=/d/f")) == {"path": "/other", "source": "/d/f"}
        assert logged(tus.create(client, 1, path="/other", overwrite="true")) == {"path": "/other"}
        with WebSocket(client, websocket_target("/other", "mode=upload")) as socket:
            socket.close()
            _, code = socket.receive_all()
        assert logged(socket.answer) == {"path": "/other", "close_code": code}
    upload = tus.begun(alice, 2, path="/resumed")
    assert logged(tus.add(bob, upload, 0, b"x")) == logged(alice.request("DELETE", upload)) == {"path": "/resumed"}
    assert logged(nobody.delete("/d/f")) == {"path": "/d/f"}
    assert logged(alice.request("PUT", "/v1/files/a%00b", b"")) == {"path": ""}
    assert logged(bob.link("/missing")) == {"path": "/missing"}
    order = json.dumps({"path": "/d", "kind": "upload", "expiry_seconds": 60}).encode()
    token = alice.request("POST", "/v1/links/generate", order).json()["token"]
    assert logged(nobody.request("PUT", f"/download/{token}/f", b"x")) == {"path": "/d/f", "link_of": "alice"}
    assert logged(alice.patch("/d/f", destination="/other", overwrite=True)) == moved
    assert token not in log.read_text()

    def logged_by_sftp():
        lines = [json.loads(line) for line in complete_lines(log.read_text())]
        return [(line["user"], line["path"], line.get("destination")) for line in lines if line["route"] == "sftp"]

    expected = []
    for user in ("bob", "alice"):
        with closing(Caller(daemon, user)) as caller:
            caller.try_sftp(methodcaller("write_file", "/other", b"x"))
            caller.try_sftp(methodcaller("posix_rename", "/other", "/d/f"))
        expected += [(user, "/other", None), (user, "/other", "/d/f")]
        eventually(lambda: logged_by_sftp() == expected, what="the audit lines of SFTP")  # noqa: B023


def test_trace_and_slow_request(start_daemon: StartDaemon) -> None:
    """A request has its client's trace in the log; what takes longer than wanted leaves a warning."""
    daemon = start_daemon({"log": {"slow_request": 0.000001}})
    answer = daemon.client().get("/", headers={"traceparent": f"00-{TRACE}-00f067aa0ba902b7-01"})
    # The access event is the last one of a request, and is written after the response.
    eventually(lambda: daemon.access_events(answer["X-Request-ID"]), what="the access event")
    events = {event["event"]: event for event in daemon.events() if event.get("user") == "alice"}
    assert events["request"]["trace_id"] == TRACE
    slow = events["slow_request"]
    assert slow["request_id"] == events["request"]["request_id"]
    assert slow["seconds"] > 0
