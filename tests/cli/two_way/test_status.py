"""``--status``, and the notifications of a sync that cannot work."""

import json
import signal

import pytest

from callfs.cli.two_way.notifier import Notifier
from tests.support.tcpswitch import TcpSwitch
from tests.support.waiting import eventually

IMPATIENT = "monitor._LASTING_SECONDS = 0.3; monitor._FIRST_RETRY_SECONDS = 0.1"


def test_the_status_after_single_passes(laptop):
    assert "has no two-way sync" in laptop.run("sync", "--status", str(laptop.root), status=3).stderr
    laptop.agree()
    agreed = laptop.status()
    assert (agreed["running"], agreed["errors"], agreed["remote"]) == (False, [], f":'{laptop.remote.root}'")
    (laptop / "link\n\x1b[2J").symlink_to("nothing")
    laptop.sync(status=1)
    assert laptop.status()["agreed_at"] == agreed["agreed_at"] is not None
    first, second, third = laptop.run("sync", "--status", str(laptop.root), status=1).stdout.splitlines()
    assert first.endswith("is not running.")
    assert second.startswith("Both sides last agreed at")
    assert third.endswith("link??[2J: not synced, because it is a symlink")
    (laptop / ".callfs-sync/status.json").write_text('{"errors": [')
    assert laptop.status()["agreed_at"] is None


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--status", ".", ":/files"], "only a local directory"),
        (["--status", ":/files"], "only a local directory"),
        (["--status", ".", "--watch"], "only a local directory"),
        (["."], "Missing argument 'TARGET'"),
        (["--two-way", ".", ":/files", "--notify", "true"], "requires --two-way and --watch"),
        ([":/files", ".", "--watch", "--notify", "true"], "requires --two-way and --watch"),
        (
            ["--two-way", ".", ":/files", "--watch", "--notify", "no-such-program x"],
            "the program 'no-such-program'",
        ),
        (["--two-way", ".", ":/files", "--watch", "--notify", ""], "cannot run the program"),
        (["--two-way", ".", ":/files", "--watch", "--notify", "echo '"], "not a valid command"),
    ],
)
def test_unsuitable_arguments(laptop, monkeypatch, arguments, message):
    monkeypatch.chdir(laptop.root)
    assert message in laptop.run("sync", *arguments, status=2).stderr


@pytest.mark.slow
def test_the_message_is_data(tmp_path, capfd, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Notifier("printf '[%s]' $HOME", "/-dir").send("failing", "$(touch a) `touch b`; -x\n")
    assert capfd.readouterr() == ("", "[$HOME][/-dir: $(touch a) `touch b`; -x?]")
    blocked = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    try:
        with pytest.raises(OSError, match="status -15"):
            Notifier("sh -c 'kill $$'", "/").send("failing", "")
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, blocked)


@pytest.mark.slow
def test_each_lasting_error_is_told_once_and_so_is_its_end(daemon, admin, remote, connect, new_laptop, stack):
    stack.callback((switch := TcpSwitch(daemon.port)).down)
    key = remote.client.create_key()
    laptop = new_laptop(connect(key.key, remote.root))
    laptop.environment["CALLFS_CLIENT_URL"] = f"http://127.0.0.1:{switch.port}"
    admin.set_policy(remote.root, quota={"bytes": 100_000})
    process = laptop.watch_and_notify(setup=IMPATIENT)
    assert "all is well" in laptop.run("sync", "--status", str(laptop.root)).stdout

    (laptop / "link").symlink_to("nothing")
    assert "link: not synced" in laptop.wait_until_told("failing")
    for name in ("large", "larger"):
        (laptop / name).write_text(name * 100_000)
        assert "quota" in laptop.wait_until_told("failing", "failing")
    eventually(lambda: laptop.status()["error_count"] == 3, what="all errors")
    for name in ("large", "larger"):
        (laptop / name).unlink()
    assert "other errors remain" in laptop.wait_until_told("failing", "failing", "recovered")

    (laptop.home / "told").unlink()
    (laptop.home / "tell the user").chmod(0o644)
    (laptop / "link").unlink()
    laptop.wait_for("--notify has failed")
    eventually(lambda: "--notify has failed" in json.dumps(laptop.status()["errors"]), what="the failed command")
    (laptop.home / "tell the user").chmod(0o755)
    laptop.wait_until_told("recovered")
    laptop.wait_until_well()

    switch.down()
    assert "the sync has not worked" in laptop.wait_until_told("recovered", "failing")
    assert [each["path"] for each in laptop.status()["errors"]] == [""]
    switch.up()
    laptop.wait_until_told("recovered", "failing", "recovered")

    remote.client.revoke_key(key.id)
    laptop.create("file")
    assert process.wait(30) == 4
    assert "callfs login" in laptop.wait_until_told("recovered", "failing", "recovered", "stopped")
    status = laptop.status()
    assert not status["running"]
    assert "callfs login" in status["errors"][0]["message"]


@pytest.mark.slow
def test_a_sync_that_does_not_report_is_not_well(laptop):
    process = laptop.watch_and_notify()
    process.send_signal(signal.SIGSTOP)
    path = laptop / ".callfs-sync/status.json"
    status = json.loads(path.read_text())
    path.write_text(json.dumps(status | {"updated_at": status["updated_at"] - 600}))
    assert "does not report its status" in laptop.status()["errors"][0]["message"]
