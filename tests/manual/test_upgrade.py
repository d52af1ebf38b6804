"""
The self-contained file is upgraded from the previous release, and undoes a failed upgrade.

``make test-bundle`` repeats the failures under the real systemd, which also restarts the node.
"""

import shutil

import pytest

from tests.manual.test_setup import SELF_SIGNED, fail, on_first
from tests.manual.test_setup_service import KILL, bare, create_tree, running_tree  # noqa: F401
from tests.support.releases import extract_release

pytestmark = pytest.mark.timeout(400)

OLD, NEW = "1-old", "2-new"
UPGRADE = f"/opt/callfs/{NEW}/bin/callfs setup --install-only --yes"
COPY = "/var/lib/callfs/callfs.sqlite3-before-upgrade"
ROLLED_BACK = "The previous installation is running again"
REBOOT = "systemctl stop callfs; rm -f /run/callfs-setup.*"
AS_SERVICE = "setpriv --reuid callfs --regid callfs --clear-groups --{inh,ambient}-caps=+net_bind_service"

# A next release. While /run/fail-early exists, it marks the store and the data directory as its own, waits for the
# removal of /run/slow, and fails at its last step before it is ready. /run/fail-late makes it fail after that step.
NEXT_RELEASE = """

async def _next_release(self, become_ready=NodeService._become_ready):
    import sqlite3

    if os.path.exists("/run/fail-early"):
        sqlite3.connect(self._config.metadata_path).execute("PRAGMA user_version = 99")
        identity = self._config.backend.localfs_root_path / "identity.json"
        identity.write_text(identity.read_text().replace('"version": ', '"version": 9'))
        Path("/run/callfs/marked").touch()
        while os.path.exists("/run/slow"):
            await deferLater(self._reactor, 0.05)
        os._exit(1)
    if os.path.exists("/run/fail-late"):
        self._supervisor.ready = lambda: os._exit(1)
    await become_ready(self)


NodeService._become_ready = _next_release
"""


def package_of(machine, tree):
    return machine.path(machine.run(f"echo /opt/callfs/{tree}/lib/*/site-packages/callfs").strip())


@pytest.fixture(scope="module")
def old_package(tmp_path_factory):
    return extract_release(tmp_path_factory.mktemp("released")) / "callfs"


@pytest.fixture
def released(bare, old_package):  # noqa: F811
    """A machine that runs the previous release with encryption, and has the next one unpacked."""
    machine, old = bare, create_tree(bare, OLD)
    shutil.rmtree(package := package_of(machine, OLD))
    shutil.copytree(old_package, package)
    machine.run(f"chmod -R go=rX /opt/callfs; cp -a /opt/callfs/{OLD} /opt")
    machine.run(f"{SELF_SIGNED.replace('callfs', old, 1)} --backup-dir /srv/backups --saved-copy /srv/keys")
    machine.run("hash -r; seq 100000 > large; callfs put large /large")
    create_tree(machine, NEW)
    with (package_of(machine, NEW) / "daemon/service.py").open("a") as module:
        module.write(NEXT_RELEASE)
    return machine


def after_start(machine, at_start, verb, action):
    """Return a prefix like ``on_first``, with one action at the start and one at the next use of a verb."""
    on_first(machine, verb, action)
    machine.run("mv /opt/bin/systemctl /opt/bin/second")
    return on_first(machine, "start", f"cp /opt/bin/second /opt/bin/systemctl; {at_start}")


def assert_serves(machine, tree, *files):
    assert running_tree(machine) == tree
    machine.run("\n".join(f"callfs cat /{name} | cmp - large" for name in ("large", *files)))
    assert machine.run("find /var/lib/callfs /opt/callfs -maxdepth 1 -name '*upgrade*'") == ""


def test_a_failed_upgrade_is_undone(released):
    machine = released
    machine.run("touch /run/fail-early; truncate -s +1T /var/lib/callfs/callfs.sqlite3")
    fail(machine, UPGRADE, 1, "to save and migrate the metadata, but only")
    machine.run("truncate -s -1T /var/lib/callfs/callfs.sqlite3")

    # A step between the copy and the switch fails.
    machine.write("/opt/bin/restorecon", "#!/bin/sh\nexit 1\n")
    fail(machine, f"chmod +x /opt/bin/*; PATH=/opt/bin:$PATH {UPGRADE}", 1, ROLLED_BACK)

    # The setup dies there while it has locked the database, and the old version then accepts another file.
    machine.write("/opt/bin/restorecon", "#!/bin/sh\nflock -n /var/lib/callfs/*-lock true || kill -KILL $PPID\n")
    fail(machine, f"PATH=/opt/bin:$PATH {UPGRADE}", 137, "save the metadata")
    machine.run(f"rm /opt/bin/*; test -e {COPY}/saved; {REBOOT}; systemctl start callfs; callfs put large /later")

    # It dies again while the new version is starting, and the next run waits for the same process.
    machine.run(f"touch /run/slow; {UPGRADE} & setup=$!")
    machine.wait_for("test -e /run/callfs/marked")
    pid = machine.run("kill -KILL $setup; wait $setup || rm -f /run/callfs-setup.*; cat /run/callfs.pid")
    fail(machine, "runuser -u callfs -- callfs backup /srv/backups", 1, "an upgrade is unfinished")
    wait = on_first(machine, "start", "cp /run/callfs.pid /run/awaited; rm /run/slow")
    machine.run("sed -i '2i [ $1 = show ] || [ $1 = start ] || exit 1' /opt/bin/systemctl")  # even a reload ends it
    fail(machine, f"{wait} {UPGRADE}", 1, ROLLED_BACK)
    assert machine.read("/run/awaited") == pid
    assert_serves(machine, OLD, "later")

    # A power cut interrupts the return. The new version must not open the restored store.
    assert machine.attempt(f"{after_start(machine, 'true', 'daemon-reload', KILL)} {UPGRADE}")
    machine.run(f"test -e {COPY}/restoring; {REBOOT}")
    fail(
        machine,
        f"runuser -u callfs -- /opt/callfs/{NEW}/bin/callfs server",
        1,
        "was interrupted; run 'callfs setup'",
    )
    fail(machine, "runuser -u callfs -- callfs server", 1, "was interrupted; run 'callfs setup'")
    fail(machine, "callfs setup --install-only --yes", 1, ROLLED_BACK)
    machine.run("systemctl start callfs; callfs put large /latest")
    fail(machine, UPGRADE, 1, ROLLED_BACK)
    assert_serves(machine, OLD, "later", "latest")
    machine.run("systemctl start callfs-backup")

    # The old program is run by hand while the upgrade waits for its first start. It discards the copy.
    machine.run(f"systemctl stop callfs; {UPGRADE}; test -e {COPY}/saved")
    machine.run(f"{AS_SERVICE} /opt/callfs/previous/bin/callfs server > by-hand.log 2>&1 & old=$!")
    machine.wait_for("curl -fsS --cacert /etc/callfs/self-signed.crt https://files.example.org/health/ready")
    machine.run("callfs put large /by-hand; kill $old; wait $old")
    machine.run(f"test ! -e {COPY}")
    fail(machine, UPGRADE.replace(" --install-only", ""), 1, ROLLED_BACK)
    assert_serves(machine, OLD, "by-hand")

    # The start fails, but systemd's next attempt succeeds and accepts a file just before the setup stops it.
    retry = "rm /run/fail-early; systemctl start callfs; callfs put large /raced"
    fail(machine, f"{after_start(machine, 'exit 1', 'stop', retry)} {UPGRADE}", 1, "This version stays installed")
    machine.run(f"systemctl start callfs; {UPGRADE}")
    assert_serves(machine, NEW, "later", "latest", "raced")


def test_later_writes_survive_a_failure(released):
    machine = released
    machine.run(f"systemctl stop callfs; {UPGRADE}; test -e {COPY}/saved")
    assert "The service is stopped" in machine.output
    machine.run("touch /run/fail-late")
    fail(machine, UPGRADE.replace(" --install-only", ""), 1, "This version stays installed")
    machine.run("rm /run/fail-late; systemctl restart callfs; echo first > small; callfs put small /later")
    machine.run("callfs put large /later; callfs mkdir /homes; callfs policy set /homes --child-quota 1GiB")
    pid = machine.read("/run/callfs.pid")
    assert "Finish the upgrade" in machine.run(UPGRADE)
    assert machine.read("/run/callfs.pid") == pid
    assert_serves(machine, NEW, "later")
