"""
The device guide's two-way sync, for an invited member after ``callfs setup``.

The guide of 0.5.0 had a script around ``rclone bisync`` instead. Devices still run it, so the server must keep what
it uses. ``tests/data/bisync-recipe.txt`` is that script as released.
"""

import json
import os
import re
import shlex
import shutil
import sys
import time
from itertools import count
from pathlib import Path

import pytest

from tests.support.machine import CONFIG
from tests.support.manual import ROOT, block

pytestmark = pytest.mark.timeout(300)

URL = "https://files.example.org"
PASSWORD = "correct horse battery"
SYNC = "~/sync-files"
MERGE = f"{SYNC} merge"
UNIT = ".config/systemd/user/callfs-home.service"
UNTOUCHED = {f"old/{number} é & #%.txt": f"old {number}" for number in range(5)} | {"RCLONE_TEST": ""}


@pytest.fixture
def rclone():
    path = Path(os.environ.get("CALLFS_TEST_RCLONE") or Path(sys.prefix, "rclone/bin/rclone"))
    assert path.exists(), f"a current rclone is missing: install it with 'etc/dev/require-rclone {sys.prefix}'"
    return path


class Laptop:
    """A member's synchronized directory, and their session in the web UI."""

    def __init__(self, machine, user="alice"):
        self.machine = machine
        self.session = machine.key
        token = self.post(f"users/{user}/invitation")["url"].partition("token=")[2]
        self.session = self.post("login/invitation/accept", token=token, password=PASSWORD)["key"]
        self._times = count(int(time.time()) - 3600, 10)  # edits are seconds apart, without waiting

    def request(self, method, route, body="", options=""):
        command = ["curl", "-sS", "--fail-with-body", "-X", method, "--oauth2-bearer", self.session, "-d", body]
        return self.machine.run(f"{shlex.join(command)} {options} {URL}/v1/{route}")

    def status(self, route):
        command = f"curl -sS -o /dev/null -w '%{{http_code}}' --oauth2-bearer {self.session} {URL}/v1/{route}"
        return int(self.machine.run(command))

    def post(self, route, **body):
        return json.loads(self.request("POST", route, json.dumps(body)))

    def connect(self, path="/home/alice"):
        self.device = self.post("devices", label="laptop", path=path, url=URL)
        self.machine.write(".config/rclone/rclone.conf", self.device["settings"]["rclone"])

    def start(self, files):
        self.edit(UNTOUCHED | files)
        self.machine.run(MERGE)

    def edit(self, files):
        for name, text in files.items():
            self.machine.write(f"Files/{name}", text)
            os.utime(self.machine.path(f"Files/{name}"), (next(self._times),) * 2)

    def edit_on_server(self, files):
        """Write through REST, which stores none of the checksums that rclone knows."""
        for name, text in files.items():
            mtime = time.strftime("%FT%TZ", time.gmtime(next(self._times)))
            self.request("PUT", f"files{self.device['path']}/{name}", text, f"-H 'X-CallFS-Set-MTime: {mtime}'")

    def files(self, directory="Files"):
        root = self.machine.path(directory)
        return {str(each.relative_to(root)): each.read_text() for each in root.rglob("*") if each.is_file()}

    def replaced(self):
        return sorted(self.files("Files-replaced").values())

    def assert_both_sides_have(self, files):
        assert self.files() == UNTOUCHED | files, self.machine.output
        self.machine.run("rclone check --download ~/Files callfs:")

    def assert_sync_stops(self, reason):
        before = self.files()
        assert self.machine.attempt(SYNC), self.machine.output
        assert reason in self.machine.output
        assert self.files() == before


@pytest.fixture
def laptop(machine, rclone):
    shutil.copy(rclone, machine.path("/usr/local/bin/rclone"))
    shutil.copy(ROOT / "tests/data/bisync-recipe.txt", machine.path("sync-files")).chmod(0o755)
    machine.write("/run/password", PASSWORD)
    machine.run(
        "callfs setup --yes --host files.example.org --certificate self-signed --port 443 "
        "--password-file /run/password --backup-dir /backup --sharing explicit --s3\n"
        "export {SSL_CERT_FILE,CURL_CA_BUNDLE}=/etc/callfs/self-signed.crt\n"
        "callfs user add alice --group family"
    )
    return Laptop(machine)


def restore(machine):
    machine.run(
        "systemctl stop callfs; find /var/lib/callfs -mindepth 1 -delete\n"
        f"runuser -u callfs -- callfs restore --config {CONFIG} /backup\n"
        "systemctl start callfs"
    )


def unit_setting(machine, name, unit=UNIT):
    """Return a value of one of the guide's units, with the substitutions that systemd makes."""
    (value,) = re.findall(rf"^{name}=(.*)$", machine.read(unit).replace("\\\n", " "), re.MULTILINE)
    return value.replace("%h", "/home/reader")


def test_guide_syncs_two_folders_in_the_foreground_and_as_units(server):
    server.run("callfs mkdir /family --share-with user:alice")
    server.as_member().run("echo server | callfs put - /home/alice/there")
    home, family = (
        json.loads(
            server.run(f"call -d '{json.dumps({'label': 'laptop', 'path': path, 'url': URL})}' {URL}/v1/devices")
        )
        for path in ("/home/alice", "/family")
    )
    server.run("export XDG_CONFIG_HOME=~/.config; mkdir -p .local/bin; ln -s $(which callfs) .local/bin/")
    login, watch = block("devices", "--name alice-home").splitlines()
    server.run(login, typed=home["key"])
    server.run(f"{watch} &")
    server.wait_for("grep -x server CallFS-alice/there")

    status = block("devices", "--status").strip()
    server.wait_for(status)
    server.run("ln -s there CallFS-alice/link")
    server.wait_for(f"({status} || true) | grep 'link: not synced, because it is a symlink'")
    server.write(UNIT, block("devices", "[Service]"))
    assert server.run("kill $!; wait $! || echo $?").strip() == unit_setting(server, "SuccessExitStatus")

    server.run(block("devices", "--name alice-family"), typed=family["key"])
    server.run(f"({block('devices', 'sed ')}\n)")
    units = [UNIT.replace("home", "family"), UNIT]
    server.run(
        f"XDG_RUNTIME_DIR=/run systemd-analyze --user verify --man=no --recursive-errors=no {' '.join(units)}"
    )
    assert ".service" not in server.output
    server.write("/usr/local/bin/notify-send", '#!/bin/sh\necho "$@" >> /home/reader/told\n')
    server.run("chmod +x /usr/local/bin/notify-send; mkdir CallFS-family")
    server.run("echo laptop | tee CallFS-{alice,family}/here")
    for unit in units:
        server.run(f"{unit_setting(server, 'ExecStart', unit)} &")
    for directory in ("home/alice", "family"):
        server.wait_for(f"call {URL}/v1/files/{directory}/here")
    server.run(f"call -X DELETE {URL}/v1/keys/{home['id']}; echo late > CallFS-alice/here")
    assert server.run("wait $! || echo $?") == "4\n"
    assert unit_setting(server, "Restart") == "on-abnormal", "no exit status may cause a restart"
    assert server.read("told").startswith("-u critical CallFS /home/reader/CallFS-alice: the sync has stopped")
    server.run("kill $(jobs -p); wait")


def test_released_script_syncs_and_is_migrated_without_transfers(machine, laptop):
    """The script needs ``X-CallFS-Filter``, markers that bypass the trash, and an error for a revoked share."""
    machine.run("callfs mkdir /family --share-with group:family")
    laptop.connect("/family")
    laptop.edit_on_server({"there": "other", "gifts/list": "secret"})
    laptop.request("PATCH", "files/family/gifts", '{"mode": "0700"}')
    laptop.edit(UNTOUCHED | {"both": "first"})
    assert machine.attempt(MERGE)
    assert "/gifts/list\nThese files are private" in machine.output
    machine.run(f"echo '/gifts/**' > .sync-private; {MERGE}")
    laptop.edit({"both": "alice"})
    laptop.edit_on_server({"both": "bobby"})

    preparation = [
        "~/sync-files",
        'rclone reveal -- "$(rclone config dump | jq -r .callfs.pass)" | callfs login https://files.example.org',
    ]
    sync = "callfs sync --two-way ~/Files :/family --exclude '/gifts/**'"
    machine.run("export XDG_CONFIG_HOME=~/.laptop RCLONE_CONFIG=~/.config/rclone/rclone.conf")
    machine.run("\n".join(preparation))
    files = UNTOUCHED | {"there": "other", "both": "alice", "both.conflict1": "bobby"}
    assert laptop.files() == files
    assert ".sync-markers" not in machine.run("callfs trash list /family")
    assert machine.run(f"{sync} --dry-run --json") == "", "no file is even read for a comparison"
    assert machine.run(sync) == "0 files uploaded (0 B), 0 downloaded (0 B).\n"

    machine.run(f"mv Files/there Files/renamed; {sync}")
    assert laptop.request("GET", "files/family/renamed") == "other"
    assert laptop.request("GET", "files/family/gifts/list") == "secret"

    machine.run("unset XDG_CONFIG_HOME; callfs revoke /family group:family")
    assert machine.attempt("rclone lsf callfs:"), "a revoked share must not look empty"
    assert "directory not found" in machine.output


@pytest.mark.full
def test_edits_conflicts_and_revocations_lose_nothing(machine, laptop):
    machine.run("callfs mkdir /family --share-with group:family")
    laptop.connect("/family")
    laptop.edit_on_server({"merged": "older"})
    laptop.edit({"merged": "newer", "outdated": "early"})
    laptop.edit_on_server({"outdated": "later"})
    first = dict.fromkeys(("here", "there", "both", "deleted-here", "deleted-there", "rescued"), "first")
    laptop.start(first)
    files = {"merged": "newer", "outdated": "later"}
    laptop.assert_both_sides_have(files | first)
    assert laptop.replaced() == ["early"]

    # No edit changes a size.
    laptop.edit({"here": "local", "both": "alice", "rescued": "saved", "new-here": "1"})
    laptop.edit_on_server({"there": "other", "both": "bobby", "new-there": "2"})
    machine.run(f"rm Files/deleted-here; callfs rm /family/deleted-there /family/rescued; {SYNC}")
    files |= {"here": "local", "there": "other", "rescued": "saved", "new-here": "1", "new-there": "2"}
    files |= {"both": "alice", "both.conflict1": "bobby"}
    laptop.assert_both_sides_have(files)
    assert laptop.replaced() == ["early", "first", "first"]

    machine.run("callfs mkdir /family/gifts; callfs chmod 700 /family/gifts")
    laptop.assert_sync_stops("After a 403")
    machine.run(f"echo '/gifts/**' > .sync-private; {SYNC}; callfs rm -r /family/gifts")

    laptop.edit({"here": "without the share"})
    machine.run("callfs revoke /family group:family")
    assert machine.attempt("rclone lsf callfs:"), "a revoked share must not look empty"
    assert "directory not found" in machine.output
    laptop.assert_sync_stops("The folder is unavailable")
    machine.run(f"callfs grant /family group:family write; {SYNC}")
    laptop.assert_both_sides_have(files | {"here": "without the share"})

    laptop.edit({"here": "without a key"})
    laptop.request("DELETE", f"keys/{laptop.device['id']}")
    laptop.assert_sync_stops("401")
    laptop.connect("/family")
    machine.run(SYNC)
    laptop.assert_both_sides_have(files | {"here": "without a key"})


@pytest.mark.full
def test_restores_from_an_older_backup_lose_nothing(machine, laptop):
    laptop.connect()
    laptop.start({"edited": "draft 0"})
    machine.run("systemctl start callfs-backup")

    # So few files are newer than the backup that rclone alone would undo them locally.
    files = {"edited": "draft 1", "new/photo": "photo"}
    laptop.edit(files)
    machine.run(SYNC)
    assert len(machine.run("rclone lsf callfs:.sync-markers").split()) == 1
    assert ".sync-markers" not in machine.run("callfs trash list /home/alice")
    restore(machine)
    for _ in range(2):
        laptop.assert_sync_stops("If the server was restored")
    machine.run(MERGE)
    laptop.assert_both_sides_have(files)

    # Most files are newer than the backup, and one edit has never reached the server.
    files |= {f"new/{number}": str(number) for number in range(10)}
    laptop.edit(files)
    machine.run(SYNC)
    laptop.edit({"edited": "draft 3"})
    restore(machine)
    laptop.assert_sync_stops("If the server was restored")
    machine.run(f"{MERGE}; {SYNC}")
    laptop.assert_both_sides_have(files | {"edited": "draft 3"})
    assert laptop.replaced() == []


@pytest.mark.full
def test_backup_is_older_than_the_device(machine, laptop):
    """The first sync starts with two empty sides. The restore then loses the key and all files."""
    machine.run("systemctl start callfs-backup")
    laptop.connect()
    machine.run(MERGE)
    laptop.edit({name: text for name, text in UNTOUCHED.items() if text})
    machine.run(SYNC)
    restore(machine)
    laptop.assert_sync_stops("401")
    laptop.session = laptop.post("login", user="alice", password=PASSWORD)["key"]
    laptop.connect()
    laptop.assert_sync_stops("The folder is unavailable")
    machine.run(f"{MERGE}; {SYNC}")
    laptop.assert_both_sides_have({})


@pytest.mark.full
def test_plain_run_recovers_from_refused_uploads(machine, laptop):
    machine.run("callfs user set alice --quota 5MiB")
    laptop.connect()
    laptop.start({"first": "1" * 3_000_000})
    machine.run("rm Files/first")
    files = {"second": "2" * 3_000_000}
    laptop.edit(files)
    for _ in range(2):
        laptop.assert_sync_stops("Must run --resync")
    laptop.request("DELETE", "files/home/alice/first")
    machine.run(SYNC)
    laptop.assert_both_sides_have(files)

    laptop.edit({"back\\slash": "text"})
    laptop.assert_sync_stops("Must run --resync")
    machine.run(f"mv Files/back?slash Files/renamed; {SYNC}")
    laptop.assert_both_sides_have(files | {"renamed": "text"})


@pytest.mark.full
def test_two_laptops_start_empty(machine, laptop):
    laptop.connect()
    machine.run(MERGE)
    machine.run("mkdir second; cp -r .config second")
    second = f"env HOME=$PWD/second TZ=Asia/Tokyo {SYNC}"
    for arguments in ("merge --dry-run", ""):
        assert machine.attempt(f"{second} {arguments}")
        assert "Run without options" in machine.output
    assert len(machine.run("rclone lsf callfs:.sync-markers").split()) == 1
    machine.run(f"{second} merge")
    laptop.edit({"new": "text"})
    machine.run(f"{SYNC}; {second}")
    assert laptop.files("second/Files") == {"new": "text", "RCLONE_TEST": ""}


@pytest.mark.full
def test_private_entries_in_a_share_stop_the_sync(machine, laptop):
    """They became private after the last run, and are then renamed, edited and copied on the laptop."""
    machine.run("callfs mkdir /family --share-with group:family")
    laptop.connect("/family")
    laptop.start({"diary": "secret", "gifts/list": "secret"})
    as_alice = f"CALLFS_CLIENT_URL={URL} CALLFS_CLIENT_KEY={laptop.session} callfs"
    machine.run(f"{as_alice} chmod o-r /family/{{diary,gifts}}; mv Files/diary{{,2}}; cp -r Files/gifts{{,2}}")
    laptop.edit({"diary2": "more secrets", "new": "shared"})
    laptop.assert_sync_stops("/diary\n/gifts/list\nThese files are private")
    assert machine.attempt(MERGE)
    assert "These files are private" in machine.output

    machine.run("mv Files/diary2 Files/gifts2 .")
    machine.write(".sync-private", "/diary\n/gifts/**\n")
    laptop.assert_sync_stops("gifts/list\nMove these private files")
    machine.run(f"mv Files/gifts .; {SYNC}")
    assert laptop.files() == UNTOUCHED | {"new": "shared"}
    on_server = machine.run("rclone lsf -R --files-only callfs:").splitlines()
    assert set(on_server) == {*UNTOUCHED, "new", "diary", "gifts/list"}


@pytest.mark.full
def test_private_entries_in_a_home_sync_and_survive_conflicts(machine, laptop):
    laptop.connect()
    laptop.start({"both": "first"})
    machine.run("callfs chmod 600 /home/alice/both")
    laptop.edit({"both": "local"})
    laptop.edit_on_server({"both": "other"})
    machine.run(SYNC)
    laptop.assert_both_sides_have({"both": "local", "both.conflict1": "other"})
    machine.run("callfs grant /home/alice group:family read")
    laptop.assert_sync_stops("/both\n/both.conflict1\nThese files are private")


@pytest.mark.full
def test_a_versioned_bucket_is_refused_from_the_start(machine, laptop):
    machine.run("callfs mkdir /family --share-with group:family")
    key = json.loads(machine.run("callfs key create --s3 --level manage --json"))
    machine.run(
        "rclone backend versioning :s3:family Enabled --s3-provider Other "
        f"--s3-endpoint {URL}:9000 --s3-access-key-id {key['access_key_id']} --s3-secret-access-key {key['key']}"
    )
    laptop.connect("/family")
    laptop.edit({"new": "text"})
    assert machine.attempt(MERGE)
    assert "is a bucket with S3 versioning" in machine.output
    assert machine.run("rclone lsf -R --files-only callfs:") == ""
