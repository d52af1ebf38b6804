"""``callfs setup --restore --trial`` on a machine whose service has another user ID, and its promotion."""

import pytest

from tests.manual.test_setup import SELF_SIGNED, fail, on_first
from tests.manual.test_setup_restore import add_file, reinstall
from tests.support.advice import follows_advice
from tests.support.manual import block
from tests.support.restic import create_repository

pytestmark = pytest.mark.timeout(300)

BACKUPS, REPOSITORY, RECEIVER = "/mnt/backup/callfs", "/srv/repository", "127.0.0.1:8099"
TIMER_STATE = "systemctl show --property=UnitFileState callfs-backup.timer"
SOURCE_STATE = f"find {BACKUPS} {REPOSITORY} -printf '%p %U %s %C@\\n' | sort"


@pytest.fixture
def spare(machine):
    """A new system with the backups of a server that has a webhook, notifications and a heartbeat."""
    machine.write("/run/password", "correct horse battery\n")
    machine.run("mkdir -p /mnt/usb /mnt/backup; mount -t tmpfs nas /mnt/backup")
    create_repository(machine.path(REPOSITORY), "password")
    machine.run(f"chown -R callfs {REPOSITORY}")
    machine.configure({"webhooks": {"allowed_networks": ["127.0.0.1/32"]}})
    options = f"--backup-dir {BACKUPS} --recovery-file /mnt/usb/callfs.recovery --offsite {REPOSITORY}"
    machine.run(f"RESTIC_PASSWORD=password {SELF_SIGNED} {options}")
    machine.read_link = add_file(machine)
    machine.run(f"callfs webhook add http://{RECEIVER}/webhook")
    machine.configure(
        {"notifications": {"urls": [f"json://{RECEIVER}/"], "heartbeat_url": f"http://{RECEIVER}/up"}}
    )
    machine.run("systemctl start callfs-backup")
    # The trial is restored before this backup appears in the directory.
    machine.run("echo later | callfs put - /later; systemctl start callfs-backup")
    machine.later = machine.run(f"ls -d {BACKUPS}/2* | tail -n 1").strip()
    machine.run(f"mv {machine.later} /mnt/backup/later")
    reinstall(machine)
    machine.run("python3 -m http.server --bind 127.0.0.1 8099 >/dev/null 2>>/run/requests &")
    machine.wait_for(f"curl -s {RECEIVER}")
    machine.run(": > /run/requests")
    return machine


@follows_advice("callfs.jobs.health.trial", "run callfs setup --promote")
def test_a_trial_affects_nothing_until_it_is_promoted(spare):
    trial, before = block("backup", "--trial").strip() + " --yes", spare.run(SOURCE_STATE)
    fail(spare, "callfs setup --yes --promote", 1, "is not a trial")
    fail(spare, f"{on_first(spare, 'restart', 'kill -KILL $PPID; exit')} {trial}", 137, "Clean")
    spare.run("systemctl start callfs")
    fail(spare, trial.replace("--trial", ""), 1, "the unfinished restore is a trial")
    assert "This is a trial" in spare.run(trial)
    spare.run(f"{spare.read_link}; echo test | callfs put - /from-the-trial")
    assert spare.run("callfs setup --yes").startswith("Nothing to change.")
    fail(spare, f"callfs setup --yes --backup-dir {BACKUPS}", 1, "this server is a trial")
    fail(spare, f"callfs backup {BACKUPS}", 2, "a trial makes no backups")
    assert "=enabled" not in spare.run(TIMER_STATE)
    fail(spare, "systemctl reload callfs; callfs status", 1, "this is a trial")
    fail(spare, "callfs status --test-notification", 1, "A trial notifies nobody")
    spare.run("for unit in backup daemon; do callfs status -c /etc/callfs/config.yaml --$unit-failed; done")
    fail(spare, f"callfs webhook test http://{RECEIVER}/webhook", 1, "is a trial")
    assert (spare.run(SOURCE_STATE), spare.read("/run/requests")) == (before, "")

    promote = block("backup", "--promote").strip() + " --yes"
    spare.run(f"mv /mnt/backup/later {spare.later}")
    killed = on_first(spare, "enable", "kill -KILL $PPID; exit")
    fail(spare, f"{killed} {promote}", 137, f"whose newest is {spare.later}")
    assert f"sent to {REPOSITORY}" in spare.run(promote)
    assert "this is a trial" not in spare.output
    assert "=enabled" in spare.run(f"{TIMER_STATE}; callfs cat /from-the-trial")
    assert spare.run(f"ls {BACKUPS}/*/settings-* {REPOSITORY}/snapshots/* | wc -l") == "8\n"
    spare.wait_for("grep -q 'POST /webhook' /run/requests")
    spare.run("callfs status --test-notification || grep 'POST / ' /run/requests; grep /up /run/requests")
    assert spare.run("callfs setup --dry-run").startswith("Nothing to change.")


@pytest.mark.full
@pytest.mark.parametrize("source", [BACKUPS, REPOSITORY])
def test_a_trial_reads_a_read_only_mount(spare, source):
    spare.run(f"for each in {BACKUPS} {REPOSITORY}; do mount --bind -o ro $each $each; done")
    spare.run(f"RESTIC_PASSWORD=password {block('backup', '--trial').strip().replace(BACKUPS, source)} --yes")
    spare.run(spare.read_link)
    fail(spare, "callfs setup --yes --promote", 2, "read-only file system")
    assert f"sent to {REPOSITORY}" in spare.run(f"umount {BACKUPS} {REPOSITORY}; callfs setup --yes --promote")
