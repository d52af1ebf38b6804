"""Stored users, groups and keys on real daemons: the commands, every front end, and revocation across a cluster."""

import json
import re
import signal
import subprocess
import sys
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, chdir, closing
from datetime import UTC, datetime, timedelta
from operator import methodcaller

import pytest
from click.testing import CliRunner

from callfs.cli import main
from callfs.client import BadRequest, Client, Conflict, NotFound, PermissionDenied
from callfs.client import Client as ApiClient
from tests.acceptance.conftest import DaemonShare, shown_on_failure
from tests.support import http, tus
from tests.support.caller import Caller
from tests.support.daemon import callfs
from tests.support.forking import child_environment
from tests.support.raftcluster import running_raft_cluster
from tests.support.sftp import sftp_settings
from tests.support.ssh_keys import private_text, public_line
from tests.support.waiting import eventually
from tests.support.websocket import WebSocket, websocket_target

KEY_LINE = r"cfs_[0-9a-f]{16}_[0-9a-f]{40}\n"


@pytest.fixture(scope="module")
def account_share(tmp_path_factory):
    settings = sftp_settings()
    with closing(DaemonShare(lambda: tmp_path_factory.mktemp("accounts"), settings, workers=2)) as share:
        yield share


@pytest.fixture
def node(account_share, request):
    shown_on_failure(request, account_share.daemon())
    return account_share.daemon()


@pytest.fixture
def admin(node):
    with Client(node.origin, node.keys["carol"]) as client:
        yield client


@pytest.fixture
def using():
    """A function that returns a raw client for a node and a key."""
    with ExitStack() as stack:
        yield lambda daemon, key: stack.enter_context(closing(http.Client(daemon.address, key)))


def run(line, *, status=0, **options):
    done = callfs(*line.split(), **options)
    assert done.returncode == status, done.stderr
    return done


def test_commands_from_another_machine(node, tmp_path):
    def remote(line, key=node.keys["carol"], status=0):
        environment = {"CALLFS_CLIENT_URL": node.origin, "CALLFS_CLIENT_KEY": key}
        return run(line, status=status, environment=environment, folder=tmp_path)

    added = remote("user add dora --restricted --quota 10GiB")
    assert re.fullmatch(KEY_LINE, added.stdout)
    assert added.stderr == f"Target: the server {node.origin}\n"
    dora = added.stdout.strip()
    remote("group add team dora alice")
    assert re.search(r"^team +alice dora$", remote("group list").stdout, re.MULTILINE)
    assert re.search(r"^dora +1 +restricted +10.0 GiB +team$", remote("user list").stdout, re.MULTILINE)
    created = remote("key create --path /shared --level read --expires 30d --label CI", dora).stdout
    assert re.fullmatch(KEY_LINE, created)
    listed = json.loads(remote("key list --json --user dora").stdout.splitlines()[1])
    assert (listed["level"], listed["path"], listed["label"], "key" in listed) == ("read", "/shared", "CI", False)
    assert "manage and no path" in remote("key list", created.strip(), status=4).stderr
    remote(f"key revoke {listed['id']}", dora)
    assert "GiB" not in remote("user set dora --quota none").stdout
    assert "A-Z a-z 0-9" in remote("user add a/b", status=1).stderr
    assert "such as 90m" in remote("key create --expires soon", status=2).stderr
    assert dora[-40:] not in node.log_text()


@pytest.mark.tools
def test_ssh_keys(node, admin, tmp_path):
    environment = {"CALLFS_CLIENT_URL": node.origin, "CALLFS_CLIENT_KEY": admin.add_user("sven").key}

    def remote(line, text="", status=0):
        done = CliRunner().invoke(main, line.split(), env=environment, input=text, catch_exceptions=False)
        assert done.exit_code == status, done.stderr
        return done

    def keygen(*arguments):
        return subprocess.check_output(["ssh-keygen", *arguments], text=True)

    with chdir(tmp_path):
        keygen("-q", "-t", "ecdsa", "-N", "", "-C", "sven@laptop", "-f", "id")
        fingerprint = keygen("-lf", "id.pub").split()[1]
        assert "SSH" not in remote("key list").stdout
        assert remote("key create --ssh id.pub --path /in --level append --for 1d").stdout == f"{fingerprint}\n"
        key = admin.keys("sven")[1]
        assert (key.ssh_fingerprint, key.label, key.path, key.level) == (
            fingerprint,
            "sven@laptop",
            "/in",
            "append",
        )
        assert key.expires_at is not None
        assert re.search(rf"SSH KEY\n.*\n{key.id} .* {re.escape(fingerprint)}\n", remote("key list").stdout)
        exported = keygen("-ef", "id.pub")
        assert key.id in remote("key create --ssh -", exported, status=5).stderr
        remote("key create --ssh id.pub --user alice", status=4)
        remote(f"key revoke {key.id}")
        again = json.loads(remote("key create --ssh - --label scanner --json", exported).stdout)
        assert (again["ssh_fingerprint"], again["label"], "key" in again) == (fingerprint, "scanner", False)


def test_the_command_sends_no_private_key(tmp_path):
    """No server is configured, so each error comes from before the connection."""
    secret = private_text()
    (tmp_path / "id").write_text(secret)
    for arguments, status, message in (
        (["id"], 1, "id: this is a private key"),
        (["-"], 1, "standard input: this is a private key"),
        ([secret], 2, "not the key itself"),
        (["id.pub"], 3, "id.pub: No such file"),
        (["id", "--s3"], 2, "either --s3 or --ssh"),
    ):
        with chdir(tmp_path):
            done = CliRunner().invoke(main, ["key", "create", "--ssh", *arguments], input=secret)
        assert (done.exit_code, message in done.stderr) == (status, True), done.stderr
        assert secret.splitlines()[2] not in done.output


def test_the_server_refuses_bad_ssh_keys(node, admin):
    secret = private_text()
    for options, message in (
        ({"ssh_public_key": secret}, "private key"),
        ({"ssh_public_key": ""}, "not an SSH public key"),
        ({"ssh_public_key": public_line(), "s3": True}, "either an S3 key or an SSH key"),
    ):
        with pytest.raises(BadRequest, match=message):
            admin.create_key(**options)
    with Client(node.origin, admin.create_key(level="write").key) as limited, pytest.raises(PermissionDenied):
        limited.create_key(ssh_public_key=public_line())
    with (
        Client(node.origin, admin.create_key(level="manage", expiry_seconds=3600).key) as expiring,
        pytest.raises(PermissionDenied, match="your key expires"),
    ):
        expiring.create_key(ssh_public_key=public_line())
    assert not any(each.ssh_fingerprint for each in admin.keys("carol"))
    assert secret.splitlines()[2] not in node.log_text()


def test_new_users_are_stored_and_restricted(start_daemon):
    node = start_daemon()
    admin, configuration = node.client("carol"), node.config_path.read_text()
    admin.stored("/docs/tax.pdf", b"secret")

    def by_request(name, **fields):
        return admin.request("POST", "/v1/users", json.dumps({"user": name, **fields}).encode()).json()["key"]

    def by_command(line, **options):
        return run(f"user add {line}", **options or {"folder": node.folder}).stdout.strip()

    def reads(key):
        with closing(http.Client(node.address, key)) as client:
            assert client.put(f"/home/{client.request('GET', '/v1/me').json()['user']}/f").status == 201
            return client.get("/docs/tax.pdf").status == 200

    login = {"CALLFS_CLIENT_URL": node.origin, "CALLFS_CLIENT_KEY": node.keys["carol"]}
    closed = [by_request("a"), by_command("b"), by_command("c --restricted"), by_command("d", environment=login)]
    assert not any(map(reads, closed))
    by_requests = [by_request("e", is_restricted=False), by_request("f", is_admin=True)]
    assert all(map(reads, [*by_requests, by_command("g --unrestricted"), by_command("h --admin")]))
    node.terminate()
    for options in ("", "--unrestricted", "--admin"):
        assert "start it first" in run(f"user add erin {options}", status=6, folder=node.folder).stderr
    assert node.config_path.read_text() == configuration


def test_a_removed_name_returns_only_on_request(node, admin):
    def local(line, status=0):
        return run(f"{line} -c {node.config_path}", status=status)

    with Client(node.origin, admin.add_user("alex").key) as alex:
        alex.write("/home/alex/diary", b"private")
    admin.add_to_group("board", ["alex"])
    admin.mkdir("/minutes")
    admin.set_grants("/minutes", {"group:board": "read"})
    assert "keeps the home /home/alex" in local("user remove alex").stderr
    assert "keeps the grants on /minutes" in local("group remove board").stderr
    for line, holdings in (("user add alex", "the home /home/alex"), ("group add board", "the grants on /minutes")):
        message = local(line, status=5).stderr
        assert (holdings in message, "--reuse-name" in message) == (True, True)
    for refused in (lambda: admin.add_user("alex"), lambda: admin.add_to_group("board", ["bob"])):
        with pytest.raises(Conflict, match="was used before"):
            refused()
    with Client(node.origin, local("user add alex --reuse-name").stdout.strip()) as alex:
        assert alex.read("/home/alex/diary") == b"private"
        local("group add board alex --reuse-name")
        assert list(alex.list("/minutes")) == []


def test_a_change_of_role_never_leaves_a_user_unrestricted_by_accident(admin):
    admin.add_user("pia")
    assert admin.set_user("pia", admin=True).is_admin
    assert not admin.set_user("pia", display_name="Pia").is_restricted
    assert admin.set_user("pia", admin=False).is_restricted
    admin.set_user("pia", admin=True)
    assert not admin.set_user("pia", admin=False, restricted=False).is_restricted
    assert not admin.set_user("pia", admin=False).is_restricted


@pytest.mark.parametrize("is_running", [True, False])
def test_removing_a_configured_user_deletes_their_keys(start_daemon, using, is_running):
    node = start_daemon()
    with Client(node.origin, node.keys["bob"]) as bob:
        stored_key = bob.create_key().key
    remove = f"user remove bob -c {node.config_path}"
    if not is_running:
        node.terminate()
        assert "nothing was changed" in run(remove, status=1).stderr
        node.start()
    assert "not deleted" not in run(remove).stderr
    run(f"user add bob -c {node.config_path}", status=5)
    node.terminate()
    node.write_config()
    node.start()
    assert [using(node, key).get("/").status for key in (node.keys["bob"], stored_key)] == [200, 401]


def test_a_rotation_says_when_the_previous_key_ends(node, admin):
    admin.add_user("rhea")
    assert "The previous key works until 20" in run(f"user rotate rhea -c {node.config_path}").stderr
    assert "works until 20" in run(f"key list --user rhea -c {node.config_path}").stderr
    left = admin.rotate_user("rhea").previous_expires_at - datetime.now(UTC)
    assert timedelta(hours=23) < left <= timedelta(hours=24)
    assert admin.rotate_user("rhea", now=True).previous_expires_at is None


def test_add_several_users(node, tmp_path):
    environment = {"CALLFS_CLIENT_URL": node.origin, "CALLFS_CLIENT_KEY": node.keys["carol"]}

    def remote(line, text="", status=0):
        done = CliRunner().invoke(main, line.split(), env=environment, input=text, catch_exceptions=False)
        assert done.exit_code == status, done.stderr
        return done

    line, good = "user add ann a/b ben --group family --group kids --password", "correct horse battery\n"
    with chdir(tmp_path):
        assert "password for ben must be" in remote(line, good * 2 + "short\n", status=2).stderr
        assert "standard input is empty" in remote(line, good, status=2).stderr
        assert "a group name must" in remote("user add ann --group a/b", status=2).stderr
        assert "ann" not in remote("user list").stdout
        added = remote(line, good * 3, status=1)
        assert re.fullmatch(f"ann {KEY_LINE}ben {KEY_LINE}", added.stdout)
        assert "a/b: " in added.stderr
        assert re.search(r"^family +ann ben\nkids +ann ben$", remote("group list").stdout, re.MULTILINE)
        (new,) = json.loads(remote("user add cleo --json").stdout)["users"]
    assert (new["user"], new["home"]) == ("cleo", "/home/cleo")
    with ApiClient(node.origin, added.stdout.split()[3]) as ben:
        assert ben.login_of("ben").has_password


SIGNAL_BEFORE_THE_LAST_USER = """
import signal, sys
from callfs.cli import main
from callfs.client import Client

number, add_user = int(sys.argv.pop(1)), Client.add_user
signal.signal(number, signal.SIG_DFL)

def add(client, name, **options):
    if name == "last":
        signal.raise_signal(number)
    return add_user(client, name, **options)

Client.add_user = add
main()
"""


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_a_signal_does_not_lose_the_keys_of_added_users(node, tmp_path, number):
    name = number.name.lower()
    done = subprocess.run(
        [sys.executable, "-c", SIGNAL_BEFORE_THE_LAST_USER, str(number), "user", "add", name, "last", "--json"],
        env=child_environment({"CALLFS_CLIENT_URL": node.origin, "CALLFS_CLIENT_KEY": node.keys["carol"]}),
        cwd=tmp_path,
        capture_output=True,
        check=False,
    )
    report = json.loads(done.stdout)
    assert (done.returncode, report["exit_status"], report["ok"]) == (128 + number, 128 + number, False)
    assert report["errors"] == [{"message": "interrupted", "item": None}]
    (added,) = report["users"]
    with ApiClient(node.origin, added["key"]) as client:
        assert client.me().user == name


def test_commands_on_the_node(start_daemon, using):
    node = start_daemon()
    before = node.config_path.read_text()

    def local(line, status=0):
        return run(line, status=status, folder=node.folder)

    added = local("user add dora")
    assert added.stderr == f"Target: the local node ({node.config_path})\n"
    assert using(node, added.stdout.strip()).put("/home/dora/f").status == 201
    assert re.fullmatch(KEY_LINE, local("user rotate dora").stdout)
    assert re.search(r"^carol +1 +yes\ndora +1 +restricted$", local("user list").stdout, re.MULTILINE)
    assert "no user nobody" in local("user remove nobody", status=3).stderr
    assert "already exists" in local("user add alice", status=5).stderr
    local("user remove dora")
    assert using(node, added.stdout.strip()).get("/").status == 401
    assert node.config_path.read_text() == before
    node.terminate()
    assert "sessions of bob remain valid" in local("user rotate --now bob").stderr
    assert "start it first" in local("user remove fred", status=6).stderr


def test_every_front_end_applies_the_limits_of_a_key(node, admin, using):
    for path in ("/in/f", "/out/f"):
        admin.write(path, b"content")
    key = admin.create_key(level="read", path="/in")
    client, nobody = using(node, key.key), using(node, None)
    basic = {"Authorization": "Basic " + b64encode(f"carol:{key.key}".encode()).decode()}
    cookie = {"Cookie": client.request("POST", "/v1/session", b"")["Set-Cookie"].partition(";")[0]}
    for path, is_allowed in (("/in/f", True), ("/out/f", False)):
        with WebSocket(client, websocket_target(path, "mode=download")) as socket:
            allowed = [socket.open and socket.receive().payload == b"content"]
        with closing(Caller(node, "carol", key.key)) as caller:
            by_sftp = caller.try_sftp(methodcaller("read_file", path))
        responses = (
            by_sftp,
            client.get(path),
            nobody.get(path, "", cookie),
            nobody.request("GET", f"/dav{path}", None, basic),
        )
        assert allowed + [each.body == b"content" for each in responses] == [is_allowed] * 5
    assert tus.create(client, 1, path="/in/g").status == 403
    eventually(lambda: any(event.get("key_id") == key.id for event in node.access_events()))


def test_only_an_administrators_unlimited_key_administers(node, admin, using):
    requests = [
        *(("GET", f"/v1/{name}") for name in ("users", "accounts", "users/bob", "groups", "webhooks")),
        *(("POST", f"/v1/{name}") for name in ("users", "users/bob/rotate", "groups", "groups/g/remove-members")),
        *(("DELETE", f"/v1/{name}") for name in ("users/bob", "groups/g")),
        ("PATCH", "/v1/users/bob"),
        ("PATCH", "/v1/policy/"),
        ("GET", "/v1/uploads?all=true"),
        ("GET", "/v1/keys?user=bob"),
    ]
    limited = admin.create_key(), admin.create_key(level="manage", path="/in")
    for key in (node.keys["alice"], *(each.key for each in limited)):
        client = using(node, key)
        for method, target in requests:
            body = b"{}" if method in ("POST", "PATCH") else None
            assert client.request(method, target, body).status == 403, (method, target)
    assert [using(node, each.key).request("GET", "/metrics").status for each in limited] == [200, 403]
    with Client(node.origin, limited[0].key) as client:
        for action in (client.keys, client.create_key, lambda: client.revoke_key(limited[1].id)):
            with pytest.raises(PermissionDenied):
                action()
    with Client(node.origin, node.keys["alice"]) as client, pytest.raises(NotFound):
        client.revoke_key(limited[0].id)


def begin(client, method, target, body, headers=None):
    """Send a request's head, and return a function that sends the body that the server is then waiting for."""
    wire = client.connect()
    length = {"Content-Length": str(len(body)), "Expect": "100-continue"}
    wire.send_request(method, target, {**client.authorization(), **length, **(headers or {})})
    assert wire.read_head().status == 100

    def finish():
        with wire:
            wire.send(body)
            return wire.read_answer().status

    return finish


def test_a_secret_is_checked_again_after_a_collected_body(node, admin, using):
    client = using(node, admin.add_user("stalling", restricted=False).key)
    with client.connect() as wire, closing(http.Client((node.host, node.metrics_port), None)) as metrics:
        wire.send_request("PUT", "/v1/files/stalling", {**client.authorization(), "Content-Length": "100000"})
        wire.send(bytes(99_999))
        eventually(lambda: b"callfs_open_uploads 1.0" in metrics.request("GET", "/metrics").body)
        admin.rotate_user("stalling")
        admin.rotate_user("stalling")
        wire.send(b"x")
        assert wire.read_answer().status == 401
    assert not using(node, node.keys["carol"]).exists("/stalling")


def test_a_secret_is_checked_again_after_a_slow_body(node, admin, using):
    key = admin.add_user("slow", admin=True).key
    client = using(node, key)
    basic = {"Authorization": "Basic " + b64encode(f"slow:{key}".encode()).decode()}
    part = {"Tus-Resumable": "1.0.0", "Upload-Offset": "0", "Content-Type": "application/offset+octet-stream"}
    survivor = begin(client, "PUT", "/v1/files/slow/kept", b"x")
    pending = [
        begin(client, "POST", "/v1/keys", b"{}"),
        begin(client, "POST", "/v1/users", b'{"user": "late", "is_admin": true}'),
        begin(client, "PUT", "/v1/files/slow/rest", b"x"),
        begin(using(node, None), "PUT", "/dav/slow-dav", b"x", basic),
        begin(client, "PATCH", tus.begun(client, 1, path="/slow/tus"), b"x", part),
    ]
    with WebSocket(client, websocket_target("/slow/socket", "mode=upload")) as socket:
        socket.send(b"x")
        admin.rotate_user("slow")
        assert survivor() == 201
        admin.rotate_user("slow")
        socket.close()
        assert socket.receive().close_code == 1008
    assert [finish() for finish in pending] == [401] * len(pending)
    assert using(node, node.keys["carol"]).names("/slow") == ["kept"]


def test_a_slow_request_is_refused_if_its_permissions_change(node, admin, using):
    client = using(node, admin.add_user("demoted", admin=True).key)
    # Each connection stays with one process, and a worker forwards the body to the main one.
    pending = [begin(client, "POST", "/v1/users", f'{{"user": "later{n}"}}'.encode()) for n in range(4)]
    admin.set_user("demoted", admin=False)
    assert {finish() for finish in pending} == {409}


def test_immediate_rotation_of_a_configured_key(start_daemon, using):
    node = start_daemon()
    client, credentials = using(node, node.keys["alice"]), b'{"user": "alice", "password": "a password"}'
    assert client.request("PUT", "/v1/users/alice/password", b'{"password": "a password"}').status == 204
    session = using(node, client.request("POST", "/v1/login", credentials).json()["key"])
    survivor, refused = (begin(client, "PUT", f"/v1/files/{name}", b"x") for name in "ab")
    second = using(node, run(f"user rotate alice -c {node.config_path}").stdout.strip())
    eventually(lambda: second.get("/").status == 200)
    assert survivor() == 201
    assert "Ended the sessions of alice" in run(f"user rotate --now alice -c {node.config_path}").stderr
    eventually(lambda: second.get("/").status != 200)
    assert [refused(), session.get("/").status, client.request("POST", "/v1/login", credentials).status] == [
        401
    ] * 3


def test_no_credential_outlives_the_key_that_creates_it(node, admin):
    with Client(node.origin, admin.create_key(user="bob", level="manage", expiry_seconds=600).key) as client:
        client.create_key(expiry_seconds=300)
        for action in (
            client.create_key,
            lambda: client.create_key(expiry_seconds=900),
            lambda: client.set_password("bob", "a password"),
        ):
            with pytest.raises(PermissionDenied, match="your key expires"):
                action()


def test_administrators_cannot_lock_themselves_out(node, admin):
    with Client(node.origin, admin.add_user("boss", admin=True).key) as boss:
        assert boss.me().is_admin
        for change in ({"admin": False}, {"disabled": True}):
            with pytest.raises(Conflict):
                boss.set_user("boss", **change)
        with pytest.raises(Conflict):
            boss.remove_user("boss")
        with pytest.raises(Conflict, match=r"auth\.admins"):
            boss.set_user("carol", admin=False)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"level": "all"}, "use read, append, write or manage"),
        ({"expiry_seconds": 0}, "from 1 to"),
        ({"label": "x" * 101}, "at most 100"),
    ],
)
def test_bad_limits(admin, options, message):
    with pytest.raises(BadRequest, match=message):
        admin.create_key(**options)


def test_accounts_survive_export_and_backup(start_daemon, using, tmp_path):
    source = start_daemon()
    with Client(source.origin, source.keys["carol"]) as admin:
        key = admin.add_user("dora", restricted=True, quota={"files": 5}).key
    expected = using(source, key).request("GET", "/v1/me").json()
    run(f"backup {tmp_path}/backup -c {source.config_path}")
    run(f"metadata export {tmp_path}/export -c {source.config_path}")
    source.terminate()
    same_disk = {"backend": {"localfs_root_path": str(source.root)}}
    for command, settings in (
        (f"restore {tmp_path}/backup", {}),
        (f"metadata import {tmp_path}/export", same_disk),
    ):
        target = start_daemon(settings, start=False)
        run(f"{command} -c {target.config_path}")
        assert using(target.start(), key).request("GET", "/v1/me").json() == expected


def test_revocation_holds_on_every_node_and_worker(tmp_path, using):
    settings = {"server": {"workers": 2}, "limits": {"auth_failures": 1000}}
    with (
        running_raft_cluster(tmp_path, settings=settings) as cluster,
        Client(cluster.nodes[0].origin, cluster.nodes[0].keys["carol"]) as admin,
        ThreadPoolExecutor() as threads,
    ):
        first = admin.add_user("dora").key
        key, outsider = (admin.create_key(user="dora", path=path) for path in ("/home/dora", "/other"))
        near, far = (using(each, key.key) for each in cluster.nodes[:2])
        upload = tus.begun(near, 2, path="/home/dora/f")
        assert tus.add(far, upload, 0, b"a").status == 204
        assert tus.look(using(cluster.nodes[1], outsider.key), upload).status == 404

        # Each connection stays with one process.
        clients = [using(each, key.key) for each in cluster.nodes for _ in range(4)]
        cursor = far.request("GET", "/v1/changes/home/dora").json()["cursor"]
        poll = threads.submit(far.request, "GET", f"/v1/changes/home/dora?wait=20&cursor={cursor}")
        assert {each.get("/home/dora").status for each in clients} == {200}
        admin.revoke_key(key.id)
        assert {each.get("/home/dora").status for each in clients} == {401}
        assert tus.add(using(cluster.nodes[2], first), upload, 1, b"b").status == 204
        assert poll.result().status == 401
