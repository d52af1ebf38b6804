"""``callfs setup`` installs and upgrades the service. ``make test-bundle`` repeats this under the real systemd."""

import runpy

import pytest

from tests.manual.test_setup import SELF_SIGNED, fail, on_first
from tests.support.machine import CONFIG
from tests.support.manual import ROOT, block

pytestmark = pytest.mark.timeout(300)

STATE = "ls -A /etc/systemd/system /usr/local/bin /var/lib /etc"
KILL = "kill -KILL $PPID; exit"
UNIT = "/etc/systemd/system/callfs.service"


def create_venv(machine, prefix):
    machine.run(f"python3 -m venv {prefix}; {prefix}/bin/pip install .")
    return f"{prefix}/bin/callfs"


def create_tree(machine, name):
    """Return the command of a tree like the one that a self-contained file unpacks."""
    command = create_venv(machine, f"/opt/callfs/{name}")
    machine.write(f"/opt/callfs/{name}/callfs.cdx.json", "{}")
    return command


def running_tree(machine):
    return machine.run("tr '\\0' '\\n' < /proc/$(cat /var/lib/callfs/lock)/cmdline").split("/")[3]


@pytest.fixture
def bare(new_machine):
    machine = new_machine(fresh=True)
    machine.write("/run/password", "correct horse battery\n")
    machine.run("for user in callfs callfs-sync; do ! id $user || userdel $user; done; rm -rf /var/lib/callfs-sync")
    return machine


@pytest.mark.full
def test_from_a_downloaded_file_on_rhel(bare):
    """The file has a stand-in for the real tree, and the machine has the PATH that sudo sets on RHEL."""
    create_venv(bare, "/opt/tree")
    bare.write("/opt/tree/callfs.cdx.json", "{}")
    launcher = '#!/bin/sh\nself=$(readlink -f "$0")\nexec "${{self%/*}}/python3" -I {} "$@"\n'
    bare.write("/opt/tree/bin/callfs", launcher.format("-m callfs"))
    bare.write("/opt/tree/bin/twistd", launcher.format("-c 'from twisted.scripts.twistd import run; run()'"))
    runpy.run_path(str(ROOT / "etc/bundle/archive.py"))["pack"](bare.path("/opt/tree"), "1", 28, bare.path("file"))
    bare.write("/etc/sudoers", "Defaults    secure_path = /sbin:/bin:/usr/sbin:/usr/bin\n")
    bare.run("rm -rf /etc/sudoers.d; PATH=$SOURCE/tests/support/machine_bin:/sbin:/bin:/usr/sbin:/usr/bin")
    download = "install -m 644 file callfs-linux-$(uname -m)"
    bare.run(f"{download}; touch callfs.whl; sha256sum callfs* > SHA256SUMS; rm callfs.whl")
    lines = block("install", "SHA256SUMS").strip() + SELF_SIGNED.removeprefix("callfs setup") + " --no-backup"
    assert bare.attempt(f"echo >> callfs-linux-$(uname -m); {lines}")
    assert ("FAILED" in bare.output, bare.path("/opt/callfs").exists()) == (True, False)
    assert "CallFS is running at https://files.example.org/" in bare.run(f"{download}; {lines}")
    assert "self-contained file in /opt/callfs/1-" in bare.run("callfs mkdir /a; callfs version --verbose")
    assert "Nothing to change" in bare.run("callfs setup --install-only")
    bare.run(block("install", "rm -r"))
    assert bare.run("find /usr/sbin /usr/local/bin -name callfs") == ""


def test_refusals_change_nothing(bare):
    callfs = create_venv(bare, "/opt/venv")
    module = bare.run("echo /opt/venv/lib/*/site-packages/callfs/tap.py").strip()
    before, install = bare.run(STATE), f"{callfs} setup --install-only --yes"
    assert "Create the system user callfs" in bare.run(f"{callfs} setup --dry-run")
    fail(bare, f"{callfs} setup", 2, "specify --yes")
    fail(bare, f"{install} --no-sftp", 2, "omit --no-sftp")
    for change, undo, message in (
        (
            "chmod o+w /opt",
            "chmod go-w /opt",
            "can change /opt, which the service would run. Run 'chmod go-w /opt'",
        ),
        (f"chown nobody {module}", f"chown root: {module}", f"Run 'chown root: {module}'"),
        (f"chown :users {module}; chmod g+w {module}", f"chmod g-w {module}", f"can change {module}"),
        (f"chmod o-r {module}", f"chmod o+r {module}", f"cannot read {module}"),
        (f"echo '[Service]' > {UNIT}", f"rm {UNIT}", f"edited by hand: {UNIT}"),
        ("touch /usr/local/bin/callfs", "rm /usr/local/bin/callfs", "is in the way"),
    ):
        bare.run(change)
        fail(bare, install, 1, message)
        bare.run(undo)
    fail(bare, f"{create_venv(bare, '$HOME/venv')} setup --yes", 1, "because it is in /home")
    assert bare.run(STATE) == before


def test_replacing_the_package(machine):
    callfs, configuration = create_tree(machine, "1-a"), machine.read(CONFIG)
    fail(machine, "callfs setup --install-only --yes", 1, "belongs to a package")
    fail(machine, f"{callfs} setup --yes", 1, "belongs to a package")
    assert not machine.path(UNIT).exists()

    wants = "/etc/systemd/system/multi-user.target.wants"
    machine.run(f"mkdir -p {wants}; ln -s /lib/systemd/system/callfs-sync@.service {wants}/callfs-sync@a.service")
    machine.run("rm /lib/systemd/system/callfs*")
    machine.run(f"{on_first(machine, 'start', 'echo $2 > /run/started; exit')} {callfs} setup --install-only --yes")
    assert (machine.read(CONFIG), machine.read("/run/started")) == (configuration, "callfs-sync@a.service\n")


WAITING = """

def _open_store(self, expected_id, open_store=IdentityChecks.open_store):
    if os.path.exists("/run/others"):
        raise UpgradeWaiting("the upgrade waits for node-2", ["node-2"])
    return open_store(self, expected_id)


IdentityChecks.open_store = _open_store
"""


def test_a_node_that_waits_for_others_has_succeeded(bare):
    bare.run(f"{create_venv(bare, '/opt/venv')} setup --install-only --yes; systemctl start callfs")
    setup = f"{create_tree(bare, '1-a')} setup --yes"
    service = bare.run("echo /opt/callfs/1-a/lib/*/site-packages/callfs/daemon/service.py").strip()
    with bare.path(service).open("a") as module:
        module.write(WAITING)
    for command in (f"touch /run/others; {setup}", f"{setup} --install-only"):
        assert "The node is waiting: the upgrade waits for node-2" in bare.run(command)
    fail(bare, f"{setup} --no-backup", 1, "a waiting node cannot be configured; repeat --no-backup later")
    bare.run("rm /run/others")
    bare.wait_for("callfs healthcheck")
    assert running_tree(bare) == "1-a"


def test_a_program_returns_without_the_metadata_elsewhere(bare):
    bare.run(f"{create_venv(bare, '/opt/venv')} setup --install-only --yes; systemctl start callfs")
    upgrade = f"{create_tree(bare, '1-a')} setup --install-only"
    fail(bare, upgrade, 2, "first make a backup with that version")
    fail(bare, f"{on_first(bare, 'restart', 'exit 1')} {upgrade} --yes", 1, "installation is running again")
    assert "ExecStart=/opt/venv/" in bare.read(UNIT)


def test_from_one_command_to_removal(bare):
    first, second, third = (create_tree(bare, name) for name in ("1-a", "2-b", "3-c"))
    bare.run("mv /opt/callfs/[23]-* /opt; ln -s /dev/null /etc/systemd/system/callfs.socket")
    bare.run("chown :users /opt; chmod g+w /opt")
    fail(bare, f"{first} setup --yes", 1, "which the service would run. Run 'chmod go-w /opt'\n")
    bare.run("chmod go-w /opt")
    bare.run(f"(umask 077; {SELF_SIGNED.replace('callfs', first, 1)} --backup-dir /srv/backups)")
    bare.run("hash -r; echo content > file; callfs put file /file; callfs backup --verify /srv/backups")
    modes = bare.run(f"stat -c '%a %U %G' {CONFIG} /etc/callfs /var/lib/callfs{{,-sync}} {UNIT}").splitlines()
    assert modes == [
        "640 root callfs",
        "750 root callfs",
        "750 callfs callfs",
        "700 callfs-sync callfs-sync",
        "644 root root",
    ]
    assert bare.run("readlink /etc/systemd/system/callfs.socket") == "/dev/null\n"
    configuration = bare.read(CONFIG)

    bare.run("mv /opt/2-b /opt/callfs")
    assert bare.attempt(f"{on_first(bare, 'daemon-reload', KILL)} {second} setup --yes")
    broken = on_first(bare, "start", "exit 1")
    fail(bare, f"{broken} {second} setup --yes", 1, "The previous installation is running again")
    assert (running_tree(bare), bare.run("readlink /opt/callfs/current")) == ("1-a", "1-a\n")
    assert "(1-a, " in bare.read(UNIT)

    assert bare.attempt(f"{on_first(bare, 'daemon-reload', KILL)} {second} setup --yes")
    assert "Start the service" in bare.run(f"{second} setup --install-only --yes")
    fail(bare, f"{first} setup --yes", 1, "the newer 2-b is installed")
    assert running_tree(bare) == "2-b"

    bare.run(f"mv /opt/3-c /opt/callfs; {third} setup --yes")
    assert running_tree(bare) == "3-c"
    assert bare.run("ls -A /opt/callfs").split() == ["2-b", "3-c", "current", "previous"]
    assert (bare.read(CONFIG), bare.run("callfs cat /file")) == (configuration, "content\n")
    assert "Nothing to change" in bare.run("callfs setup --install-only")

    bare.run(block("install", "rm -r"))
    assert bare.run("find /etc/systemd /opt /usr/local/bin -name 'callfs*' ! -name '*.d'") == ""
    assert "/srv/backups" in bare.read("/etc/systemd/system/callfs-backup.service.d/setup.conf")
    assert bare.read(CONFIG) == configuration
    install = f"{create_tree(bare, '1-a')} setup --install-only --yes"
    assert bare.attempt(f"{on_first(bare, 'daemon-reload', KILL)} {install}")
    bare.run(install)
    for unit in ("callfs.service", "callfs-backup.timer"):
        assert "UnitFileState=enabled" in bare.run(f"systemctl show --property=UnitFileState {unit}")
