"""A really full disk, store or quota refuses writes to keep a person's history, and allows a recovery."""

import json
import os
import signal
import sys
from contextlib import ExitStack, closing
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from callfs.client import Client
from tests.acceptance.test_history_space import (
    INLINE,
    MIB,
    ON_DEMAND,
    SMALL,
    blobs_on,
    database_on,
    discard,
    disk,
    make_purgeable,
    metric,
    start_on_disk,
    trash,
)
from tests.support import tus
from tests.support.advice import follows_advice
from tests.support.caller import Caller, write_file
from tests.support.daemon import WITH_HISTORY, callfs, child_environment, merged
from tests.support.forking import run
from tests.support.mounts import SmallDisk
from tests.support.postgres import PostgresServer
from tests.support.raftcluster import RaftCluster
from tests.support.receivers import HURRIED, HttpReceiver
from tests.support.sftp import sftp_settings
from tests.support.waiting import eventually

__all__ = ["disk", "start_on_disk"]

PERIOD = {"limits": {"protect_history_for": "7d"}}
SHARDS = {"erasure": {"enabled": True}}
PASSWORD = "a long enough password"


def command(node, *words):
    words = [*node.wrapper, sys.executable, "-m", "callfs", *words, "-c", str(node.config_path)]
    return run(words, environment=child_environment(None))


def add_dave(node, quota):
    return Caller(
        node, "dave", command(node, "user", "add", "dave", "--restricted", "--quota", quota).stdout.strip()
    )


def send(client, method, target, **body):
    answer = client.request(method, target, json.dumps(body).encode(), {"Content-Type": "application/json"})
    assert answer.status < 300, answer.body
    return answer


def alarms(node):
    findings = node.client("carol").request("GET", "/v1/status").json()["findings"]
    return {each["alarm"] for each in findings if each["code"] == "history_blocks_writes" and each["needs_action"]}


def check_refusal(answer):
    assert answer.status == 507
    assert b"are protected" in answer.body
    assert b"destroys the deleted files and old versions" in answer.body


def roll_back(node, client, path, to):
    remote(node, client, "rollback", path, "--to", to.isoformat(), "--renames")


def remote(node, client, *words):
    environment = {"CALLFS_CLIENT_URL": node.origin, "CALLFS_CLIENT_KEY": client.key}
    result = callfs(*words, environment=environment)
    assert result.returncode == 0, result.stderr


@follows_advice("callfs.jobs.health.refusals", "revoke its key and roll back", "raise the quota", "add space")
@pytest.mark.parametrize("directory", ["/home/dave", "/share"])
def test_recovery_with_a_full_quota_allowance_and_disk(start_on_disk, disk, directory):
    server = {"server": {"workers": 2, "min_free_bytes": "8MiB"}}
    node = start_on_disk(blobs_on(disk), database_on(disk), server)
    dave, admin = add_dave(node, "4MiB"), node.client("carol")
    remote(node, admin, "mkdir", "/share", "--share-with", "dave", "--share-with", "bob")
    send(admin, "PUT", "/v1/users/dave/password", password=PASSWORD)
    key = send(dave, "POST", "/v1/keys", label="laptop").json()
    laptop = Caller(node, "dave", key["key"])
    discard(dave, f"{directory}/deleted", b"")
    originals = {f"{directory}/{number}": os.urandom(MIB) for number in range(4)}
    for path, content in originals.items():
        dave.stored(path, content)
    before = datetime.now(UTC)
    for path in originals:
        assert laptop.put(path, bytes(MIB)).status == 200
        send(laptop, "PATCH", f"/v1/files{path}", destination=f"{path}.locked")
    check_refusal([laptop.put(f"{path}.locked", bytes(MIB)) for path in [*originals] * 2][-1])
    disk.fill(leave_bytes=3 * MIB)
    check_refusal(refusal_of_a_directory(admin))
    disk.fill(leave_bytes=8 * MIB)
    check_refusal(admin.put("/other", bytes(MIB)))
    disk.fill(leave_bytes=3 * MIB)
    expected, kept = {"quota_refusal", "disk_refusal", "metadata_refusal"}, len(trash(admin))
    eventually(lambda: alarms(node) == expected)
    eventually(lambda: metric(node, "callfs_alarm", name="quota_refusal"))

    send(node.client(None), "POST", "/v1/login", user="dave", password=PASSWORD)
    assert dave.request("DELETE", f"/v1/keys/{key['id']}").status == 204
    roll_back(node, dave, directory, before)
    send(dave, "POST", f"/v1/history{directory}/deleted")
    assert all(dave.get(path).body == content for path, content in originals.items())
    assert len(trash(admin)) == kept - 1

    disk.free()
    assert command(node, "user", "set", "dave", "--quota", "8MiB").returncode == 0
    dave.stored(f"{directory}/new", bytes(MIB))
    with Client(node.origin, admin.key) as client:
        for alarm in expected:
            client.acknowledge_alarm(alarm)
    eventually(lambda: not alarms(node))


@follows_advice("callfs.jobs.health.refusals", "callfs trash empty PATH --key ID")
@pytest.mark.parametrize("directory", ["/home/dave", "/share"])
def test_destroying_a_devices_junk_allows_writes_again(start_daemon, directory):
    node = start_daemon(WITH_HISTORY)
    dave, admin = add_dave(node, "4000B"), node.client("carol")
    remote(node, admin, "mkdir", "/share", "--share-with", "dave")
    key = send(dave, "POST", "/v1/keys").json()
    laptop, good = Caller(node, "dave", key["key"]), discard(dave, f"{directory}/good", b"good")
    since = datetime.now(UTC).isoformat()
    for number in range(30):
        if laptop.put(f"{directory}/{number}", bytes(1000)).status == 201 and number:
            assert laptop.delete(f"{directory}/{number}").status == 204
    remote(node, dave, "rollback", "/", "--key", key["id"], "--to", since, "--trash-new")
    check_refusal(dave.put(f"{directory}/new", bytes(3000)))
    manager = admin if directory == "/share" else dave
    remote(node, manager, "trash", "empty", "/", "--key", key["id"], "--since", since, "--yes")
    dave.stored(f"{directory}/new", bytes(3000))
    assert trash(dave) == [good]


def refusal_of_a_directory(client):
    """Create directories until the process has noticed that the store lacks its headroom."""

    def refusals():
        answer = client.request("POST", f"/v1/files/{os.urandom(8).hex()}/", b"")
        return [answer] if answer.status != 201 else []

    return eventually(refusals)[0]


@pytest.mark.parametrize("is_purgeable", [False, True], ids=["default", "protect_history_for"])
def test_the_history_is_protected_from_every_kind_of_upload(start_on_disk, disk, is_purgeable):
    node = start_on_disk(blobs_on(disk), sftp_settings(), {"server": {"workers": 2}}, SHARDS)
    if is_purgeable:
        make_purgeable(node).write_config(PERIOD)
        node.signal(signal.SIGHUP)
        eventually(lambda: "reloaded" in node.log_text())
    with closing(Caller(node, "alice")) as alice:
        paths = [discard(alice, f"/{number}", bytes(4 * MIB)) for number in range(4)]
        disk.fill(leave_bytes=MIB)
        check_refusal(alice.put("/small", SMALL * 2))
        check_refusal(alice.put("/declared", bytes(2 * MIB)))
        check_refusal(alice.put("/chunked", [SMALL] * 40))
        check_refusal(alice.put("/coded", bytes(MIB), "erasure=true"))
        assert alice.try_sftp(lambda session: write_file(session, "/sftp", SMALL * 2)).status >= 400
        assert trash(alice)[:4] == paths


def test_a_permanent_deletion_needs_no_space(start_on_disk, disk):
    node = start_on_disk(blobs_on(disk), database_on(disk))
    alice = node.client()
    alice.stored("/live", SMALL)
    assert alice.delete("/live").get("x-callfs-retained-unless-full") is None
    assert alice.request("POST", "/v1/history/live").status == 200
    for path in ("/kept", "/unwanted"):
        discard(alice, path, bytes(8 * MIB))
    disk.fill()
    check_refusal(refusal_of_a_directory(alice))
    assert alice.delete("/live", "permanent=true").status == 204
    disk.fill()
    assert alice.request("DELETE", "/v1/history/unwanted").json()["purged"] == 1
    alice.stored("/new", bytes(MIB))
    assert trash(alice) == ["/kept"]


def test_redis_keeps_the_memory_for_a_rollback(start_daemon, redis):
    store = {"metadata_store": {"type": "redis", "redis_addr": redis.address}}
    node = start_daemon(merged(WITH_HISTORY | INLINE, store))
    alice = node.client()
    alice.stored("/d/f", SMALL)
    before = datetime.now(UTC)
    assert alice.put("/d/f", b"damaged").status == 200
    send(alice, "PATCH", "/v1/files/d/f", destination="/d/locked")
    for number in range(250):
        discard(alice, f"/old/{number}", SMALL)
    redis.command("SETRANGE", "ballast", str(100 * MIB), "x")
    used = int(redis.command("INFO", "memory").split("used_memory:")[1].split()[0])
    redis.configure(maxmemory=str(used + 3 * MIB))
    check_refusal(refusal_of_a_directory(alice))
    roll_back(node, alice, "/d", before)
    assert alice.get("/d/f").body == SMALL
    redis.configure(maxmemory=str(used // 2))
    assert alice.request("DELETE", "/v1/history/d?recursive=true").json()["purged"] == 1
    assert alice.delete("/d/f", "permanent=true").status == 204
    redis.configure(maxmemory="0")


def test_postgres_keeps_the_space_for_deletions_and_a_rollback(start_daemon, request, needs_root, needs_postgres):
    request.addfinalizer((stack := ExitStack()).close)
    folder = Path(stack.enter_context(TemporaryDirectory(prefix="callfs-small-")))
    folder.chmod(0o755)
    small = stack.enter_context(closing(SmallDisk(folder, 40 * MIB)))
    server = stack.enter_context(closing(PostgresServer(disk=small)))
    server.start()
    server.execute(f"CREATE TABLESPACE small LOCATION '{folder}'")
    store = {"type": "postgres", "dsn": server.dsn(options="-cdefault_tablespace=small")}
    node = stack.enter_context(closing(start_daemon(merged(WITH_HISTORY | INLINE, {"metadata_store": store}))))
    alice = node.client()
    for number in range(20):
        discard(alice, f"/old/{number}", SMALL)
        alice.stored(f"/live/{number}", SMALL)
    before = datetime.now(UTC)
    send(alice, "PATCH", "/v1/files/live/0", destination="/live/locked")
    eventually(
        lambda: server.execute("SELECT 1 FROM pg_class WHERE relname = 'callfs_reserve_7'"), within_seconds=30
    )
    small.fill()
    check_refusal([alice.put(f"/new/{number}", SMALL) for number in range(10)][-1])
    assert len(trash(alice)) == 20
    assert alice.request("DELETE", "/v1/history/old?recursive=true").json()["purged"] == 20
    small.fill()
    roll_back(node, alice, "/live", before)
    small.fill()
    assert {alice.delete(f"/live/{number}", "permanent=true").status for number in range(20)} == {204}


def test_the_administrator_is_notified(start_daemon):
    with HttpReceiver() as receiver:
        node = start_daemon(WITH_HISTORY | {"notifications": {"urls": [receiver.url]}}, launcher=HURRIED)
        dave = add_dave(node, "1000B")
        for name in "ab":
            discard(dave, f"/home/dave/{name}", bytes(1000))
        check_refusal(dave.put("/home/dave/c", b"x"))
        eventually(lambda: "the quota of dave is full" in str(receiver.messages), within_seconds=30)


def test_a_node_without_the_setting_obeys_the_others(tmp_path, disk):
    with closing(RaftCluster(tmp_path / "cluster", nodes=2)) as cluster:
        protecting, full = cluster.nodes
        protecting.write_config(WITH_HISTORY | PERIOD | SHARDS)
        full.wrapper = tuple(disk.wrapper)
        full.write_config(WITH_HISTORY | SHARDS | ON_DEMAND | blobs_on(disk))
        cluster.start()
        make_purgeable(protecting)
        pinned = "erasure=true&instances=node-2"
        now = datetime.now(UTC).timestamp()
        eventually(
            lambda: metric(protecting, "callfs_job_last_finished_timestamp_seconds", name="early_purge") > now,
            within_seconds=30,
        )
        discard(full.client(), "/old", bytes(8 * MIB), pinned)
        disk.fill(leave_bytes=MIB)
        for node in cluster.nodes:
            check_refusal(node.client().put("/new", bytes(MIB), pinned))
            eventually(lambda node=node: alarms(node) == {"disk_refusal"})
        assert trash(full.client()) == ["/old"]


@pytest.mark.parametrize(
    "steps",
    [
        ["PUT f"],
        ["PUT new", "MOVE new f"],
        ["PUT new", "DELETE f", "MOVE new f"],
        ["PUT new", "MOVE f old", "MOVE new f", "DELETE old"],
        ["MOVE f f~", "PUT f", "DELETE f~"],
    ],
    ids=", ".join,
)
def test_an_editors_saves_are_thinned_instead_of_refused(start_daemon, steps):
    node = start_daemon(WITH_HISTORY)
    dave = add_dave(node, "4000B")
    dave.stored("/home/dave/f", bytes(999))
    for method, name, *to in map(str.split, steps * 20):
        headers = {"Destination": f"/dav/home/dave/{to[0]}"} if to else None
        answer = dave.request(method, f"/dav/home/dave/{name}", bytes(1000) if method == "PUT" else None, headers)
        assert answer.status < 300, answer.body
    assert dave.request("GET", "/v1/history/home/dave/f").json()["items"][-1]["size"] == 999
    assert metric(node, "callfs_history_thinned_bytes_total", reason="quota") > 10_000
    kept = trash(dave)
    assert tus.create(dave, 2500, path="/home/dave/only-declared").status == 201
    assert trash(dave) == kept
