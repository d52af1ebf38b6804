"""One server's bad year, on the manual alone: a full backup disk, a rotten file, and the loss of the machine."""

import json
import re
import shlex
import time
from contextlib import ExitStack

import pyotp
import pytest

from tests.manual.test_home_server import PASSWORD, URL, mounted_backup_disk
from tests.manual.test_setup import STATE, fail, write_pair
from tests.manual.test_setup_restore import add_file
from tests.support.encryption import files_with
from tests.support.manual import block
from tests.support.receivers import TOKEN, HttpReceiver
from tests.support.waiting import eventually

pytestmark = [pytest.mark.timeout(400), pytest.mark.tools]

IDENTITY = (
    "ssh-keyscan -t ed25519 -p 2022 127.0.0.1; cat /etc/callfs/self-signed.crt; callfs config show | sed 's/ #.*//'"
)


@pytest.fixture
def stack(new_machine):
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def new_server(new_machine, stack, tmp_path_factory):
    """Return a function that installs the package on a machine with an empty backup disk."""

    def create(address, user_id):
        machine = new_machine(address)
        machine.run(f"userdel callfs || true; adduser --system --group --uid {user_id} --no-create-home callfs")
        machine.run("echo 10.0.0.3 offsite.example.org >> /etc/hosts; mkdir -p /mnt/usb")
        machine.install().run("systemctl enable --now callfs")
        stack.enter_context(mounted_backup_disk(machine, tmp_path_factory.mktemp("disks")))
        return machine

    return create


@pytest.fixture
def offsite(new_machine):
    """A second CallFS with the S3 API."""
    machine = new_machine("10.0.0.3").install()
    write_pair(machine, "/opt/tls", "offsite.example.org")
    machine.configure({"server": {"cert_file": "/opt/tls.crt", "key_file": "/opt/tls.key"}})
    machine.configure({"auth": {"root_user": "owner", "root_password": machine.key[::-1]}})
    machine.configure({"s3": {"listen_addr": ":9000", "buckets": ["backups"]}})
    machine.run("systemctl start callfs")
    return machine


def post(machine, route, key=None, **body):
    command = [
        "curl",
        "-sS",
        "--cacert",
        "/etc/callfs/self-signed.crt",
        "-d",
        json.dumps(body),
        f"{URL}/v1/{route}",
    ]
    if key is not None:
        command += ["-H", f"Authorization: Bearer {key}"]
    return json.loads(machine.run(shlex.join(command)))


def add_second_factor(machine):
    session = post(machine, "login", user="admin", password=PASSWORD)["key"]
    app = pyotp.parse_uri(post(machine, "me/second-factor/secret", session)["uri"])
    post(machine, "me/second-factor/enable", session, secret=app.secret, code=app.now(), current_password=PASSWORD)
    return app


def set_up(machine, offsite, receiver):
    """Answer the questions, and put everything that the setup says to keep on the stick."""
    machine.write("/root/offsite.crt", offsite.read("/opt/tls.crt"))
    answers = ["files.example.org", "self-signed", PASSWORD, PASSWORD, "/mnt/backup/callfs"]
    answers += ["y", "/mnt/usb/callfs.keys", "y", "", receiver.url, "", "y", "n", "y"]
    command = block("home-server", section="Set up the server")
    session = machine.run(f"on-terminal {command}", typed="\n".join(answers))
    install, command = block("offsite", "callfs setup").splitlines()
    assert not machine.attempt("command -v restic"), install
    answers = [*[""] * 5, "owner", offsite.key[::-1], PASSWORD, PASSWORD, "y"]
    session += machine.run(f"RESTIC_CACERT=/root/offsite.crt on-terminal {command}", typed="\n".join(answers))
    assert [each for each in (PASSWORD, TOKEN, offsite.key[::-1]) if each in session] == []
    assert len(receiver.messages) == 1, "the setup sends a test"
    for path in re.findall(r"Keep (?:a copy of )?(/etc/\S+)", session):
        machine.run(f"cp {path} /mnt/usb")


def fill_the_backup_disk(machine, receiver):
    fill = "fallocate -l $(($(df -B1 --output=avail /mnt/backup | tail -n 1) - 100000)) /mnt/backup/films"
    machine.run(fill)
    assert machine.attempt("systemctl start callfs-backup")
    eventually(lambda: any("is full" in each["message"] for each in receiver.messages), what="the message")
    machine.run("rm /mnt/backup/films; systemctl start callfs-backup")


def repair_a_rotten_file(machine, read_link):
    machine.run("echo rot | dd of=$(find /var/lib/callfs/blobs -type f) bs=1 seek=5000 conv=notrunc")
    assert machine.attempt(read_link)
    machine.wait_for("(callfs status || true) | grep 'callfs repair'")
    machine.run("callfs repair")
    machine.run(read_link)


def test_a_server_calls_for_help_and_comes_back(new_server, offsite, stack):
    old = new_server("10.0.0.1", 741)
    with old.network.entered():
        receiver = stack.enter_context(HttpReceiver())
    set_up(old, offsite, receiver)
    read_link, app, identity = add_file(old), add_second_factor(old), old.run(IDENTITY)
    fill_the_backup_disk(old, receiver)
    repair_a_rotten_file(old, read_link)
    for secret in (TOKEN, old.key, PASSWORD):
        assert files_with(secret.encode(), old.path("/mnt/backup")) == []
    old.run(
        "systemctl stop callfs; export SSL_CERT_FILE=/root/offsite.crt\n" + block("offsite", "restic snapshots")
    )
    old.run(block("offsite", "--prune"))
    old.run("callfs backup --verify /mnt/backup/fetched")

    new = new_server("10.0.0.2", 742)
    for kept in old.path("/mnt/usb").iterdir():
        new.write(f"/mnt/usb/{kept.name}", kept.read_text())
    restore, state = block("recovery", "--offsite-credentials").strip(), f"{STATE}; ls /mnt/backup"
    restore = restore.replace("--recovery-file /mnt/usb/callfs.recovery", "--saved-copy /mnt/usb/callfs.keys")
    before = new.run(state)
    fail(new, f"callfs encryption keygen /run/wrong; {restore} --saved-copy /run/wrong", 2, "has a different key 1")
    assert new.run(state) == before
    session = new.run(f"on-terminal {restore}", typed="\ny\n")
    assert ("No action is needed." in session, "outstanding" in session) == (True, False), session
    assert "Resume the old server's notifications" in session.partition("Continue?")[0]
    assert "not the newest" not in session
    new.run(f"{read_link}; callfs status")
    assert new.run(IDENTITY) == identity
    assert "key" not in post(new, "login", user="admin", password=PASSWORD)
    assert "key" in post(new, "login", user="admin", password=PASSWORD, code=app.at(int(time.time()) + 30))
    assert new.run("find /mnt/backup/callfs /var/lib/callfs ! -uid 742") == ""
    assert "UnitFileState=enabled" in new.run("systemctl show --property=UnitFileState callfs-backup.timer")
