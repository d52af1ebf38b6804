"""The pages for the operator of one node."""

import re

import pytest
import yaml

from tests.support.archives import unpack
from tests.support.home_server import BACKUPS
from tests.support.manual import ROOT, block, blocks, fill, shown
from tests.support.receivers import HttpReceiver, MailReceiver

RELEASED = ROOT / "tests" / "data" / "format-1"


def blob_id(machine, path):
    return machine.run(f"callfs where {path}").splitlines()[-1].split()[0]


def test_installation_from_source(new_machine):
    machine = new_machine()
    machine.run('cd "$SOURCE"')
    machine.run(block("install", "python3 -m venv"))
    machine.run("cd; echo content > report.pdf")
    add_user, _, first_steps = block("install", "callfs user add").partition("\n")
    machine.use_key(machine.run(add_user).strip())
    output = machine.run(first_steps)
    assert '"name":"report.pdf"' in output
    assert "FINDING" not in output
    inspect = fill(block("troubleshooting", "metadata find"), blob=blob_id(machine, "/home/alice/report.pdf"))
    assert machine.run(inspect).count("/home/alice/report.pdf") == 2
    assert "owned by alice" in machine.run(block("troubleshooting", language="console"))
    machine.run("systemctl stop callfs; userdel callfs; rm -r /etc/callfs /usr/local/bin/callfs")
    machine.run(block("install", "useradd"))
    for command in block("install", "callfs server").splitlines():
        machine.run(f"{{ {command}; }} &")
        machine.wait_ready()
        assert machine.client(machine.administrator_key).content("/home/alice/report.pdf") == b"content\n"
        machine.run("kill $(cat /var/lib/callfs/lock); wait")


def test_the_units_with_new_interpreters(new_machine):
    """The other tests fork their programs, so only here do twistd and the backup import as the service user."""
    machine = new_machine(fresh=True).install()
    machine.run("systemctl start callfs; echo content | call -T - $BASE/v1/files/file")
    assert "bin/twistd --nodaemon" in machine.run("tr '\\0' ' ' < /proc/$(cat /var/lib/callfs/lock)/cmdline")
    settings = "[Service]\nEnvironment=BACKUP_DIRECTORY=/backup\nReadWritePaths=/backup\n"
    machine.write("/etc/systemd/system/callfs-backup.service.d/directory.conf", settings)
    machine.run("install -d -o callfs /backup; systemctl start callfs-backup")
    assert len(list(machine.path("/backup").rglob("backup.json"))) == 1
    assert machine.client().content("/file") == b"content\n"


def test_drop_in_files(machine):
    """systemd accepts them. Only a real service manager could apply them."""
    for number, text in enumerate([*blocks("install", "[Service]"), block("encryption", "[Service]")]):
        machine.write(f"/etc/systemd/system/callfs.service.d/{number}.conf", text)
    machine.run("systemd-analyze verify --man=no --recursive-errors=no callfs.service")
    assert "callfs" not in machine.output


def test_users(server):
    assert "frank" not in server.run(block("users", "callfs user remove frank")).partition("USER")[2]
    server.run(block("users", "--reuse-name"))
    assert "inherits the home /home/frank" in server.output
    server.run(block("users", "callfs user rotate bob"))
    assert "The previous key works until" in server.output
    assert "disabled" in server.run(block("users", "callfs user set bob"))
    assert "admin bob" in server.run(block("users", "callfs group add"))
    assert "CI job" in server.run(block("users", "callfs key list"))
    assert "AWS_SECRET_ACCESS_KEY=" in server.run("callfs key create --s3 --user bob --path /home/bob")
    server.run("ssh-keygen -q -t ed25519 -N '' -f scanner")
    assert "SHA256:" in server.run("callfs key create --ssh scanner.pub --user bob --path /home/bob --level append")

    server.client().stored("/shared/reports/a")
    server.client().stored("/customers/eve/a")
    assert "alice  (quota: 5.0 GiB)" in server.run("".join(blocks("users", section="Limit space with quotas")))


def test_self_signed_certificate(machine):
    output = machine.run(block("https", "self-signed"))
    machine.configure(output[output.index("server:") :])
    machine.run("cp /etc/callfs/server.crt /etc/callfs/ca.crt")
    machine.configure(block("create", "internal_proxy_ca_file"))
    check = block("https", "--cacert")
    assert '"ok"' in machine.run(check)
    machine.run("rm /etc/callfs/server.*\n" + block("https", "self-signed"))
    machine.run(block("https", "systemctl reload"))
    machine.wait_for(check.splitlines()[-1])


def test_configuration(machine):
    for name in ("alice", "internal", "links"):
        machine.write(f"/etc/callfs/secrets/{name}", f"a-secret-of-its-own-for-{name}-0123456789\n")
    machine.configure(block("configuration", "api_key_users"))
    machine.configure(block("rest", "cors_origins"))
    session = block("configuration", language="console")
    assert machine.attempt(session)
    assert machine.output == session.partition("\n")[2]
    machine.run("systemctl start callfs")
    assert machine.client(machine.read("/etc/callfs/secrets/alice").strip()).names("/") == []
    preflight = {"Origin": "https://app.example.org", "Access-Control-Request-Method": "PUT"}
    assert machine.client().request("OPTIONS", "/v1/files/a", None, preflight)["Access-Control-Allow-Origin"]
    machine.configure({"auth": {"api_key_users": {"bob": "b" * 40}}})
    machine.run(block("configuration", "systemctl reload"))
    machine.wait_for(f"KEY={'b' * 40} call $BASE/v1/whoami")


def test_monitoring(server):
    assert '"auto"  # default' in server.run(block("monitoring", "grep workers"))
    server.configure(block("monitoring", "workers: 1"))
    assert re.findall(r'\{"status":"(\w+)"', server.run(block("monitoring", "/health/ready"))) == [
        "ok",
        "ready",
    ]
    assert "callfs_ready" in server.run(block("metrics"))
    server.configure(block("monitoring", "listen_addr"))
    server.run("systemctl restart callfs")
    prometheus = yaml.safe_load(block("monitoring", "scrape_configs"))
    assert (ROOT / "etc/prometheus" / prometheus["rule_files"][0]).exists()
    (target,) = prometheus["scrape_configs"][0]["static_configs"][0]["targets"]
    assert "callfs_ready" in server.run(f"curl -fsS http://{target}/metrics")


@pytest.mark.full
def test_troubleshooting(server):
    server.client().stored("/file")
    assert "FINDING" not in server.run(block("troubleshooting", "callfs doctor"))
    assert "libpq (psycopg)" in server.run(block("security", "callfs version"))
    status = block("monitoring", "callfs status\n")
    assert "another disk" in server.run(f"! {status.strip()}"), "the test machine has only one"
    assert "/file" in server.run(fill(block("troubleshooting", "metadata find"), blob=blob_id(server, "/file")))
    assert "scrubbing" in server.run(block("monitoring", "redundancy scrub"))
    server.run("systemctl stop callfs")
    for each in blocks("troubleshooting", "callfs fsck"):
        assert "Clean" in server.run(each)


def test_backup(server):
    """A restore brings back the files that were changed or deleted, and so do the labels of the blobs."""
    client = server.client()
    contents = {f"/d/{number}": b"%d" % number * 20_000 for number in range(4)} | {"/inline": b"small"}
    for path, content in contents.items():
        client.stored(path, content)
        if path == "/d/1":
            server.run(block("backup", "--verify-every 30 /mnt"))
    server.run(block("backup", "systemctl start"))
    client.delete("/d/1")
    client.put("/d/2", b"changed")
    client.stored("/later")
    assert server.run(block("backup", "--verify /mnt")).count("is intact") == 3

    def files():
        return {path: server.client().content(path) for path in contents}

    server.run("cd /var/lib/callfs; kill -KILL $(cat lock); systemctl stop callfs")
    server.run("rm -r callfs.sqlite3 */; chown root: .")
    server.run(block("recovery", "install -d"))
    assert list(server.path("/var/lib/callfs").glob("*-wal.*")), "the log of the lost database was not set aside"
    assert files() == contents
    assert not server.client().exists("/later")
    server.run("systemctl stop callfs; rm /var/lib/callfs/callfs.sqlite3*")
    assert server.attempt(blocks("recovery", "--rebuild-metadata")[0]), "the loss of inline files is not an error"
    assert "NOT recovered" in server.output
    server.run("systemctl start callfs")
    assert not server.client().exists("/inline")
    del contents["/inline"]
    assert files() == contents


def test_upgrade_and_change_of_the_installation(machine):
    """The files of a released version survive the upgrade."""
    unpack(RELEASED / "sqlite.tar.xz", machine.path("/var/lib/callfs"))
    machine.configure({"instance_discovery": {"instance_id": "node-1"}})
    machine.configure({"backend": {"localfs_root_path": "/var/lib/callfs/root"}})
    machine.run("chown -R callfs: /var/lib/callfs; mkdir /opt/callfs")
    machine.run("mv /lib/systemd/system/callfs.service /etc/systemd/system")

    def sizes():
        listed = machine.client().directory("/", recursive="true", limit=1000).json()["items"]
        return {entry["path"]: entry["size"] for entry in listed if entry["type"] == "file"}

    machine.write("/usr/local/bin/callfs", "#!/bin/false\n")
    machine.run(block("upgrade", "old-units"))
    machine.run(block("upgrade", "apt-get install"))
    upgraded = sizes()
    assert len(upgraded) > 5
    largest = max(upgraded, key=upgraded.get)
    assert len(machine.client().content(largest)) == upgraded[largest]


def test_notifications(server):
    """The receivers are on loopback and have no TLS. The backup unit fails because its directory is gone."""

    def without_tls(text):
        return re.sub(r"\b(mailto|ntfy|json|http)s\b", r"\1", text)

    with server.network.entered():
        mail, http = MailReceiver(), HttpReceiver()
    with mail, http:
        settings = without_tls(block("monitoring", "heartbeat_url: https")).replace(
            "smtp.example.org", mail.address
        )
        server.configure(re.sub(r"(?<=://)\w+\.example\.org", http.address, settings))
        mail.to_login, commands = b"535 no", block("monitoring", "--test-notification")
        assert server.attempt(commands) == ["callfs status --test-notification"]
        assert server.output.startswith(without_tls(shown("monitoring", commands)))
        server.run(f"rm -r {BACKUPS}")
        assert server.attempt("systemctl start callfs-backup")
        assert sum("the scheduled backup failed" in each["message"] for each in http.messages) == 2
