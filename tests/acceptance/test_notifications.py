"""Notifications from real daemons to mail and HTTP servers on loopback."""

import json
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.acceptance.test_backup import command
from tests.support.advice import follows_advice
from tests.support.cluster import running_cluster
from tests.support.daemon import Daemon
from tests.support.raftcluster import running_raft_cluster
from tests.support.receivers import HURRIED, TOKEN, HttpReceiver, MailReceiver
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(180)
CALM = {"integrity": {"max_backup_age": 0}}


@pytest.fixture
def http():
    with HttpReceiver() as receiver:
        yield receiver


@pytest.fixture
def node(tmp_path, http):
    node = Daemon(tmp_path, CALM | {"notifications": {"urls": [http.url], "heartbeat_url": http.heartbeat_url}})
    yield node
    node.close()


def reload(node, **notifications):
    def reloads():
        return sum(each.get("event") == "reloaded" for each in node.events())

    before = reloads()
    node.write_config({"notifications": notifications})
    node.signal(signal.SIGHUP)
    eventually(lambda: reloads() > before)


def test_neither_the_daemon_nor_the_commands_import_apprise():
    code = "import sys, callfs.daemon.service, callfs.cli.status; sys.exit('apprise' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0


def test_trying_the_urls(start_daemon, http):
    node = start_daemon(CALM | {"server": {"workers": 2}, "log": {"level": "debug"}})
    result = command(node, "status", "--test-notification")
    assert (result.returncode, "no receiver is configured" in result.stderr) == (1, True)
    assert not (node.root / ".notifications").exists()

    with MailReceiver() as mail, ThreadPoolExecutor() as pool:
        reload(node, urls=[http.url, mail.url], heartbeat_url=http.heartbeat_url)
        eventually(lambda: http.heartbeats, within_seconds=60)
        http.responding.clear()
        trying = pool.submit(command, node, "status", "--test-notification")
        eventually(lambda: http.messages and mail.messages)
        node.client().stored("/while-the-receiver-is-slow", b"content")
        assert node.client("carol").request("GET", "/v1/status").status == 200
        assert not trying.done()
        http.responding.set()
    assert (trying.result().returncode, trying.result().stdout.count(": delivered\n")) == (0, 3)
    assert (http.states(), len(mail.messages), len(http.heartbeats)) == (["test notification"], 1, 2)

    http.status = 401
    reload(node, urls=[http.url, f"mistyped://{TOKEN}"])
    lines = ("status --backup-failed", "status", "doctor", "config validate", "config show")
    results = [command(node, *each.split()) for each in lines]
    assert [each.returncode for each in results] == [1, 1, 1, 2, 0]
    assert "urls[0] (json): messages cannot be sent: the receiver responded with status 401" in results[1].stdout
    assert "urls[1] (mistyped): Apprise does not accept" in results[3].stderr
    assert TOKEN not in f"{results} {node.log_text()} {(node.root / '.notifications').read_text()}"


@follows_advice("callfs.jobs.health.failed_backup", "check that the disks are mounted")
@pytest.mark.parametrize("is_running", [True, False])
def test_a_failed_backup_is_reported_at_once_and_only_once(node, http, tmp_path, is_running):
    node.root.mkdir()
    if is_running:
        node.start(launcher=HURRIED)
        eventually(lambda: http.heartbeats)
    result = command(node, "status", "--backup-failed")
    assert (result.returncode, http.states()) == (0, ["action is needed"]), result.stderr
    assert "Next step: check that the disks are mounted" in http.messages[0]["message"]
    if not is_running:
        node.start(launcher=HURRIED)
    assert "the scheduled backup failed" in command(node, "status").stdout
    result = command(node, "status", "--backup-failed")
    assert (result.returncode, result.stdout) == (0, "notifications.urls[0] (json): already reported\n")
    assert command(node, "backup", str(tmp_path / "backups")).returncode == 0
    eventually(lambda: "resolved" in http.states(), within_seconds=30)
    assert http.states() == ["action is needed", "resolved"]


def test_without_a_daemon_and_a_data_disk(node, http):
    assert command(node, "status", "--backup-failed").returncode == 0
    result = command(node, "status", "--test-notification", "--json")
    assert [each["error"] for each in json.loads(result.stdout)["attempts"]] == [None, None]
    assert (http.states(), node.root.exists()) == (["action is needed", "test notification"], False)


def test_a_service_whose_disk_is_not_mounted(node, http):
    node.write_config({"backend": {"s3_secret_key": {"file": "only-the-daemon-has-this"}}})
    assert command(node, "status", "--daemon-failed").returncode == 0
    assert (http.states(), node.root.exists()) == (["action is needed"], False)
    assert "a disk is not mounted" in http.messages[0]["message"]


@follows_advice("callfs.jobs.notifications.notifier", "see journalctl -u callfs")
def test_a_daemon_that_cannot_start(node, http):
    node.database.write_bytes(b"not a database" * 1000)
    for _ in range(2):
        assert node.refuses_to_start()[0] == 1
    assert (http.states(), http.heartbeats) == (["action is needed"], [])
    assert "CallFS can't start" in http.messages[0]["message"]
    assert "already reported" in command(node, "status", "--daemon-failed").stdout
    node.database.unlink()
    node.start(launcher=HURRIED)
    eventually(lambda: "resolved" in http.states(), within_seconds=30)
    assert command(node, "server").returncode == 1  # a second daemon is not a failure of the first
    assert http.states() == ["action is needed", "resolved"]


def hurry(cluster, http):
    """Restart the nodes with short rounds, and enable notifications once the cluster is calm."""
    for each in cluster.nodes:
        each.launcher = HURRIED
        each.restart()
    for each in cluster.nodes:
        admin = each.client("carol")
        eventually(
            lambda admin=admin: not admin.request("GET", "/v1/status").json()["needs_action"], within_seconds=60
        )
    for each in cluster.nodes:
        reload(each, urls=[http.url])
    eventually(lambda: all((each.root / ".notifications").exists() for each in cluster.nodes), within_seconds=30)


def senders(cluster):
    return [
        node for node in cluster.nodes if any(each.get("event") == "notification_sent" for each in node.events())
    ]


@pytest.mark.parametrize("kind", ["redis", pytest.param("postgres", marks=pytest.mark.full)])
def test_one_node_reports_an_outage_of_the_store(tmp_path, http, kind):
    with running_cluster(tmp_path, kind, nodes=2, settings=CALM, durable=True) as cluster:
        hurry(cluster, http)
        cluster.server.kill()
        eventually(lambda: http.messages, within_seconds=90)
        assert (http.states()[0], eventually(lambda: senders(cluster))) == ("action is needed", cluster.nodes[:1])
        cluster.server.start()  # from here on, the node that reconnects first may send
        eventually(lambda: "resolved" in http.states(), within_seconds=60)


@pytest.mark.full
def test_a_node_without_a_quorum_takes_over(tmp_path, http):
    with running_raft_cluster(tmp_path, settings=CALM) as cluster:
        hurry(cluster, http)
        for each in cluster.nodes[:2]:
            each.kill()
        eventually(lambda: any("no quorum" in each["message"] for each in http.messages), within_seconds=90)
        for each in cluster.nodes[:2]:
            each.launch()
        eventually(lambda: "resolved" in http.states(), within_seconds=90)
        assert http.states().count("resolved") == 1
