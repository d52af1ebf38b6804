"""``callfs setup --restore`` from a backup disk, on a new system whose service has another user ID."""

import json

import pyotp
import pytest
import yaml

from tests.manual.test_setup import SELF_SIGNED, SETUP, STATE, fail, on_first, write_pair
from tests.support.encryption import files_with
from tests.support.machine import CONFIG

pytestmark = pytest.mark.timeout(300)

RESTORE = "callfs setup --yes --restore /backup"
BY_HAND = f"runuser -u callfs -- callfs backup --config {CONFIG} /backup"
SECRET = "a secret that is newer than the recovery file"
ALL_STATE = f"{STATE}; cat /run/callfs.pid /var/lib/callfs/identity.json; stat -c %u /backup"


@pytest.fixture
def old(machine):
    machine.write("/run/password", "correct horse battery\n")
    return machine


def reinstall(machine):
    """Lose the system disk, and install the package again under another user ID."""
    machine.run(
        "systemctl stop callfs; rm -rf /etc/callfs /var/lib/callfs /etc/systemd/system/callfs* /run/callfs*\n"
        "rm -rf ~/.config; usermod --uid 742 callfs; groupmod --gid 742 callfs"
    )
    machine.install().run("systemctl enable --now callfs")


def add_file(machine):
    """Store a file, and return a command that reads it through a link."""
    link = machine.run("seq 100000 | callfs put - /numbers >&2; callfs share /numbers --uses 0").split()[0]
    return f"curl -fsSk {link} | cmp - <(seq 100000)"


def test_refusals_change_nothing_and_an_interrupted_restore_finishes(old):
    node, restore = old, f"{RESTORE} --recovery-file /mnt/recovery"
    rules = '[Service]\nEnvironment="BACKUP_KEEP=--keep 9 --keep-monthly 24"\n'
    node.write("/etc/systemd/system/callfs-backup.service.d/override.conf", rules)
    node.run(f"{SETUP} {write_pair(node, '/opt/own')} --backup-dir /backup --recovery-file /mnt/recovery")
    assert "/mnt/recovery may be on the same disk as the backups" in node.output
    assert node.run("stat -c %a /mnt/recovery /etc/callfs/recovery.key") == "600\n640\n"
    read_link = add_file(node)
    node.write("/etc/callfs/secret", SECRET)
    node.configure({"auth": {"key_secret": {"file": "secret"}}})
    node.configure({"notifications": {"urls": ["json://127.0.0.1:9"], "heartbeat_url": "http://127.0.0.1:9"}})
    node.run("systemctl start callfs-backup")
    assert files_with(SECRET.encode(), node.path("/backup")) == []
    fail(node, restore, 1, "has files or users")

    node.run("rm /opt/own.*; cp -a $(ls -d /backup/2* | tail -n 1) /opt/copy")
    reinstall(node)
    before = node.run(ALL_STATE)
    fail(node, f"{SELF_SIGNED} --backup-dir /backup", 2, "run 'callfs setup --restore /backup'")
    fail(node, RESTORE, 2, "Specify --recovery-file")
    fail(node, f"{RESTORE} --recovery-file /run/password", 2, "is not a recovery file")
    fail(node, f"{RESTORE} --saved-copy /mnt/recovery", 2, "specify it with --recovery-file")
    node.run("mkdir /opt/disk; ln -s /backup /opt/disk/callfs")
    fail(node, f"{restore} --restore /opt/disk", 1, "specify --restore /opt/disk/callfs")
    node.run("""call -X PATCH -d '{"history": {"keep": 0}}' $BASE/v1/policy/""")
    node.run("""call -d '{"user": "ann"}' $BASE/v1/users; call -X DELETE "$BASE/v1/files/home?recursive=true" """)
    fail(node, restore, 1, "has files or users")
    node.run("call -X DELETE $BASE/v1/users/ann")
    forged = json.loads(node.read("/mnt/recovery"))
    forged["settings"]["values"]["auth.key_secret"] = [{"file": "/run/password"}]
    node.write("/run/forged", json.dumps(forged))
    node.run("cp -a /opt/copy /opt/bare; rm /opt/bare/settings-*")
    fail(node, "callfs backup --verify /opt/bare", 1, "damaged or missing settings")
    fail(node, f"{RESTORE} --restore /opt/bare --recovery-file /run/forged", 1, "refers to a file")
    for name, option, message in (
        ("blobs/*/*", "", "--allow-damage"),
        ("metadata.jsonl", "--allow-damage", "the backup is damaged"),
        ("settings-*", "", "the settings in"),
    ):
        command = f"truncate -s -9 /opt/copy/{name}; {restore} --restore /opt/copy {option}"
        fail(node, command, 1, message)
    fail(node, f"{restore} --restore /opt/copy --allow-damage", 1, "the settings come from /mnt/recovery")
    assert "is intact" in node.run(f"{restore} --dry-run")
    for text in ("/backup is not on a separate disk", "same disk as the backups", "the old server's heartbeats"):
        assert text in node.output
    assert "not the newest" not in node.output
    node.run(f"{restore} --restore $(ls -d /backup/2* | head -n 1) --no-backup --dry-run")
    assert "not the newest" in node.output
    assert "Write the old server's backup rules" in node.output
    assert node.run(ALL_STATE) == before

    restore += " --no-notifications"
    node.run("install -d -o callfs /var/lib/callfs/blobs; mount -t tmpfs -o size=4k full /var/lib/callfs/blobs")
    fail(node, restore, 1, "The restore is unfinished")
    assert "127.0.0.1:9" not in node.read(CONFIG)
    node.run("umount /var/lib/callfs/blobs")
    fail(node, "callfs setup", 1, "a restore is unfinished")
    fail(node, f"{on_first(node, 'restart', 'kill -KILL $PPID; exit')} {restore}", 137, "Clean")
    assert "(keep the 9 newest, 24 monthly)" in node.run(restore)
    node.run(read_link)
    assert yaml.safe_load(node.read(CONFIG))["auth"]["key_secret"] == SECRET
    assert node.run("find /backup /var/lib/callfs ! -user callfs; ls /backup/*/settings-* | wc -l") == "3\n"
    assert node.run("callfs setup --dry-run").startswith("Nothing to change.")
    fail(node, restore, 1, "has files or users")


@pytest.mark.full
def test_a_data_disk_that_has_survived_is_kept(old):
    old.run(f"{SELF_SIGNED} --backup-dir /backup --recovery-file /mnt/recovery")
    read_link = add_file(old)
    old.run("cp -a /var/lib/callfs /opt/stale; systemctl start callfs-backup")
    old.run("cp -a /backup /opt/all; mount -t tmpfs -o size=1m small /backup; cp -a /opt/all/. /backup")
    old.run("callfs setup --yes --saved-copy /mnt/keys --dry-run; umount /backup")
    assert "make room first" in old.output
    old.run(f"{BY_HAND} --keep 30; callfs setup --yes --no-backup --saved-copy /mnt/keys")
    old.run("systemctl stop callfs; mv /var/lib/callfs /opt/disk")
    reinstall(old)
    restore = f"{RESTORE} --recovery-file /mnt/recovery"
    fail(old, f"systemctl stop callfs; mount --bind /opt/stale /var/lib/callfs; {restore}", 1, "its last backup is")
    fail(old, f"mount --bind /opt/disk /var/lib/callfs; {restore}", 2, "--saved-copy")
    restore += " --saved-copy /mnt/keys"
    fail(old, f"{restore} --restore $(ls -d /backup/2* | head -n 1)", 1, "its last backup is")
    assert "12 monthly" in old.run(f"{restore}; {read_link}")


@pytest.mark.full
def test_content_that_has_survived_without_its_database_is_kept(old):
    place = {"backend": {"localfs_root_path": "/srv/files"}}
    old.run("install -d -o callfs -g callfs /srv/files /srv/database")
    old.configure(place | {"metadata_store": {"sqlite_path": "/srv/database/db"}})
    old.run(f"{SELF_SIGNED} --backup-dir /backup --recovery-file /mnt/recovery")
    read_link = add_file(old)
    old.run("systemctl start callfs-backup; seq 50000 | callfs put - /newer")
    reinstall(old)
    old.configure(place)
    restore, before = f"{RESTORE} --recovery-file /mnt/recovery", old.run(ALL_STATE)
    fail(old, restore, 1, "its database may still be in /srv/database/db")
    assert old.run(ALL_STATE) == before

    old.run("rm -r /srv/database")
    fail(old, f"mkdir /srv/files/restoring; {restore}", 1, "The restore is unfinished")
    old.run(f"rmdir /srv/files/restoring; {restore}; {read_link}")
    assert "--adopt-unclaimed" in old.output
    old.run("systemctl stop callfs; callfs fsck --adopt-unclaimed; systemctl start callfs")
    old.run("callfs cat /newer | cmp - <(seq 50000)")


@pytest.mark.full
def test_a_backup_by_hand_does_not_end_the_offsite_backups(old):
    old.run("install -d -o callfs /srv/repository")
    rules = '[Service]\nEnvironment="BACKUP_KEEP=--keep 40"\n'
    old.write("/etc/systemd/system/callfs-backup.service.d/override.conf", rules)
    options = "--backup-dir /backup --recovery-file /mnt/recovery --offsite /srv/repository"
    old.run(f"RESTIC_PASSWORD=password {SELF_SIGNED} {options}")
    old.run(f"{BY_HAND} --include-settings; cp -a $(ls -d /backup/2* | tail -n 1) /opt/lone")
    reinstall(old)
    restore = f"{RESTORE} --recovery-file /mnt/recovery"
    old.run(f"{restore} --restore /opt/lone --dry-run")
    lone = old.output
    assert "sent to /srv/repository" in old.run(restore)
    assert "keep the 40 newest" in old.output
    assert "KEEP_ALL" not in old.output
    assert "any off-site backups do not resume" in lone


@pytest.mark.full
def test_unknown_rules_expire_no_snapshot(old):
    old.run("install -d -o callfs /srv/repository /backup")
    options = "--backup-dir /nightly --recovery-file /mnt/recovery --offsite /srv/repository"
    old.run(f"RESTIC_PASSWORD=password {SELF_SIGNED} {options}")
    old.run(f"{BY_HAND} --keep-daily 1 --include-settings --offsite /etc/callfs/offsite.env")
    reinstall(old)
    rules = '[Service]\nEnvironment="BACKUP_KEEP=--keep 1"\n'
    restore = f"{RESTORE} --recovery-file /mnt/recovery"
    outlook, summary = old.run(f"{restore} --dry-run"), old.run(f"{restore} --no-backup")
    old.write("/etc/systemd/system/callfs-backup.service.d/zz.conf", rules)
    before = set(old.run("ls /srv/repository/snapshots").split())
    old.run("chown -R callfs /srv/repository; callfs setup --yes --backup-dir /backup --offsite /srv/repository")
    assert before < set(old.run("ls /srv/repository/snapshots").split())
    assert "expire the old server's snapshots" not in outlook
    assert "sets KEEP_ALL_SNAPSHOTS" in summary


def test_a_backup_of_release_0_4(machine):
    machine.run("mkdir /opt/old; tar -C /opt/old -xf $SOURCE/tests/data/format-4/encrypted/sqlite.tar.xz")
    machine.run("mv /opt/old/backups/node-1 /backup; chown -R 742 /backup")
    machine.run("for n in {1..9}; do cp -al $(ls -d /backup/2026* | head -n 1) /backup/2020-01-0${n}T000000Z; done")
    saved = json.loads(machine.read("/opt/old/clients.json"))
    machine.run(f"{RESTORE} --saved-copy /opt/old/encryption.keys --host localhost --certificate self-signed")
    assert machine.run("ls -d /backup/2* | wc -l") == "12\n", "the old rules are unknown, so nothing may expire"
    path = "/keys/converted/blob.bin"
    assert saved["files"][path] in machine.run(f"callfs cat {path} | sha256sum")
    code = pyotp.TOTP(saved["second_factor"]["secret"]).now()
    login = json.dumps({"user": "grace", "password": saved["password"], "code": code})
    machine.run(f"curl -fsSk -d '{login}' https://localhost/v1/login")


@pytest.mark.full
@pytest.mark.parametrize("has_secrets", [True, False])
def test_a_backup_without_settings_replaces_only_an_unused_store(old, has_secrets):
    node = old
    node.configure({"server": {"external_url": "https://files.example.org"}})
    node.configure({"instance_discovery": {"instance_id": "old"}})
    node.run("systemctl start callfs; echo $KEY | callfs login $BASE; install -d -o callfs /backup")
    read_link = add_file(node)
    assert ("omits auth.single_use" in node.run(BY_HAND + " --include-secrets" * has_secrets)) != has_secrets
    reinstall(node)
    node.run("""call -X PUT -d '{"password": "from an earlier setup"}' $BASE/v1/users/admin/password""")
    restore = RESTORE
    if not has_secrets:
        fail(node, restore, 2, "--no-secrets")
        restore += " --no-secrets"
    fail(node, restore, 2, "specify --host")
    node.run(f"{restore} --host files.example.org --certificate self-signed")
    node.run("callfs cat /numbers | cmp - <(seq 100000)")
    assert bool(node.attempt(read_link)) != has_secrets


@pytest.mark.full
def test_a_damaged_backup_of_a_store_that_stopped_encrypting(old):
    node = old
    node.run("install -d -o callfs /srv/repository")
    options = "--backup-dir /backup --saved-copy /mnt/keys --include-secrets --offsite /srv/repository"
    node.run(f"RESTIC_PASSWORD=password {SELF_SIGNED} {options}")
    node.run("callfs encryption disable; seq 9000 | callfs put - /lost")
    read_link = add_file(node)
    node.run(f"systemctl start callfs-backup; {BY_HAND}")
    assert files_with(node.key.encode(), node.path("/backup")) == []
    node.run("find /backup/*/blobs -type f -size -100k -delete")
    reinstall(node)
    fail(node, f"{RESTORE} --saved-copy /mnt/keys --allow-damage", 1, "the server is running, but the restore")
    fail(node, "systemctl start callfs-backup", 1, "failed")  # sends an incomplete snapshot
    node.run(f"{read_link}; callfs repair --remove-lost /backup; systemctl start callfs-backup")
    assert "sent to /srv/repository" in node.run("callfs setup --yes")
    assert "repository" not in node.run("callfs setup --yes --no-offsite")

    reinstall(node)
    command = "callfs setup --yes --restore /srv/repository --saved-copy /mnt/keys --no-backup"
    fail(node, f"RESTIC_PASSWORD=mistyped {command}", 2, "wrong password")
    node.run("export RESTIC_PASSWORD=password")
    incomplete = json.loads(node.run("restic -r /srv/repository snapshots --json --no-lock"))[2]["short_id"]
    fail(node, f"{command} --snapshot {incomplete}", 1, "with --snapshot, such as")
    assert "the newest is the snapshot" in node.output
    assert "encryption is off after the restore" in node.output
    node.run(f"{command}; {read_link}; test ! -e /var/lib/callfs/.download")
    resume = "callfs setup --backup-dir DIR --offsite /srv/repository"
    assert resume in node.output
    assert "sent to /srv/repository" in node.run(f"unset RESTIC_PASSWORD; {resume.replace('DIR', '/backup')} --yes")
