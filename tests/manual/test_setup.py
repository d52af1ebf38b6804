"""``callfs setup`` on a test machine, when answers are wrong, files are unusual, or something fails."""

import json
import re

import pytest
import yaml

from callfs.runtime.certificates import certificate_pem, generate_key, key_pem, self_signed_certificate
from tests.support.machine import CONFIG

pytestmark = pytest.mark.timeout(300)

SETUP = "callfs setup --yes --host files.example.org --password-file /run/password"
SELF_SIGNED = f"{SETUP} --certificate self-signed"
STATE = "find /etc/callfs /etc/systemd/system -type f -exec sha256sum {} + | sort; ls -A /srv ~"


@pytest.fixture
def node(machine):
    machine.write("/run/password", "correct horse battery\n")
    machine.run("systemctl enable --now callfs")
    return machine


def fail(machine, command, status, message):
    machine.run(f"{command} || echo status $?")
    assert (f"status {status}\n" in machine.output, message in machine.output) == (True, True), machine.output


def write_pair(machine, stem, name="files.example.org", days=30):
    key = generate_key()
    machine.write(f"{stem}.crt", certificate_pem(self_signed_certificate(key, [name], days)))
    machine.write(f"{stem}.key", key_pem(key))
    machine.run(f"chmod 644 {stem}.*")
    return f"--cert-file {stem}.crt --key-file {stem}.key"


def occupy(machine, port):
    machine.run(f"python3 -m http.server --bind 127.0.0.1 {port} >/dev/null 2>&1 &")
    machine.wait_for(f"curl -s 127.0.0.1:{port}")


def on_first(machine, verb, action):
    """Return a prefix for a command, whose first systemctl with a verb then runs an action."""
    script = f'[ "$1" != {verb} ] || {{ rm $0; {action}; }}\nPATH=${{PATH#*:}} exec systemctl "$@"'
    machine.write("/opt/bin/systemctl", f"#!/bin/bash\n{script}\n")
    machine.run("chmod +x /opt/bin/systemctl")
    return "PATH=/opt/bin:$PATH"


def test_wrong_answers_change_nothing(node):
    good, secret = write_pair(node, "/opt/good"), write_pair(node, "/opt/secret")
    other, expired = write_pair(node, "/opt/other", "other.example.org"), write_pair(node, "/opt/old", days=0)
    node.run("chmod 600 /opt/secret.key; mkdir -m 700 /opt/closed; echo /dev/usb /mnt/usb ext4 > /etc/fstab")
    occupy(node, 80)
    before, nightly = node.run(STATE), f"{SELF_SIGNED} --backup-dir /srv/backups"
    for command, status, message in (
        ("callfs setup", 2, "specify --host"),
        (f"{SETUP} --sharing explicit", 2, "specify --certificate"),
        (f"{nightly} --sharing modes", 2, "'callfs put --private'"),
        (SELF_SIGNED, 2, "specify --backup-dir DIR or --no-backup"),
        ("callfs setup --host localhost --certificate self-signed", 2, "specify --password-file"),
        (f"{SELF_SIGNED.replace('--yes', '')} --no-backup", 2, "specify --yes"),
        (f"{SELF_SIGNED} --email a@example.org", 2, "need --certificate acme"),
        (f"{SELF_SIGNED} --host https://files.example.org", 2, "is not a host name"),
        (f"{SELF_SIGNED} --host missing.example.org", 2, "does not resolve"),
        (f"{SELF_SIGNED} --port 80", 2, "port 80 is in use"),
        (f"{SETUP} --certificate acme --acme-directory https://127.0.0.1:1/", 2, "port 80 is in use"),
        (f"echo short | {SELF_SIGNED} --password-file -", 2, "8 to 1000 characters"),
        (f"{SETUP} {good} --key-file /opt/other.key", 2, "does not match the certificate"),
        (f"{SETUP} {other}", 2, "is not valid for files.example.org"),
        (f"{SETUP} {expired}", 2, "expired on"),
        (f"{SETUP} {secret}", 2, "callfs cannot read /opt/secret.key"),
        (f"{SELF_SIGNED} --backup-dir ~/backups", 2, "sandbox hides /home"),
        (f"{SELF_SIGNED} --backup-dir /var/lib/callfs/backups", 2, "is in the data directory"),
        (f"{SELF_SIGNED} --backup-dir /mnt/usb/backups", 2, "is not mounted"),
        (f"{SELF_SIGNED} --backup-dir /opt/closed/backups", 2, "cannot enter /opt/closed"),
        (f"{SELF_SIGNED} --backup-dir /opt", 2, "cannot write to /opt"),
        (f"{SELF_SIGNED} --backup-dir $'/srv/a\\nUser=root'", 2, "control character"),
        (f"{SELF_SIGNED} --behind-proxy", 2, "the proxy has the certificate"),
        (f"{SELF_SIGNED} --snapshot 1234", 2, "requires --restore"),
        (f"{nightly} --include-secrets", 2, "needs encrypted backups"),
        (f"{nightly} --recovery-file /srv/backups/file", 2, "beside the content"),
        (f"{nightly} --recovery-file /opt/good.key", 2, "is not the recovery file of this server"),
        (f"{nightly} --notify-file /run/password", 2, "an Apprise URL"),
        (f"{nightly} --offsite /opt/repository", 2, "set RESTIC_PASSWORD"),
        (f"{nightly} --offsite-credentials /run/password", 2, "needs both"),
        ("setpriv --reuid nobody callfs setup", 1, "needs root"),
        ("PATH=/usr/bin:/bin callfs setup", 1, "systemd is not running"),
        ("flock /run/callfs-setup.lock callfs setup", 1, "another 'callfs setup' is running"),
    ):
        fail(node, command, status, message)
    assert 'server.listen_addr: ":443"' in node.run(f"{SELF_SIGNED} --backup-dir /srv/backups --dry-run")
    assert node.run(STATE) == before

    node.write("/etc/default/callfs", "# a comment\nCALLFS_SERVER__LISTEN_ADDR='127.0.0.1:8443'\n")
    node.write("/etc/systemd/system/callfs.service.d/own.conf", "[Service]\nEnvironmentFile=-/etc/default/callfs\n")
    fail(node, f"{SELF_SIGNED} --no-backup", 1, "CALLFS_SERVER__LISTEN_ADDR overrides server.listen_addr")
    node.configure({"instance_discovery": {"peer_endpoints": {"other": "https://127.0.0.2"}}})
    fail(node, SELF_SIGNED, 1, "part of a cluster")


def test_a_terminal_asks_again(node):
    occupy(node, 443)
    password = "correct horse battery"
    answers = ["missing.example.org", "Files.Example.org.", "443", "8443", "other", "self-signed", "short", "short"]
    answers += [password, password, "backups", "none", "", "", "https://127.0.0.1:1/secret", "y", "n"]
    before = node.run(STATE)
    assert node.attempt("on-terminal callfs setup", typed="\n".join([*answers, "n"]))
    assert node.output.count("Error: ") == 6
    assert node.run(STATE) == before
    kept = node.read("/run/callfs-setup.answers")
    assert (password in kept, "secret" in kept) == (False, False)
    fail(node, "callfs setup --yes", 2, "specify --host")
    session = node.run("on-terminal callfs setup", typed="\n".join([*[""] * 3, password, password, *[""] * 6, "y"]))
    assert ("sftp://files.example.org:2022" in session, "S3 API is at" in session) == (True, False)
    assert not node.path("/run/callfs-setup.answers").exists()
    assert "https://files.example.org:8443/. Sign in" in session
    assert "There are no nightly backups" in session
    assert "limits" not in yaml.safe_load(node.read(CONFIG))
    assert "Nothing to change." in node.run("on-terminal callfs setup", typed="\n" * 6)
    fail(node, "callfs setup --yes --protect-history-for 7", 2, "is not a duration")
    node.run("callfs setup --yes --protect-history-for 7d")
    assert yaml.safe_load(node.read(CONFIG))["limits"]["protect_history_for"] == "7d"
    assert 'protect_history_for: "0s"' in node.run("callfs setup --yes --dry-run --protect-history-for 0")


def test_a_failure_or_an_interruption_leaves_a_working_node(node):
    node.client().stored("/file", b"kept")
    before, command = node.run(STATE), f"{SELF_SIGNED} --backup-dir /srv/backups"

    def on_first_restart(action):
        return f"{on_first(node, 'restart', action)} {command}"

    for action, status, message in (
        ("chmod 600 /etc/callfs/self-signed.key", 1, "self-signed.key can't be read"),
        ('PATH=${PATH#*:} systemctl "$@"; kill -TERM $PPID; exit', 143, "interrupted"),
    ):
        fail(node, on_first_restart(action), status, message)
        assert node.output.endswith("The previous configuration is in effect again.\n")
        assert (node.run(STATE), node.client().content("/file")) == (before, b"kept")

    fail(node, on_first_restart("kill -KILL $PPID; exit"), 137, "Changes:")
    assert "Restart the service" in node.run(command)
    assert node.run("callfs cat /file") == "kept"


def test_an_existing_server_keeps_what_it_has(node):
    node.run('echo "$KEY" | callfs login "$BASE"; callfs policy set / --keep 90d --no-overwrites')
    login = {"url": "https://elsewhere.example.org", "key": "another", "ca_file": None, "address": None}
    elsewhere = {"default": login}
    node.write(".config/callfs/servers.json", json.dumps(elsewhere))
    node.run("useradd --create-home ann")
    text = "\ufeff" + node.read(CONFIG) + "limits: {auth_failures: 20}  # by hand\n"
    node.path(CONFIG).write_bytes(text.replace("\n", "\r\n").encode())
    directory = "/srv/a \"b\" 100% $HOME \\n 'é'"
    node.write("/run/directory", directory)
    command = f'SUDO_USER=ann {SETUP} {write_pair(node, "/opt/own")} --backup-dir "$(cat /run/directory)"'
    command += " --protect-history-for 7d"
    assert "use --server local" in node.run(f"CALLFS_LIMITS__PROTECT_HISTORY_FOR=7d {command}")

    after = node.path(CONFIG).read_bytes().decode()
    assert after.count("\n") == after.count("\r\n")
    assert [each for each in text[1:].splitlines() if each not in after.splitlines()] == [
        '  listen_addr: "127.0.0.1:8443"',
        "limits: {auth_failures: 20}  # by hand",
    ]
    assert yaml.safe_load(after)["limits"] == {"auth_failures": 20, "protect_history_for": "7d"}
    assert node.run(f"stat -c '%a %U %G' {CONFIG}") == "640 root callfs\n"
    policy = node.run(
        'curl -fsS --cacert /opt/own.crt -H "Authorization: Bearer $KEY" \\\nhttps://files.example.org/v1/policy/'
    )
    assert json.loads(policy)["history"] == {"keep": 90 * 86_400, "overwrites": False, "purgeable": False}
    assert json.loads(node.read(".config/callfs/servers.json"))["default"] == elsewhere["default"]
    node.run("callfs whoami local; HOME=/home/ann setpriv --reuid ann --regid ann --clear-groups callfs whoami")
    assert node.run("find /home/ann ! -user ann") == ""

    node.run('callfs backup --verify "$(cat /run/directory)"')
    node.run("SYSTEMD_LOG_LEVEL=debug systemd-analyze verify --man=no --recursive-errors=no callfs-backup.service")
    for parsed in (
        f"BACKUP_DIRECTORY={directory}\n",
        f"RequiresMountsFor: {directory} (",
        f"callfs {directory} /var",
    ):
        assert parsed in node.output
    assert node.run("SUDO_USER=ann callfs setup").startswith("Nothing to change.")

    pid = node.read("/run/callfs.pid")
    assert "Reload the service" in node.run("callfs setup --yes --certificate self-signed --no-backup")
    node.run("callfs whoami local; curl -fsS --cacert /etc/callfs/self-signed.crt https://files.example.org/health")
    assert node.read("/run/callfs.pid") == pid
    assert "UnitFileState=disabled" in node.run("systemctl show --property=UnitFileState callfs-backup.timer")


OTHER_SERVER = """
import socket, ssl
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("/opt/other.crt", "/opt/other.key")
listener = socket.create_server(("127.0.0.2", 443))
with open("/run/received", "wb", 0) as received:
    while True:
        try:
            with tls.wrap_socket(listener.accept()[0], server_side=True) as connection:
                received.write(connection.recv(4096))
        except OSError:
            pass
"""


def test_the_login_stays_on_this_machine(node):
    node.run('echo "$KEY" | callfs login "$BASE"; callfs user add ann | callfs login --name ann "$BASE"')
    node.write("/etc/hosts", "127.0.0.1 localhost\n192.0.2.1 files.example.org\n")  # there is no route to it
    node.run(f"{SELF_SIGNED} --no-backup")
    assert "Warning" not in node.output
    assert node.run("callfs whoami; callfs whoami ann").splitlines() == [
        "admin (administrator) on https://files.example.org",
        "ann on https://files.example.org",
    ]
    assert node.run("callfs setup").startswith("Nothing to change.")
    node.run("sed -i s/files.example.org/wrong.example.org/ .config/callfs/servers.json")
    fail(node, "callfs whoami", 6, "certificate is not trusted")

    node.run("systemctl stop callfs")
    node.configure({"server": {"listen_addr": "127.0.0.1:443"}})
    node.trust_new_certificate("/opt/other", "files.example.org")
    node.write("/opt/other.py", OTHER_SERVER)
    node.run("python3 /opt/other.py >/dev/null 2>&1 &")
    node.wait_for("test -e /run/received")
    node.write("/etc/hosts", "127.0.0.1 localhost\n127.0.0.2 files.example.org\n")
    node.run("callfs setup --yes")
    assert "https://files.example.org leads to another server" in node.output
    node.run("callfs whoami")
    assert node.read("/run/received") == ""
    assert yaml.safe_load(node.read(CONFIG))["server"]["listen_addr"] == "127.0.0.1:443"


def test_a_directory_that_changes_during_the_prompt_is_not_handed_over(node):
    node.run("mkdir -p /opt/private/backups")
    for change in (
        "rmdir backups; ln -s /opt/private/backups .",
        "mv /srv/disk /srv/moved; ln -s /opt/private /srv/disk",
        "touch backups/file",
    ):
        node.run("rm -rf /srv/disk; mkdir -p /srv/disk/backups")
        script = (
            "import os; from callfs.cli.setup import command; "
            f"command._confirm = lambda *_: os.system('cd /srv/disk; {change}'); command.setup()"
        )
        command = SELF_SIGNED.replace("callfs setup", f'$VENV/bin/python -c "{script}"')
        fail(node, f"{command} --backup-dir /srv/disk/backups", 1, "has changed since it was checked")
        assert node.run("find /opt/private /srv -user callfs") == ""


def test_a_failed_undo_does_not_stop_the_others(node):
    node.run("mkdir /srv/given")
    before, block = node.run(STATE), f"mkdir {CONFIG}.new"  # every write of the configuration fails
    fail(node, f"{block}; {SELF_SIGNED} --backup-dir /srv/given", 1, "Nothing was changed.")
    assert (node.run(STATE), node.run(f"rmdir {CONFIG}.new; stat -c %U /srv/given")) == (before, "root\n")

    prefix = on_first(node, "restart", f"{block}; exit 1")
    fail(node, f"{prefix} {SELF_SIGNED} --backup-dir /srv/new", 1, "failed too")
    assert ("config.yaml.new" in node.output, "self-signed.key was kept" in node.output) == (True, True)
    node.run(f"test ! -e /srv/new; callfs config validate --config {CONFIG}")


def test_the_running_node_must_have_the_settings(node):
    node.run(f"{SELF_SIGNED} --no-backup")
    wanted = node.read(CONFIG)
    node.configure({"server": {"external_url": "https://old.example.org"}})
    node.run("systemctl restart callfs")
    node.write(CONFIG, wanted)
    assert "Restart the service" in node.run("callfs setup --yes")

    output = node.run(f"{on_first(node, 'reload', 'exit')} callfs setup --yes {write_pair(node, '/opt/own')}")
    assert ("Reload the service" in output, "the reload has not taken effect" in output) == (True, True)
    node.run("curl -fsS --cacert /opt/own.crt https://files.example.org/health/ready")
    output = node.run("callfs setup --dry-run --protect-history-for 7d")
    assert "Restart the service" in output, "its reload could not be verified"


def test_existing_and_running_backups_are_reported(node):
    node.run("install -d -o callfs /backup; mkdir -p /etc/cron.daily; touch /etc/cron.daily/callfs-backup")
    node.run(f"runuser -u callfs -- callfs backup --config {CONFIG} /backup")
    first = node.run("ls -d /backup/2*").strip()
    about = json.loads(node.read(f"{first}/backup.json"))
    for days in range(1, 30):
        copy = f"/backup/2020-01-{30 - days:02}T000000Z"
        node.run(f"cp -a {first} {copy}")
        older = {**about, "at": about["at"] - days * 86_400 * 10**6, "sequence": 0}
        node.write(f"{copy}/backup.json", json.dumps(older))
    output = node.run(f"{SELF_SIGNED} --backup-dir /backup")
    assert "(keep the 7 newest, 7 daily, 4 weekly, 12 monthly)" in output
    assert "would delete each other's backups" in node.output
    removed = int(re.search(r"Remove (\d+) of the 30 backups in /backup", output)[1])
    assert "outstanding" not in output
    assert len(node.run("systemctl start callfs-backup; ls -d /backup/2*").split()) == 31 - removed

    node.run("sleep infinity & echo $! > /run/callfs-backup.pid")
    assert "The first backup to /srv/new is outstanding" in node.run("callfs setup --yes --backup-dir /srv/new")


@pytest.mark.full
def test_a_stopped_service_with_a_json_configuration(machine):
    machine.write("/run/password", "correct horse battery")
    machine.write("/etc/callfs/config.json", json.dumps(yaml.safe_load(machine.read(CONFIG))))
    machine.run(f"rm {CONFIG}; chmod 644 /etc/callfs/config.json")
    machine.run("sed -i s/config.yaml/config.json/ /lib/systemd/system/callfs.service")
    output = machine.run(f"{SELF_SIGNED} --backup-dir /srv/backups")
    assert "Start the service at boot" in output
    assert json.loads(machine.read("/etc/callfs/config.json"))["server"]["listen_addr"] == ":443"
    machine.run("callfs whoami; callfs backup --verify /srv/backups")
    for unit in ("callfs-failed", "callfs-backup-failed"):
        assert "_CONFIG=/etc/callfs/config.json" in machine.run(
            f"systemctl show --property=Environment {unit}.service"
        )
