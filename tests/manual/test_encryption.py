"""The page on encryption, and encryption in ``callfs setup`` and in the package's scripts."""

import re
import shutil
from contextlib import closing

import pytest

from tests.manual.test_cluster_setup import with_package
from tests.manual.test_containers import OWNER, SERVICE, directory, printed_key
from tests.manual.test_setup import SELF_SIGNED, STATE, fail, on_first
from tests.support.containers import Host
from tests.support.encryption import files_with, keygen
from tests.support.home_server import BACKUPS
from tests.support.manual import block, blocks, shown

pytestmark = pytest.mark.timeout(300)

KEYS, COPY = "/etc/callfs/encryption.keys", "/mnt/usb/callfs.keys"
MARKER = b"a marker that must stay secret"
FILES = {"/small": MARKER, "/large": MARKER * 10_000}


@pytest.fixture
def node(node):
    node.write("/run/password", "correct horse battery\n")
    node.run("mkdir -p /mnt/usb")
    for path, content in FILES.items():
        node.client().stored(path, content)
    return node


def run_as_shown(machine, commands):
    output = machine.run(commands)
    assert re.fullmatch(".*".join(map(re.escape, shown("encryption", commands).split("..."))), output, re.DOTALL)


def set_key_file(machine):
    machine.configure(block("encryption", "key_file:"))
    machine.run("systemctl reload callfs")
    machine.wait_for("""grep -q '"event":"reloaded"' /var/log/callfs.log""")


def enable(machine):
    machine.run(blocks("encryption", "keygen", section="Enable it on one node")[0])
    set_key_file(machine)
    run_as_shown(machine, block("encryption", "encryption enable", section="Enable it on one node"))


def has_files(machine):
    return all(machine.client().content(path) == content for path, content in FILES.items())


def test_one_node(node):
    enable(node)
    run_as_shown(node, block("encryption", "encryption status"))
    assert "Rewrote 2 files" in node.run(block("encryption", section="Rotate the key"))

    node.run(f"rm {KEYS}; systemctl stop callfs")
    fail(node, "callfs server", 2, f"{KEYS} cannot be read")
    node.run(block("encryption", section="If the key file is missing"))
    assert has_files(node)

    node.run("systemctl stop callfs; sh $SOURCE/debian/callfs.postrm purge")
    assert (f"Keeping {KEYS}" in node.output, node.run("ls /etc/callfs")) == (True, "encryption.keys\n")
    node.install().run("systemctl start callfs")
    assert has_files(node)

    assert "Rewrote 2 files" in node.run(block("encryption", section="Disable it"))
    assert has_files(node)
    node.run("systemctl stop callfs; rm -r /var/lib/callfs; sh $SOURCE/debian/callfs.postrm purge")
    node.run(f"cmp {KEYS} {COPY}; getent group callfs")


@pytest.mark.full  # test_disasters.py covers most of it
def test_setup_encrypts_before_its_first_backup(node, new_machine):
    node.run(f"{SELF_SIGNED} --no-backup")
    assert not node.path(KEYS).exists()
    node.run(f"on-terminal {block('encryption', 'callfs setup')}", typed="\n\n\n\n/backup\ny\n")
    assert "may be on the same disk as the backups" in node.output
    assert node.run(f"cmp {KEYS} {COPY}; stat -c '%a %U %G' {KEYS} {COPY}") == "640 root callfs\n600 root root\n"
    assert files_with(MARKER, node.path("/backup")) == []
    assert files_with(node.read(KEYS).split()[-2].encode(), node.path("/backup")) == []

    other = new_machine().install()
    other.run("mkdir -p /mnt/usb")
    other.write(COPY, node.read(COPY))
    node.run("tar -C / -cf /run/backup.tar backup")
    other.path("/run/backup.tar").write_bytes(node.path("/run/backup.tar").read_bytes())
    other.run(f"tar -C / -xf /run/backup.tar; mkdir -p /mnt/backup; mv /backup {BACKUPS}")
    other.run(block("encryption", section="Restore on another machine"))
    assert {path: other.path(f"/srv/files{path}").read_bytes() for path in FILES} == FILES


@pytest.mark.full
def test_a_home_server(server):
    """The nightly backup keeps working through each step of the guide."""
    for path, content in FILES.items():
        server.client().stored(path, content)
    server.run(block("encryption", "callfs setup").strip() + " --yes")
    run_as_shown(server, block("encryption", "encryption status"))
    assert "Rewrote 2 files" in server.run(block("encryption", section="Rotate the key"))
    server.run(f"systemctl start callfs-backup; rm {KEYS}; systemctl stop callfs")
    server.run(block("encryption", section="Restore on another machine"))
    assert {path: server.path(f"/srv/files{path}").read_bytes() for path in FILES} == FILES
    server.run(block("encryption", section="If the key file is missing"))
    assert "Rewrote 2 files" in server.run(block("encryption", section="Disable it"))
    server.run("systemctl start callfs-backup")
    assert has_files(server)


def test_setup_refuses_a_bad_place_for_the_copy(node):
    command = f"{SELF_SIGNED} --backup-dir /srv/backups"
    node.run("callfs encryption keygen /mnt/usb/other.keys; echo /dev/usb /mnt/absent ext4 > /etc/fstab")
    node.run("ln -s /srv/backups /mnt/link")
    before = node.run(STATE), node.read("/mnt/usb/other.keys")
    for options, message in (
        ("--encrypt", "specify --saved-copy FILE"),
        (f"--saved-copy {KEYS}", "is the key file itself"),
        ("--saved-copy /var/lib/callfs/keys", "beside the content that it protects"),
        ("--saved-copy /mnt/link/keys", "is in /srv/backups"),
        ("--saved-copy /mnt/usb", "is a directory"),
        ("--saved-copy /mnt/usb/other.keys", "already has keys"),
        ("--saved-copy /mnt/absent/keys", "is not mounted"),
        ("--saved-copy /mnt/typo/keys", "/mnt/typo does not exist"),
    ):
        fail(node, f"{command} {options}", 2, message)
    assert "Enable encryption" in node.run(f"{command} --saved-copy {COPY} --dry-run")
    assert (node.run(STATE), node.read("/mnt/usb/other.keys")) == before
    assert not node.path(COPY).exists()


def test_setup_never_replaces_a_key(node):
    command = f"{SELF_SIGNED} --no-backup --saved-copy {COPY}"
    fail(node, f"{on_first(node, 'restart', 'exit 1')} {command}", 1, f"Only the new key remains, in {KEYS} and")
    assert has_files(node)
    keys = node.read(KEYS)

    blob = node.run("find /var/lib/callfs/blobs -type f").strip()
    node.run(f"chmod 0 {blob}")
    answers = ["files.example.org", "self-signed", "none", "y", "/mnt/usb", COPY, "", "", "n", "n", "y"]
    terminal = "on-terminal callfs setup --password-file /run/password"
    assert node.attempt(terminal, typed="\n".join(answers))
    assert re.search(r"not encrypted; correct that.*\n  /large: ", node.output), node.output
    assert node.run("callfs cat /small") == MARKER.decode()

    node.run(f"chmod 600 {blob}; rm {COPY}")
    node.wait_for("(callfs status || true) > /run/status; test $(grep -c ' lost:' /run/status) = 0")
    assert "Encrypt the existing files" in node.run("callfs setup --yes; callfs encryption status")
    assert node.run("callfs setup").startswith("Nothing to change.")
    node.run(command)
    assert node.read(KEYS) == node.read(COPY) == keys

    node.run(f"callfs encryption keygen {KEYS}; cp {KEYS} {COPY}")
    for again in (command, "callfs setup --encrypt"):
        assert node.run(again).startswith("Nothing to change.")
    node.run(f"systemctl stop callfs; {command}")
    assert "with key 1" in node.run("callfs encryption status")

    node.run(f"systemctl stop callfs; rm {KEYS}; sed -i /encryption/d /etc/callfs/config.yaml")
    fail(node, command, 2, f"{KEYS} cannot be read")
    assert not node.path(KEYS).exists()


def test_a_cluster(new_machine):
    first, second = (with_package(new_machine, f"10.0.0.{number}") for number in (1, 2))
    first.run("mkdir -p /mnt/usb; callfs cluster init --node-id first")
    enable(first)
    second.write("token", first.run("callfs cluster token --token-file -"))
    second.write(COPY, first.read(COPY))
    install, join = blocks("encryption", section="Enable it on a cluster")
    second.run(f"install -m 600 {COPY} {KEYS}; cp {COPY} .")
    fail(second, join.strip(), 2, f"cannot read {KEYS}")
    fail(second, f"{join.strip()} --key-file callfs.keys", 2, "sandbox hides")
    assert "has 2 voters" in second.run(install + join)
    assert "with key 1" in second.run("callfs encryption status")


def test_a_container(tmp_path, needs_root):
    with closing(Host(tmp_path, addresses=1)) as host:
        keys = directory(host, "/srv/keys")
        saved = keygen(keys / "encryption.keys").read_bytes()
        (keys / "saved.keys").write_bytes(saved)
        for path in keys.iterdir():
            shutil.chown(path, *OWNER)
        environment = {**SERVICE.get("environment", {}), "CALLFS_ENCRYPTION__KEY_FILE": "/keys/encryption.keys"}
        container = host.create(
            {**SERVICE, "environment": environment, "volumes": [*SERVICE["volumes"], "/srv/keys:/keys:ro"]}
        )
        container.wait_healthy()
        done = container.exec("callfs", "encryption", "enable", "--saved-copy", "/keys/saved.keys")
        assert done.returncode == 0, done.stderr
        client = container.client(printed_key(container.log))
        client.stored("/large", FILES["/large"])
        assert (client.content("/large"), files_with(MARKER, host.folder / "volumes")) == (FILES["/large"], [])
