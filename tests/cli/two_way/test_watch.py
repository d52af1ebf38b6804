"""``--watch`` as a process."""

import shutil
import signal
import subprocess
from datetime import UTC, datetime
from urllib.request import urlopen

import pytest

from tests.cli.two_way.laptops import HISTORY, IDLE, converge, numbered
from tests.programs.catalog import PROGRAMS
from tests.programs.workstation import require
from tests.support.tcpswitch import TcpSwitch
from tests.support.waiting import eventually, stays

pytestmark = pytest.mark.slow


@pytest.fixture
def pair(admin, laptop, new_laptop, remote):
    remote.client.set_policy(remote.root, history=HISTORY)
    remote.write("doc.txt", "draft\n")
    return laptop, new_laptop(remote)


def start(*laptops):
    processes = [each.watch() for each in laptops]
    for each in laptops:
        each.wait_for("downloaded")
    return processes


@pytest.mark.tools
@pytest.mark.parametrize("editors", ["vim vim-rename sed", pytest.param("emacs perl", marks=pytest.mark.full)])
def test_saved_and_renamed_files_keep_their_links_and_versions(pair, remote, editors):
    links = {}
    for name in editors.split():
        remote.write(name, f"{name} draft\n")
        links[name] = remote.client.share(remote / name)
    start(*pair)
    for name in links:
        require(PROGRAMS[name].needs)
        script = f"DOC={name}\n{PROGRAMS[name].script}"
        subprocess.run(["sh", "-ec", script], cwd=pair[0].root, input=b"", capture_output=True, check=True)
    assert [pair[0].tree()[name] for name in links] == [f"{name} finished\n" for name in links]
    converge(pair[0].tree(), *pair)
    for name in links:
        (pair[1] / name).rename(pair[1] / f"{name} renamed")
    converge(pair[1].tree(), *pair)
    for name, link in links.items():
        with urlopen(link.url) as response:
            assert response.read().decode() == f"{name} finished\n"
        (version,) = remote.client.history(path := remote / f"{name} renamed")
        assert remote.client.read(path, version=version.version).decode() == f"{name} draft\n"


def test_edits_during_a_cut_connection_become_a_conflict(daemon, pair, stack):
    stack.callback((switch := TcpSwitch(daemon.port)).down)
    cut, other = pair
    cut.environment["CALLFS_CLIENT_URL"] = f"http://127.0.0.1:{switch.port}"
    start(*pair)
    switch.down()
    (cut / "doc.txt").write_text("offline")
    (other / "doc.txt").write_text("online")
    cut.wait_for("trying again until it works")
    converge({"doc.txt": "online"}, other)
    switch.up()
    cut.wait_for("syncing again")
    (copy,) = cut.root.glob("doc (conflict *).txt")
    converge({"doc.txt": "online", copy.name: "offline"}, *pair)


def test_transfers_survive_a_cut_connection(daemon, laptop, remote, stack):
    stack.callback((switch := TcpSwitch(daemon.port)).down)
    laptop.environment["CALLFS_CLIENT_URL"] = f"http://127.0.0.1:{switch.port}"
    for name in numbered(10):
        (laptop / f"{name} here").write_text(name * 50_000)
        remote.write(f"{name} there", name * 60_000)
    expected = laptop.tree() | remote.tree()
    laptop.watch("--jobs", "2")
    eventually(lambda: switch.passed_bytes > 500_000, within_seconds=60, what="the first transfers")
    switch.down()
    switch.up()
    laptop.wait_for("downloaded")
    converge(expected, laptop)


def test_a_killed_sync_goes_on_without_conflicts(pair, remote):
    laptop, other = pair
    expected = {}
    for action, side in (("download ", remote), ("upload ", laptop)):
        side.create(*numbered(40, f"{action.strip()}s/"))
        expected |= side.tree()
        process = laptop.watch("-v", "--jobs", "1")
        laptop.wait_for(action)
        process.kill()
        assert process.wait(10) == -signal.SIGKILL
    start(*pair)
    converge(expected, laptop, other)
    assert not list((laptop / ".callfs-sync").glob("[is]*/*"))


def test_garbage_does_not_come_back_after_a_rollback(pair, remote):
    remote.create("deleted")
    good = remote.tree()
    start(*pair)
    before = datetime.now(UTC).isoformat()
    (pair[0] / "doc.txt").write_text("garbage")
    (pair[0] / "deleted").unlink()
    converge({"doc.txt": "garbage"}, pair[1])
    pair[0].run("rollback", remote.root, "--to", before)
    converge(good, *pair)
    for laptop in pair:  # each has made a further pass once its file has arrived
        laptop.create(laptop.home.name)
        good[laptop.home.name] = laptop.home.name
    converge(good, *pair)


def test_a_restart_of_the_node_is_no_halt(start_daemon, connect, new_laptop):
    node = start_daemon()
    laptop = new_laptop(remote := connect(node.keys["alice"], "/files", node))
    start(laptop)
    node.terminate()
    laptop.create("here")
    node.start()
    remote.create("there")
    converge({"here": "here", "there": "there"}, laptop)


def test_an_idle_sync_sends_nothing(daemon, laptop, stack):
    stack.callback((switch := TcpSwitch(daemon.port)).down)
    laptop.environment["CALLFS_CLIENT_URL"] = f"http://127.0.0.1:{switch.port}"
    laptop.create("file", "refused\\name")
    (process,) = start(laptop)

    def is_silent():
        before = switch.passed_bytes
        return stays(lambda: switch.passed_bytes == before, for_seconds=2)

    eventually(is_silent, what="silence")
    assert (process.poll(), laptop.log.read_text().count("callfs sync:")) == (None, 1)


def test_only_a_dry_run_can_run_beside_it(laptop):
    (process,) = start(laptop)
    for options in ((), ("--watch",), ("--forget",)):
        assert "another sync" in laptop.refusal(*options)
    assert laptop.sync("--dry-run").stdout.endswith(IDLE)
    process.send_signal(signal.SIGTERM)
    assert process.wait(10) == 128 + signal.SIGTERM
    laptop.agree()


@pytest.mark.parametrize("event", ["unmount", "mass change", "moved root", "revoked share", "revoked key"])
def test_a_halt_ends_it(admin, team, connect, new_laptop, event):
    key, ben = team.ann.client.create_key(), team.ben
    ben.create(*numbered(12, "root/d/"))
    laptop = new_laptop(connect(key.key, ben / "root"))
    (process,) = start(laptop)
    if event == "unmount":
        laptop.root.rename(laptop.home / "disk")
        laptop.root.mkdir()
    elif event == "mass change":
        shutil.move(laptop / "d", laptop.home)
    elif event == "moved root":
        ben.client.move(ben / "root", ben / "moved")
    elif event == "revoked share":
        admin.set_grants(ben.root, {team.ann.subject: None})
        laptop.create("file")
    else:
        team.ann.client.revoke_key(key.id)
        laptop.create("file")
    assert process.wait(30) == (4 if event == "revoked key" else 5)
    assert ("callfs login" if event == "revoked key" else "stopped: ") in laptop.log.read_text().splitlines()[-1]
    assert len(ben.names()) == 14
