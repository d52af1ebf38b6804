"""
One store's life on the manual alone: it moves, grows, tiers to a bucket, changes the provider and leaves S3.
Meanwhile, a restored copy is forgotten, and the old machine is switched on again. Both keep sending their backups.

After each step, the scheduled backup runs. The status must then be calm, and a spare machine without a bucket must
get every file and version back from the off-site repository.
"""

import json
import ssl

import pytest
import yaml

from tests.manual.test_conversion import grow
from tests.manual.test_disasters import new_server, offsite, stack  # noqa: F401
from tests.manual.test_stores import start_s3
from tests.support.home_server import BACKUPS, PASSWORD
from tests.support.machine import CONFIG
from tests.support.manual import block
from tests.support.namespaces import RoutedClient
from tests.support.restic import create_repository
from tests.support.share import Share
from tests.support.waiting import eventually

pytestmark = [pytest.mark.timeout(900), pytest.mark.tools, pytest.mark.moto]

REPOSITORY = "s3:https://offsite.example.org:9000/backups"
BACK_UP = "systemctl start callfs-backup"
KEY_FILE = "/mnt/usb/callfs.keys"


def https_client(machine, key):
    tls = ssl.create_default_context(cadata=machine.read("/etc/callfs/self-signed.crt"))
    tls.check_hostname = False  # only the machine resolves the name
    return RoutedClient(machine.network, ("127.0.0.1", 443), key, tls=tls)


def problems(machine):
    machine.attempt("callfs status --json")
    findings = json.loads(machine.read("/run/out"))["findings"]
    return {each["code"]: each["next_step"] for each in findings if each["needs_action"]}


class Life:
    def __init__(self, request, is_encrypted, rounds):
        self.new_machine, self.new_server, self.offsite = map(
            request.getfixturevalue, ("new_machine", "new_server", "offsite")
        )
        self.is_encrypted, self.rounds = is_encrypted, rounds
        self.spare_addresses = (f"10.0.0.{number}" for number in range(100, 200))

    def hand_stick_to(self, machine):
        for kept in self.server.path("/mnt/usb").iterdir():
            machine.write(f"/mnt/usb/{kept.name}", kept.read_text())

    @property
    def member(self):
        return https_client(self.server, self.share.key)

    def in_bucket(self):
        """Return, for each of the share's large files, whether it is in S3."""
        large = (path for path in self.share.files if "blob" in path)
        return {self.member.head(path)["X-CallFS-Backend"] == "s3" for path in large}

    def work_and_check(self):
        self.share.check(self.member)
        for _ in range(self.rounds):
            self.share.add_files(self.member)
        self.server.run(BACK_UP)
        self.server.wait_for("callfs status", within_seconds=90)
        assert "No action is needed." in self.server.output

    def check_restore(self):
        spare = self.new_machine(next(self.spare_addresses)).install()
        self.hand_stick_to(spare)
        if self.is_encrypted:
            spare.run(f"install -g callfs -m 640 {KEY_FILE} /etc/callfs/keys")
            spare.configure({"encryption": {"key_file": "/etc/callfs/keys"}})
        spare.run("echo 10.0.0.3 offsite.example.org >> /etc/hosts; mkdir /fetched")
        spare.run("callfs restore --no-secrets --offsite /mnt/usb/offsite.env /fetched; systemctl start callfs")
        output = spare.output
        self.share.check(spare.client(self.share.key))
        spare.run("systemctl stop callfs")
        return output

    def set_up(self):
        server = self.server = self.new_server("10.0.0.1", 741)
        create_repository(self.offsite.path("/opt/repository"), PASSWORD)
        upload = "call -k -T $each https://127.0.0.1:8443/v1/files/backups/$each"
        self.offsite.run(f"cd /opt/repository; for each in config keys/*; do {upload}; done")
        server.write("/root/offsite.crt", self.offsite.read("/opt/tls.crt"))
        variables = f"RESTIC_PASSWORD='{PASSWORD}'\nRESTIC_CACERT=/root/offsite.crt\nAWS_ACCESS_KEY_ID=owner\n"
        server.write("/root/restic", f"{variables}AWS_SECRET_ACCESS_KEY={self.offsite.key[::-1]}\n")
        encryption = f"--encrypt --saved-copy {KEY_FILE}" if self.is_encrypted else ""
        server.run(
            f"echo {PASSWORD} | callfs setup --yes --host files.example.org --certificate self-signed "
            f"--password-file - --backup-dir {BACKUPS} --sharing explicit --recovery-file /mnt/usb/callfs.recovery "
            f"--offsite {REPOSITORY} --offsite-credentials /root/restic {encryption}\n"
            "cp /etc/callfs/offsite* /mnt/usb"
        )
        self.share = Share(https_client(server, server.key))

    def restored(self, address, user_id):
        self.hand_stick_to(new := self.new_server(address, user_id))
        keys = f"--saved-copy {KEY_FILE}" if self.is_encrypted else ""
        new.run(f"{block('recovery', '--offsite-credentials').strip()} --yes {keys}")
        return new

    def move(self):
        self.forgotten = self.restored("10.0.0.6", 743)  # a trial whose owner has not used --trial
        self.share.add_files(self.member)
        self.retired = self.server
        self.retired.run(block("offsite", "disable --now callfs"))
        self.let_back_up(self.forgotten)
        self.server = self.restored("10.0.0.2", 742)
        self.nodes = [self.server]

    def let_back_up(self, *copies):
        for each in copies:
            each.run("systemctl start callfs")
            assert each.attempt(BACK_UP), "a stale copy has continued the backups"
            each.wait_for("(callfs status || true) | grep 'if this is the server to keep'", within_seconds=90)
            each.run("systemctl stop callfs")

    def grow(self):
        self.let_back_up(self.retired)
        self.nodes = [self.server, *grow(self.server, self.new_machine("10.0.0.4"), self.new_machine("10.0.0.5"))]

    def restart_in_turn(self):
        for node in self.nodes:
            node.run(block("operate", "--reserve"))

    def tier(self):
        self.providers = {"old": self.new_machine("10.0.0.30"), "new": self.new_machine("10.0.0.31")}
        backend = yaml.safe_load(block("stores", "s3_endpoint"))["backend"]
        backend |= {"default_backend": "localfs", "s3_endpoint": start_s3(self.providers["old"], "10.0.0.30")}
        for node in self.nodes:
            node.configure({"backend": backend})
        self.restart_in_turn()
        self.server.run(block("policies", "--s3-after").replace("/archive", "/team").replace("90d", "1s"))
        assert "backup_incomplete" not in problems(self.server)
        eventually(lambda: self.in_bucket() == {True}, within_seconds=120, what="the tiering")

    def change_the_provider(self):
        url = start_s3(self.providers["new"], "10.0.0.31")
        for name, endpoint in (("old", "http://10.0.0.30:9000"), ("new", url)):
            self.server.run(
                f"rclone config create {name} s3 provider=Other endpoint={endpoint} access_key_id=callfs "
                "secret_access_key=CALLFS-SECRET"
            )
        # Objects can vanish from a bucket that is in use, so only the second copy must be free of errors.
        self.server.attempt(block("stores", "rclone copy"))
        for node in self.nodes:
            node.run("systemctl stop callfs")
        self.server.run(block("stores", "rclone copy"))
        for node in self.nodes:
            node.configure({"backend": {"s3_endpoint": url}})
            node.run("systemctl start callfs &")
        for node in self.nodes:
            node.run("wait $!")
        self.server.run("callfs redundancy status --wait 90; callfs fsck --deep")
        self.providers["old"].run("kill $!")

    def recall(self):
        unset, recall = block("policies", "policy recall").splitlines()
        self.server.run(f"{unset.replace('/archive', '/team')}\n{recall.replace('/archive', '/')}\n{BACK_UP}")
        assert self.in_bucket() == {False}
        for node in self.nodes:
            settings = yaml.safe_load(node.read(CONFIG))
            settings["backend"] = {name: each for name, each in settings["backend"].items() if "s3_" not in name}
            node.write(CONFIG, yaml.safe_dump(settings))
        self.restart_in_turn()
        self.server.run("callfs redundancy status --wait 90; callfs fsck")
        self.providers["new"].run("kill $!")


@pytest.mark.parametrize(("is_encrypted", "rounds"), [(False, 1), pytest.param(True, 10, marks=pytest.mark.full)])
def test_a_store_changes_its_shape(request, new_machine, is_encrypted, rounds):
    life = Life(request, is_encrypted, rounds)
    for step in (life.set_up, life.move, life.grow, life.tier, life.change_the_provider, life.recall):
        step()
        life.work_and_check()
        if step != life.recall:
            life.check_restore()
    life.retired.run("systemctl start callfs; echo stale | callfs put - /from-the-old-machine")
    life.let_back_up(life.forgotten, life.retired)
    assert life.check_restore().count("To restore that one instead") == 2
