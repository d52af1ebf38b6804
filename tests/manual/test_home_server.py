"""The home guide, with a real ACME CA and a second disk."""

from __future__ import annotations

import os
import re
from contextlib import contextmanager

import pytest

from tests.manual.test_quick_starts import follow
from tests.manual.test_setup_restore import reinstall
from tests.support.loop_disks import loop_disks
from tests.support.manual import block, blocks, shown
from tests.support.pebble import Pebble

pytestmark = pytest.mark.timeout(300)

URL = "https://files.example.org"
PASSWORD = "correct horse battery"


@pytest.fixture
def pebble(machine, tmp_path):
    """Pebble in place of Let's Encrypt: it is the node's CA, and the machine trusts only its root."""
    with Pebble(tmp_path / "pebble", challenge_port=80, network=machine.network) as pebble:
        machine.write("/etc/callfs/pebble.crt", pebble.ca_file.read_text())
        machine.write("/etc/ssl/root.crt", pebble.root_file.read_text())
        machine.run("chmod 644 /etc/callfs/pebble.crt /etc/ssl/root.crt; rm -r /etc/ssl/certs")
        machine.run("export {SSL_CERT_FILE,CURL_CA_BUNDLE}=/etc/ssl/root.crt")
        ca = {"acme_directory_url": pebble.directory_url, "acme_ca_file": "/etc/callfs/pebble.crt"}
        machine.configure({"server": ca})
        yield pebble


@contextmanager
def mounted_backup_disk(machine, folder):
    with loop_disks(folder) as disks:
        disks.create("mkfs.ext4", "backup")
        device = os.stat(disks.devices["backup"]).st_rdev
        machine.run(f"mknod /dev/backup b {os.major(device)} {os.minor(device)}; mkdir -p /mnt/backup")
        machine.run("echo /dev/backup /mnt/backup ext4 > /etc/fstab; mount /mnt/backup")
        yield


@pytest.fixture
def backup_disk(machine, tmp_path):
    with mounted_backup_disk(machine, tmp_path):
        yield


def test_home_server(machine, pebble, backup_disk):
    """The group reaches the photos with a password and over WebDAV, and others only through the link."""
    node = machine.fork_commands()
    node.run("mkdir -p /mnt/usb")
    node.run("systemctl enable --now callfs")  # as the package does
    commands = blocks("home-server")[: blocks("home-server").index(block("home-server", "callfs import"))]
    assert commands[0] == block("home-server", section="Set up the server")
    assert len("".join(commands).splitlines()) <= 5
    assert all(re.fullmatch(r"callfs [^;&|<>]+\n", each) for each in commands)
    setup, add_people, share = commands
    answers = ["files.example.org", "acme", "admin@example.org", PASSWORD, PASSWORD, "/mnt/backup/callfs"]
    answers += ["y", "n", "/mnt/usb/callfs.recovery", "", "", "", "n", "n", "y"]
    session = node.run(f"on-terminal {setup}", typed="\n".join(answers))
    expected = ".*".join(map(re.escape, shown("home-server", setup).split("...\n")))
    assert re.fullmatch(expected, re.sub(r" +\n", "\n", session), re.DOTALL), session
    assert re.search(r"terms of service: \S+\nContinue", session)
    assert (PASSWORD in session, pebble.orders()) == (False, 1)
    assert re.findall(r"Warning: (\S+)", session) == ["/mnt/usb/callfs.recovery"], "that is no separate disk"
    output = node.run(f"on-terminal {add_people}", typed=f"{PASSWORD}\n" * 6)
    key = re.search(r"^alice (\S+)$", output, re.MULTILINE)[1]
    node.run(share)

    assert node.run("callfs user list").count("restricted") == 3
    for name in ("admin", "alice"):
        node.run(f"""curl -fsS -d '{{"user": "{name}", "password": "{PASSWORD}"}}' {URL}/v1/login""")
    node.run(f"(export HOME=/laptop; {block('home-server', 'callfs login')})", typed=key)
    node.run("for text in draft final; do echo $text | HOME=/laptop callfs put - /home/alice/notes; done")
    assert len(node.run("callfs versions /home/alice/notes --json").splitlines()) == 1

    node.run("mkdir /srv/photos; cd /srv/photos; echo cat > cat.jpg; echo dog > dog.jpg; chmod 600 dog.jpg; cd")
    follow(node, "home-server", block("home-server", "callfs import"))
    follow(node, "home-server", block("home-server", "callfs share"))
    link = node.output.split()[0]
    assert node.run(f"curl -fsS -u alice:{key} {URL}/dav/family/photos/cat.jpg {link}/cat.jpg") == "cat\ncat\n"
    assert node.run(f"curl -fsS {link}/dog.jpg") == "dog\n", "its local mode does not count"
    node.run("callfs chmod o-r /family/photos/dog.jpg")
    assert node.attempt(f"curl -fsS {link}/dog.jpg")
    assert "download link to /family/photos from admin" in node.run("callfs access /family/photos/cat.jpg")
    assert node.attempt(f"curl -fsS -u alice:{key} {URL}/dav/family/photos/dog.jpg")
    node.run("callfs chmod -R o+r /family/photos")
    assert node.run(f"curl -fsS -u alice:{key} {URL}/dav/family/photos/dog.jpg") == "dog\n"
    assert "other users     none" in node.run("callfs access /family/photos")

    assert "UnitFileState=enabled" in node.run("systemctl show --property=UnitFileState callfs-backup.timer")
    node.run("seq 100000 | callfs put - /family/numbers\n" + block("backup", "systemctl start"))
    node.run("systemctl start callfs-backup")
    node.run("runuser -u callfs -- callfs backup --config /etc/callfs/config.yaml /mnt/backup/callfs")
    assert len(node.run("ls -d /mnt/backup/callfs/2*").split()) == 4, "a backup removed one of the same day"
    node.run("callfs rm /family/numbers; callfs restore /mnt/backup/callfs --path /family/numbers")
    node.run("callfs cat /family/numbers | cmp - <(seq 100000); callfs status")
    assert node.run("callfs setup").startswith("Nothing to change.")

    link = node.run("callfs share /family/numbers").split()[0]
    node.run("systemctl start callfs-backup")
    reinstall(node)
    node.run("on-terminal " + block("recovery", "--restore /mnt/backup"), typed="\ny\n")
    node.run(f"curl -fsS {link} | cmp - <(seq 100000); callfs status; callfs whoami")
    assert node.run("find /mnt/backup/callfs /var/lib/callfs ! -user callfs") == ""
    assert pebble.orders() == 1, "the restore did not bring the certificate"

    node.run("umount /mnt/backup")
    assert node.attempt("systemctl start callfs-backup")
    assert node.run("ls /mnt/backup") == ""


@pytest.mark.full
def test_a_refusal_of_the_ca_is_rolled_back_and_can_be_repeated(machine, pebble):
    machine.fork_commands().run("systemctl enable --now callfs")
    before = machine.read("/etc/callfs/config.yaml")
    command = (
        f"echo {PASSWORD} | callfs setup --yes --host files.example.org --no-backup --password-file - "
        f"--acme-directory {pebble.directory_url} --acme-ca-file /etc/callfs/pebble.crt"
    )
    assert machine.attempt(command.replace("/dir", "/missing"))
    assert "is not available: Not Found" in machine.output
    pebble.set_resolves("files.example.org", False)
    assert machine.attempt(command)
    assert "cannot get a certificate: the name does not resolve" in machine.output
    assert machine.output.endswith("The previous configuration is in effect again.\n")
    assert machine.read("/etc/callfs/config.yaml") == before
    machine.run("call $BASE/v1/whoami")
    pebble.set_resolves("files.example.org", True)
    machine.run(f"{command}\ncurl -fsS {URL}/health")

    machine.run("callfs setup --yes --certificate self-signed; callfs whoami")
    assert "acme" not in machine.read("/etc/callfs/config.yaml")


def test_scripted_setup(node, backup_disk):
    node.fork_commands().write("password.txt", f"\ufeff{PASSWORD}\r\n")
    script = block("home-server", "--password-file")
    assert f"CallFS is running at {URL}:8443/." in node.run(script)
    assert "explicit" in node.run("callfs policy show /")
    node.run(f"""curl -fsS --cacert /etc/callfs/self-signed.crt {URL}:8443/v1/login \\
        -d '{{"user": "admin", "password": "{PASSWORD}"}}'""")
    state = (
        "cat /etc/callfs/* /run/callfs.pid ~/.config/callfs/*; ls /mnt/backup/callfs; callfs key list --user admin"
    )
    before = node.run(state)
    assert node.run(script).startswith("Nothing to change.")
    assert node.run(state) == before

    node.write("/etc/systemd/system/callfs-backup.service.d/override.conf", block("backup", "BACKUP_KEEP"))
    session = node.run(f"on-terminal {block('backup', 'callfs setup')}", typed="\n\n\n\n\ny\n")
    assert "Warning: /backup is not on a separate disk" in session
    assert "the service" not in session.partition("Changes:")[2]
    assert '"monthly": 24' in node.run("cat /backup/*/backup.json")
