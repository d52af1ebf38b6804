"""The home guide, with a real ACME CA and a second disk."""

import json
import os
import re
from contextlib import contextmanager

import pytest

from tests.manual.test_quick_starts import check_backup_target, follow
from tests.manual.test_setup_restore import reinstall
from tests.support.home_server import PASSWORD, URL
from tests.support.loop_disks import loop_disks
from tests.support.manual import block, shown
from tests.support.pebble import Pebble

pytestmark = pytest.mark.timeout(300)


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


def post(node, route, **body):
    return json.loads(node.run(f"curl -fsS -d '{json.dumps(body)}' {URL}/v1/{route}"))


def set_up(node, pebble):
    node.run("mkdir -p /mnt/usb")
    node.run("systemctl enable --now callfs")  # as the package does
    setup = block("home-server", section="Set up the server")
    answers = ["files.example.org", "acme", "admin@example.org", PASSWORD, PASSWORD, "/mnt/backup/callfs"]
    answers += ["n", "/mnt/usb/callfs.recovery", "", "", "", "n", "n", "y"]
    session = node.run(f"on-terminal {setup}", typed="\n".join(answers))
    expected = ".*".join(map(re.escape, shown("home-server", setup).split("...\n")))
    assert re.fullmatch(expected, re.sub(r" +\n", "\n", session), re.DOTALL), session
    assert re.search(r"terms of service: \S+\nContinue", session)
    assert (PASSWORD in session, pebble.orders()) == (False, 1)
    assert re.findall(r"Warning: (\S+)", session) == ["/mnt/usb/callfs.recovery"], "that is no separate disk"
    post(node, "login", user="admin", password=PASSWORD)


def invite_the_family(node):
    """Return the session that Alice gets for her invitation."""
    follow(node, "home-server", block("home-server", "user invite"))
    token = re.search(r"token=(\S+)", node.output)[1]
    assert node.run("callfs user list").count("restricted") == 3
    return post(node, "login/invitation/accept", token=token, password=PASSWORD)["key"]


def share_photos(node, session):
    """Return the grandparents' link. Neither they nor the group can read a private photo."""
    node.run(block("home-server", "callfs mkdir"))
    as_alice = f"curl -fsS -H 'Authorization: Bearer {session}' {URL}/v1/files/family/photos"
    node.run("mkdir /srv/photos; cd /srv/photos; echo cat > cat.jpg; echo dog > dog.jpg; chmod 600 dog.jpg; cd")
    follow(node, "home-server", block("home-server", "callfs import"))
    follow(node, "home-server", block("home-server", "callfs share"))
    link = node.output.split()[0]
    assert node.run(f"{as_alice}/cat.jpg; curl -fsS {link}/cat.jpg") == "cat\ncat\n"
    assert node.run(f"curl -fsS {link}/dog.jpg") == "dog\n", "its local mode does not count"
    node.run("callfs chmod o-r /family/photos/dog.jpg")
    assert node.attempt(f"curl -fsS {link}/dog.jpg")
    assert "download link to /family/photos from admin" in node.run("callfs access /family/photos/cat.jpg")
    assert node.attempt(f"{as_alice}/dog.jpg")
    node.run("callfs chmod -R o+r /family/photos")
    assert node.run(f"{as_alice}/dog.jpg") == "dog\n"
    assert "other users     none" in node.run("callfs access /family/photos")
    return link


def connect_a_phone(node, session):
    """Upload a photo over WebDAV with a key for Alice's home. Return the phone's request for that photo."""
    login = f"CALLFS_CLIENT_URL={URL} CALLFS_CLIENT_KEY={session}"
    key = node.run(f"{login} callfs key create --path /home/alice --label phone").strip()
    request = f"curl -fsS -u alice:{key} {URL}/dav/home/alice/beach.jpg"
    node.run(f"for count in 10 100000; do seq $count > beach.jpg; {request} -T beach.jpg; done")
    assert len(node.run("callfs versions /home/alice/beach.jpg --json").splitlines()) == 1
    assert node.attempt(f"curl -fsS -u alice:{key} {URL}/dav/family/photos/cat.jpg")
    return request


def get_a_photo_back(node, request):
    """The photo returns from the trash, and then from a backup that is not the newest."""
    node.run(f"{request} -X DELETE")
    follow(node, "home-server", block("home-server", "trash restore"))
    node.run(f"{request} | cmp - beach.jpg")

    assert "UnitFileState=enabled" in node.run("systemctl show --property=UnitFileState callfs-backup.timer")
    node.run(block("backup", "systemctl start"))
    node.run(f"{request} -X DELETE; callfs trash empty /home/alice --yes")
    node.run("systemctl start callfs-backup")
    node.run("runuser -u callfs -- callfs backup --config /etc/callfs/config.yaml /mnt/backup/callfs")
    assert len(node.run("ls -d /mnt/backup/callfs/2*").split()) == 4, "a backup removed one of the same day"
    node.run(block("home-server", "--search"))
    node.run(f"{request} | cmp - beach.jpg; callfs status")


def replace_the_machine(node):
    node.run("systemctl start callfs-backup")
    reinstall(node)
    restore = block("home-server", "--restore")
    assert restore == block("recovery", "--restore /mnt/backup")
    node.run(f"on-terminal {restore}", typed="\ny\n")
    node.run("callfs status; callfs whoami")
    assert node.run("find /mnt/backup/callfs /var/lib/callfs ! -user callfs") == ""


def test_home_server(machine, pebble, backup_disk):
    """A family follows the guide. The password, the phone's key and the link outlive the machine."""
    node = machine
    set_up(node, pebble)
    session = invite_the_family(node)
    link = share_photos(node, session)
    request = connect_a_phone(node, session)
    get_a_photo_back(node, request)
    assert node.run("callfs setup").startswith("Nothing to change.")
    check_backup_target(node)

    replace_the_machine(node)
    post(node, "login", user="alice", password=PASSWORD)
    node.run(f"{request} | cmp - beach.jpg")
    assert node.run(f"curl -fsS {link}/cat.jpg") == "cat\n"
    assert pebble.orders() == 1, "the restore did not bring the certificate"

    node.run("umount /mnt/backup")
    assert node.attempt("systemctl start callfs-backup")
    assert node.run("ls /mnt/backup") == ""


@pytest.mark.full
def test_a_refusal_of_the_ca_is_rolled_back_and_can_be_repeated(machine, pebble):
    machine.run("systemctl enable --now callfs")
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
    node.write("password.txt", f"\ufeff{PASSWORD}\r\n")
    script = block("home-server", "--password-file")
    assert f"CallFS is running at {URL}:8443/." in node.run(script)
    node.run(f"""curl -fsS --cacert /etc/callfs/self-signed.crt {URL}:8443/v1/login \\
        -d '{{"user": "admin", "password": "{PASSWORD}"}}'""")
    state = (
        "cat /etc/callfs/* /run/callfs.pid ~/.config/callfs/*; ls /mnt/backup/callfs; callfs key list --user admin"
    )
    before = node.run(state)
    assert node.run(script).startswith("Nothing to change.")
    assert node.run(state) == before

    node.write("/etc/systemd/system/callfs-backup.service.d/override.conf", block("backup", "BACKUP_KEEP"))
    schedule = f"on-terminal {block('backup', 'callfs setup --backup-dir')}"
    assert "Nothing to change." in node.run(schedule, typed="\n" * 5), "the guides name different directories"
    session = node.run("on-terminal callfs setup --backup-dir /backup", typed="\n\n\n\n\ny\n")
    assert "Warning: /backup is not on a separate disk" in session
    assert "the service" not in session.partition("Changes:")[2]
    assert '"monthly": 24' in node.run("cat /backup/*/backup.json")
