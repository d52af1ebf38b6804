"""``callfs lock``, and the conditions of ``callfs put``."""

import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from callfs.client import LockLost
from callfs.client.servers import Server, with_lock
from tests.support.waiting import eventually

pytestmark = pytest.mark.parametrize("transport", ["http"], indirect=True)
CALLFS = f"{sys.executable} -m callfs"


@pytest.fixture
def film(files, home):
    return files.write(f"{home}/film", b"film").path


@pytest.fixture
def start(daemon, folder):
    """Starts ``callfs lock`` with a shell script in a process group of its own."""
    environment = os.environ | {"CALLFS_CLIENT_URL": daemon.origin, "CALLFS_CLIENT_KEY": daemon.keys["alice"]}
    started = []

    def begin(*arguments, script):
        command = [*CALLFS.split(), "lock", *arguments, "--", "sh", "-c", script]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        started.append(subprocess.Popen(command, env=environment, text=True, start_new_session=True, **pipes))
        return started[-1]

    yield begin
    for process in started:
        with process, suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)


def is_running(pid):
    with suppress(FileNotFoundError, ProcessLookupError):
        return Path(f"/proc/{pid}/stat").read_text().split()[2] != "Z"
    return False


@pytest.mark.tools
def test_exit_statuses(run, files, home, film):
    run("lock", film, "--", "sh", "-c", "exit 42", status=42)
    run("lock", film, "--", "sh", "-c", "kill -9 $$", status=137)
    run("lock", film, "--", "./missing", status=127)
    run("lock", film, status=2)
    assert "--create" in run("lock", f"{home}/new", "true", status=3).stderr
    run("lock", "--create", f"{home}/new", "true")
    with files.lock(film):
        assert "locked by alice" in run("lock", "--no-wait", film, "true", status=5).stderr
        run("lock", "-w", "1", "-E", "0", film, "false")


def test_nested_commands_name_all_locks(start, files, home, film):
    inner = f"{CALLFS} put - {film} && {CALLFS} mv {film} {home}/done && {CALLFS} mkdir {home}/after"
    process = start(film, script=f"{CALLFS} lock --create {home}/other -- sh -c '{inner}'")
    assert process.communicate("new", timeout=60)[1] == ""
    assert (process.returncode, files.read(f"{home}/done")) == (0, b"new")


def test_a_lock_is_named_only_in_its_store(daemon, files, home, monkeypatch):
    lost = "00000000-0000-4000-8000-000000000000"
    server = Server(daemon.origin, files.create_key(level="append").key)  # it cannot read the feed
    monkeypatch.setattr(os, "environ", with_lock(os.environ, "another-store", lost))
    with server.client() as client:
        client.mkdir(f"{home}/a")
    monkeypatch.setattr(os, "environ", with_lock(os.environ, files.changes(rescan=True).store_id, lost))
    with server.client() as client, pytest.raises(LockLost):
        client.mkdir(f"{home}/b")


def test_a_lock_is_named_through_another_url(start, daemon, files, home, film):
    other = daemon.origin.replace("127.0.0.1", "localhost")
    process = start(film, script=f"CALLFS_CLIENT_URL={other} {CALLFS} mv {film} {home}/done")
    assert process.communicate(timeout=120)[1] == ""
    assert files.exists(f"{home}/done")


def test_a_paused_holder_cannot_publish(start, files, home, film):
    files.write(f"{home}/scratch", b"late")
    process = start("--ttl", "2", film, script=f"echo; read line; {CALLFS} mv {home}/scratch {home}/out; echo $?")
    process.stdout.readline()
    process.send_signal(signal.SIGSTOP)
    with files.lock(film, wait_seconds=30):
        print(file=process.stdin, flush=True)
        assert process.stdout.readline() == "5\n"
    process.send_signal(signal.SIGCONT)
    assert process.wait(30) == 75
    assert not files.exists(f"{home}/out")


def test_a_loss_stops_the_descendants(start, alice, film):
    process = start("--ttl", "3", film, script="(trap '' TERM; exec sleep 600) & echo $! $CALLFS_CLIENT_LOCK; wait")
    pid, lock_id = process.stdout.readline().split()
    assert alice.request("DELETE", f"/v1/locks{film}?id={lock_id}").status == 204
    assert process.wait(30) == 75
    assert f"the lock on {film} was lost" in process.stderr.read()
    eventually(lambda: not is_running(pid), what="the descendant has ended")


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
@pytest.mark.tools
def test_a_signal_reaches_the_command_and_frees_the_lock(start, run, film, number):
    process = start(film, script="sleep 600 & echo $!; wait")
    pid = process.stdout.readline().strip()
    process.send_signal(number)
    assert process.wait(30) == 128 + number
    eventually(lambda: not is_running(pid), what="the descendant has ended")
    run("lock", "--no-wait", film, "true")


def test_a_signal_ends_the_wait(start, files, folder, film):
    with files.lock(film):
        process = start(film, script="touch ran")
        descriptors = Path(f"/proc/{process.pid}/fd")

        def is_connected():
            with suppress(FileNotFoundError):
                return any("socket" in str(each.readlink()) for each in descriptors.iterdir())

        eventually(is_connected, what="the command has asked for the lock")
        process.terminate()
        assert process.wait(30) == 143
    with files.lock(film, wait_seconds=10):
        assert not (folder / "ran").exists()


def test_conditions_of_put(run, files, folder, home):
    (folder / "a").write_text("a")
    run("put", "--no-overwrite", "a", f"{home}/a")
    run("put", "--no-overwrite", "a", f"{home}/a", status=5)
    run("put", "--no-overwrite", "-", f"{home}/a", status=5)
    etag = files.stat(f"{home}/a").etag
    run("put", "--if-match", etag.strip('"'), "a", f"{home}/a")
    for source in ("a", "-"):
        run("put", "--if-match", etag, source, f"{home}/a", status=5)
        run("put", "--if-private", home, source, f"{home}/a", status=5)
    files.mkdir(f"{home}/private", private=True)
    run("put", "--if-private", f"{home}/private", "a", f"{home}/private/")
    for arguments in (("--if-match", "", "a"), ("--if-match", etag, "."), ("--if-private", home, ".")):
        run("put", *arguments, home, status=2)
    for condition in (("--no-overwrite",), ("--if-match", etag), ("--if-private", home)):
        assert "--dry-run" in run("put", "-n", *condition, "a", f"{home}/a", status=2).stderr


@pytest.mark.parametrize("source", ["a", "-"])
def test_if_private_must_name_a_directory_above_the_upload(run, files, folder, home, source):
    (folder / "a").write_text("a")
    files.mkdir(f"{home}/private", private=True)
    for directory in (f"{home}/priv", f"{home}/private/a", f"{home}/other"):
        refusal = run("put", "--if-private", directory, source, f"{home}/private/a", status=2)
        assert f"{directory} is not above {home}/private/a" in refusal.stderr


def test_a_locked_file_is_a_conflict_and_no_outage(run, files, folder, film):
    (folder / "a").write_text("a")
    with files.lock(film, ttl_seconds=3600):
        for arguments in (("put", "a", film), ("put", "-", film), ("rm", film), ("mv", film, f"{film}2")):
            assert "is locked by" in run(*arguments, status=5).stderr
