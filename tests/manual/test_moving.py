"""A server moves to another machine, to a separate data disk, and back from a cluster."""

import pytest

from tests.manual.test_setup import SELF_SIGNED, fail
from tests.manual.test_setup_restore import add_file, reinstall
from tests.manual.test_stores import BUCKET, start_s3
from tests.support.advice import follows_advice
from tests.support.manual import block
from tests.support.restic import create_repository

pytestmark = [pytest.mark.timeout(300), pytest.mark.tools]

BACKUPS = "--backup-dir /mnt/backup/callfs --recovery-file /mnt/recovery --offsite /srv/repository"
RESTORE = "callfs setup --yes --restore /srv/repository --recovery-file /mnt/recovery"
SNAPSHOTS = "ls /srv/repository/snapshots"


@pytest.fixture
def old(new_machine):
    machine = new_machine("10.0.0.1").install()
    machine.write("/run/password", "correct horse battery\n")
    create_repository(machine.path("/srv/repository"), "password")
    machine.run("chown -R callfs /srv/repository; mkdir -p /mnt/backup; export RESTIC_PASSWORD=password")
    return machine


def test_a_move_onto_a_data_disk(old):
    old.run(f"{SELF_SIGNED} {BACKUPS}")
    read_link = add_file(old)
    old.run(block("offsite", "systemctl disable"))
    reinstall(old)
    old.run("rm -r /mnt/backup/callfs; touch /run/protect-system")
    old.configure({"backend": {"localfs_root_path": "/srv/files"}})
    before = old.run(SNAPSHOTS)
    assert "Take over that repository" in old.run(RESTORE).partition("Downloading")[0]
    old.run(f"{read_link}; seq 90000 | callfs put - /report.pdf")
    for unit in ("callfs", "callfs-backup"):
        assert "/srv/files" in old.run(f"systemctl show --value --property=RequiresMountsFor {unit}")
    assert old.run("callfs setup --yes").startswith("Nothing to change.")
    assert old.run(SNAPSHOTS) == before
    assert "has taken over" in old.run("systemctl start callfs-backup; cat /var/log/callfs-backup.log")
    old.run("callfs rm /report.pdf\n" + block("offsite", "--path"))
    old.run("callfs cat /report.pdf | cmp - <(seq 90000)")


@follows_advice("callfs.jobs.health.machine", "ReadWritePaths")
def test_a_read_only_sandbox_is_named(old):
    old.configure({"backend": {"localfs_root_path": "/srv/files"}})
    old.run(f"touch /run/protect-system; {SELF_SIGNED} --no-backup")
    old.write("/etc/systemd/system/callfs.service.d/own.conf", "[Service]\nReadWritePaths=\n")
    old.run("systemctl restart callfs; seq 90000 > /run/numbers")
    fail(old, "callfs put /run/numbers /numbers", 1, "sandbox")
    fail(old, "callfs setup --yes", 1, "sandbox or mount is read-only")
    assert "CallFS is running" not in old.output
    assert "sandbox" not in old.run("rm /etc/systemd/system/callfs.service.d/*; callfs setup --yes")
    old.run("callfs put /run/numbers /numbers")


def test_a_cluster_gets_backups_and_comes_back_as_one_server(old):
    old.run(f"mkdir -p /run/systemd/system; {SELF_SIGNED} {BACKUPS} --saved-copy /mnt/keys")
    old.run("callfs cluster init --convert")
    read_link = add_file(old)
    fail(old, "callfs setup --yes --no-sftp", 1, "omit --no-sftp")
    old.run("callfs setup --yes --backup-dir /srv/backups --offsite /srv/repository")
    assert "BACKUP_SCOPE=--cluster" in old.read("/etc/systemd/system/callfs-backup.service.d/setup.conf")
    assert "taken over" not in old.read("/var/log/callfs-backup.log")
    old.run("callfs restore --offsite /etc/callfs/offsite.env --key-file /mnt/keys --to /opt/out /opt/download")
    old.run("cmp /opt/out/numbers <(seq 100000); rm -r /srv/backups")
    reinstall(old)
    old.run(f"{RESTORE} --saved-copy /mnt/keys; {read_link}; seq 90000 | callfs put - /new")
    assert "has taken over" in old.run("systemctl start callfs-backup; cat /var/log/callfs-backup.log")
    old.run("callfs cluster init --convert")
    old.run(read_link)


@pytest.mark.moto
def test_a_server_whose_bucket_is_replaced_and_then_lost(old):
    backend = {"default_backend": "s3", "s3_endpoint": (url := start_s3(old)), "s3_bucket_name": BUCKET}
    backend |= {"s3_access_key": "name", "s3_secret_key": "secret"}
    restore = "callfs setup --yes --restore /mnt/backup/callfs --recovery-file /mnt/recovery"

    def lose_everything():
        reinstall(old)
        old.run(f"curl -fsS -X POST {url}/moto-api/reset")

    old.configure({"backend": backend})
    old.run(f"{SELF_SIGNED} --backup-dir /mnt/backup/callfs --recovery-file /mnt/recovery")
    read_link = add_file(old)
    old.run("systemctl start callfs-backup")

    lose_everything()
    old.configure({"backend": backend | {"s3_bucket_name": "second"}})
    old.run(f"curl -fsS -X PUT {url}/second")
    assert "Wrote 1 object" in old.run(restore)
    old.run(read_link)

    lose_everything()
    fail(old, restore, 1, "to the disks with --bucket-lost")
    old.run(f"{restore} --bucket-lost; {read_link}; seq 90000 | callfs put - /numbers")


def test_the_backup_of_a_node_without_the_public_certificate(old):
    old.configure({"server": {"external_url": "https://10.0.0.1"}})
    old.run("mkdir -p /run/systemd/system; callfs cluster init")
    old.run(f"callfs setup --yes {BACKUPS}")
    reinstall(old)
    fail(old, RESTORE, 2, "--certificate")
    old.run(f"{RESTORE} --certificate self-signed")
    old.run("curl -fsS --cacert /etc/callfs/self-signed.crt https://10.0.0.1/health/ready")
    assert "takes over the off-site" in old.run("callfs cluster init --convert")
