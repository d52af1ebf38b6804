"""``callfs cluster init --convert`` on servers from ``callfs setup``."""

import json
import re

import pytest
import yaml

from tests.manual.test_setup import SELF_SIGNED, SETUP, fail, occupy, on_first, write_pair
from tests.manual.test_stores import start_s3
from tests.support.advice import follows_advice
from tests.support.machine import CONFIG
from tests.support.manual import block
from tests.support.pebble import Pebble
from tests.support.restic import create_repository

pytestmark = pytest.mark.timeout(400)

CONVERT = "callfs cluster init --convert"
URL, PASSWORD = "https://files.example.org", "correct horse battery"
BACKUPS = "--backup-dir /backup --recovery-file /mnt/recovery"
FILES = "find /etc/callfs /etc/systemd/system -type f -exec sha256sum {} + | sort; find /var/lib/callfs -name raft"
AS_ALICE = "XDG_CONFIG_HOME=~/.alice callfs"
WRITE, READ = "seq 100000 | callfs put - /numbers", "callfs cat /numbers | cmp - <(seq 100000)"


def join_command(output):
    """Return the join command in the output of ``cluster init`` or ``cluster token``."""
    return re.search(r"^    (.*cluster join.*)$", output, re.MULTILINE)[1]


def convert(server):
    """Convert a server that has one network address, and return the printed join command."""
    return join_command(server.run(block("create", "init --convert")))


def add_node(machine, server, join):
    """Install the package on a new machine, copy the key file if the join command names one, and run that."""
    machine.install().run("mkdir -p /run/systemd/system")
    for path in re.findall(r"--key-file (\S+)", join):
        machine.write(path, server.read(path))
        machine.run(f"chown root:callfs {path}; chmod 640 {path}")
    machine.run(join)
    return machine


def grow(server, *machines):
    """Convert a server, add new machines on its network, and wait until every file has its copies."""
    join = convert(server)
    for machine in machines:
        add_node(machine, server, join)
    server.run(block("create", "--wait 3600"))
    return machines


@pytest.fixture
def first(new_machine):
    machine = new_machine("10.0.0.1").install()
    machine.write("/run/password", PASSWORD)
    machine.run("mkdir -p /run/systemd/system")
    return machine


def settings(machine):
    return yaml.safe_load(machine.read(CONFIG))


def log_in(machine, key):
    """Run the login command that ``join`` has just printed."""
    machine.run(re.search(r"^    (callfs login.*)$", machine.output, re.MULTILINE)[1], typed=key)


def host_key(machine):
    return machine.run("ssh-keyscan -t ed25519 -p 2022 localhost 2>/dev/null | grep -v '^#'")


def test_growing_keeps_everything(first, new_machine):
    first.run("mkdir /opt/monitor; python3 -m http.server -d /opt/monitor --bind 127.0.0.1 81 >/dev/null 2>&1 &")
    first.wait_for("curl -s 127.0.0.1:81")
    create_repository(first.path("/mnt/far"), "a-long-password-for-restic")
    first.run("chown -R callfs /mnt/far")
    first.write("/run/restic", "RESTIC_PASSWORD=a-long-password-for-restic\n")
    first.configure({"notifications": {"heartbeat_url": "http://127.0.0.1:81/"}})
    first.run(
        f"{SELF_SIGNED} {BACKUPS} --sharing explicit --sftp --encrypt --saved-copy /mnt/keys "
        "--offsite /mnt/far --offsite-credentials /run/restic"
    )
    first.run(f"export {{SSL_CERT_FILE,CURL_CA_BUNDLE}}=/etc/callfs/self-signed.crt; echo '# mine' >> {CONFIG}")
    token = re.search(r"token=(\S+)", first.run(block("home-server", "user invite")))[1]
    first.run(
        f"curl -fsS -d '{json.dumps({'token': token, 'password': PASSWORD})}' {URL}/v1/login/invitation/accept"
    )
    first.run(f"{AS_ALICE} login {URL} --user alice", typed=PASSWORD)
    first.run(f"{WRITE}; for n in 3000 90000; do seq $n | {AS_ALICE} put - /home/alice/list; done")
    link = first.run("callfs share /numbers --uses 0").split()[0]
    view = f"{AS_ALICE} versions /home/alice/list; {AS_ALICE} cat /home/alice/list | sha256sum"
    view += f"; curl -fsS {link} | sha256sum"
    before, seen, key = settings(first), first.run(view), host_key(first)
    fail(first, "callfs cluster init", 1, CONVERT)

    second, third = grow(first, new_machine("10.0.0.2"), new_machine("10.0.0.3"))
    log_in(third, first.key)
    assert first.run(view) == seen
    assert first.attempt(f"{AS_ALICE} cat /numbers")
    assert host_key(first) == host_key(second) == key
    assert "# mine" in first.read(CONFIG)
    assert (
        settings(first)["server"]
        == before["server"]
        == yaml.safe_load(first.read(f"{CONFIG}.single-node"))["server"]
    )
    for machine in (first, second):
        assert [settings(machine)[name] for name in ("auth", "notifications")] == [
            before["auth"],
            before["notifications"],
        ]
    assert third.run("callfs share /numbers").startswith(URL)
    assert first.run("find /var/lib/callfs ! -user callfs -o -name callfs.sqlite3") == ""
    first.wait_for("callfs status")

    # The only copy of this file is on the third node.
    third.run("callfs mkdir /far; callfs policy set /far --survive 0; seq 70000 | callfs put - /far/file")
    first.run("systemctl start callfs-backup")
    first.run("callfs restore /backup --path /far --to restored; seq 70000 | cmp - $(find restored -name file)")
    assert first.run("ls /backup/*/settings-* | wc -l; ls /mnt/far/snapshots | wc -l").split() == ["4", "4"]

    first.run("callfs cluster renew --name files.example.org")
    first.wait_for(f"curl -fsS --cacert /etc/callfs/cluster-ca.crt {URL}:8443/health")
    first.run("systemctl stop callfs")
    third.run(READ)


def test_refusals_change_nothing(first):
    first.run(f"{SELF_SIGNED} --no-backup; {WRITE}")
    fail(first, CONVERT, 1, "pass --no-backup")
    first.run(f"callfs setup --yes {BACKUPS}")
    occupy(first, 7001)
    state = f"{FILES}; cat /run/callfs.pid; ls /backup"
    before = first.run(state)
    for command, status, message in (
        ("callfs cluster init --no-backup", 2, "requires --convert"),
        (f"{CONVERT} --no-start", 2, "omit --directory"),
        (f"{CONVERT} --node-id other", 1, "omit --node-id"),
        (f"{CONVERT} --raft-port 7001", 1, "port 7001 is in use"),
        (f"{CONVERT} --address 10.0.0.1:443", 1, "conflicts with server.listen_addr"),
        (f"runuser -u callfs -- {CONVERT}", 1, "needs root"),
        (f"flock /etc/callfs {CONVERT}", 1, "another conversion"),
        (f"{on_first(first, 'start', 'exit 1')} {CONVERT}", 1, "the backup failed"),
        (f"mkdir /var/lib/callfs/raft; {CONVERT}", 1, "from an earlier cluster"),
    ):
        fail(first, command, status, message)
    assert first.run(f"rmdir /var/lib/callfs/raft; {state}") == before


@follows_advice("callfs.jobs.health.conversion", "--convert again")
def test_failures_behind_a_proxy_lose_nothing(first, new_machine):
    first.run(f"{SETUP} --behind-proxy --no-backup; {WRITE}")
    before, command = first.run(FILES), f"{CONVERT} --no-backup --address 10.0.0.1"
    fail(
        first, f"{on_first(first, 'start', 'chmod 0 /etc/callfs/cluster-node.key')} {command}", 1, "in effect again"
    )
    assert first.run(f"{READ}; {FILES}") == before

    # A crash just before the switch leaves a complete copy, which is stale once the old server has run again.
    fail(first, f"{on_first(first, 'start', 'kill -KILL $PPID; exit')} {command}", 137, "Imported")
    first.run(f"cp {CONFIG}.single-node {CONFIG}; systemctl start callfs; echo old server | callfs put - /late")
    fail(first, "callfs cluster init", 1, "a conversion is unfinished")

    # The command is interrupted after the new node has accepted a file.
    serve = "systemctl start callfs; echo new node | callfs put - /later; kill -TERM $PPID; exit 1"
    fail(first, f"{on_first(first, 'start', serve)} {command}", 1, "so it stays")
    first.wait_ready()
    fail(first, "callfs status", 1, "run callfs cluster init --convert again")
    first.run(f"systemctl stop callfs; cp {CONFIG} converted; cp {CONFIG}.single-node {CONFIG}")
    fail(first, command, 1, "Put the converted configuration back")
    join = join_command(first.run(f"cp converted {CONFIG}; {command}"))
    assert join.endswith("https://10.0.0.1:8444")
    assert first.run("callfs cat /late; callfs cat /later") == "old server\nnew node\n"
    assert "--convert" not in first.run("callfs status || true")

    body = json.dumps({"token": join.split()[0].partition("=")[2]})
    assert "needs HTTPS" in first.run(f"curl -sS -d '{body}' http://127.0.0.1:8443/v1/internal/raft/enroll")
    second = add_node(new_machine("10.0.0.2"), first, join)
    log_in(second, first.key)
    second.run(READ)


@pytest.mark.full
def test_a_bucket_and_an_own_certificate_stay(first, new_machine):
    first.configure(block("stores", "s3_endpoint"))
    first.configure({"backend": {"s3_endpoint": start_s3(first, "10.0.0.1")}})
    first.run(f"{SETUP} {BACKUPS} {write_pair(first, '/opt/own')} --port 8443; {WRITE}")
    second = add_node(new_machine("10.0.0.2"), first, convert(first))
    log_in(second, first.key)
    for machine in (first, second):
        machine.run(f"{READ}; callfs where /numbers | grep -i s3")


@pytest.mark.full
def test_automatic_https_continues(first, new_machine, tmp_path):
    with Pebble(tmp_path / "pebble", challenge_port=80, network=first.network) as pebble:
        first.write("/etc/callfs/pebble.crt", pebble.ca_file.read_text() + pebble.root_file.read_text())
        first.run("chmod 644 /etc/callfs/pebble.crt; export CURL_CA_BUNDLE=/etc/callfs/pebble.crt")
        first.run(
            f"{SETUP} {BACKUPS} --acme-directory {pebble.directory_url} --acme-ca-file $CURL_CA_BUNDLE; {WRITE}"
        )
        second = add_node(new_machine("10.0.0.2"), first, convert(first))
        log_in(second, first.key)
        for machine in (first, second):
            machine.run(READ)
        first.run("rm /var/lib/callfs/.acme/server.pem; systemctl restart callfs")
        first.wait_for(f"curl -fsS {URL}/health/ready")
        first.run("systemctl start callfs-backup; callfs cluster status")


@pytest.mark.full
@pytest.mark.parametrize("is_proxied", [False, True])
def test_the_recipe_with_a_restore_keeps_the_settings(first, new_machine, is_proxied):
    first.run(f"{SETUP} {BACKUPS} {'--behind-proxy' if is_proxied else write_pair(first, '/opt/own')}; {WRITE}")
    first.configure({"notifications": {"urls": "json://127.0.0.1:9"}})
    before = settings(first)
    second = add_node(new_machine("10.0.0.2"), first, join_command(first.run(block("create", "callfs-backup"))))
    assert settings(first)["server"] == before["server"]
    assert settings(second)["notifications"] == before["notifications"]
    first.run(f"{READ}; systemctl start callfs-backup")
    assert "BACKUP_SCOPE=--cluster" in first.run("systemctl show --property=Environment callfs-backup.service")
