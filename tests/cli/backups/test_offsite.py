"""The file that describes an off-site repository, the choice of snapshots, and the finding."""

import json
import shutil
from pathlib import Path
from unittest.mock import Mock

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from callfs.backends.localfs import syncfs
from callfs.cli import main
from callfs.cli.setup.offsite import changes, untrusted_variables
from callfs.encryption.keys import Keyring
from callfs.jobs.health.offsite import OffsiteRecord, describe, write_record
from callfs.offline.claims import Claim
from callfs.offline.generation import About, Periods, read_manifest
from callfs.offline.offsite import transfer
from callfs.offline.offsite.download import fetch
from callfs.offline.offsite.repository import Repository
from callfs.offline.offsite.restic import Restic, ResticFailed
from callfs.offline.offsite.snapshots import (
    Snapshot,
    parse_snapshots,
    select_expired,
    select_snapshot,
    tags_for,
)
from callfs.offline.reporting import CommandFailed
from tests.cli.backups.test_making import Node
from tests.model.copies import Warnings
from tests.support.disk_calls import DiskCalls

DAY = 86_400 * 1_000_000
REPOSITORY = Repository({"RESTIC_REPOSITORY": "rest:https://me:p@ss@host/x", "RESTIC_PASSWORD": 'it\'s $\\ "é" #1'})
OWN = About(instance_id="a, b=c", store_id="own", at=1000 * DAY)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("line_end", ["\n", " \r\n", "\r"])
def test_the_file_survives_editors(tmp_path, encoding, line_end):
    (tmp_path / "f").write_bytes(REPOSITORY.as_file().decode().replace("\n", line_end).encode(encoding))
    assert Repository.read(tmp_path / "f") == REPOSITORY


@pytest.mark.parametrize(
    ("line", "message"),
    [
        (b"hunter2", "line 2"),
        (b"RESTIC_PASSWORD=hunter2 more", "single quotes"),
        (b"RESTIC_PASSWORD=hunter2$x", "single quotes"),
        (b"RESTIC_PASSWORD='hunter2", "single quotes"),
        (b"RESTIC_PASSWORD=hunter2\xe9", "UTF-8"),
        (b"RESTIC_PASSWORD=", "does not set RESTIC_PASSWORD"),
        (b"RESTIC_PASSWORD=hunter2\nRESTIC_REPOSITORY=offsite:x", "absolute"),
        (b"KEEP_ALL_SNAPSHOTS=maybe", "yes or no"),
        pytest.param(b"#" * 70_000, "64 KiB", id="large"),
    ],
)
def test_a_wrong_file_is_refused_without_quoting_it(tmp_path, line, message):
    (tmp_path / "f").write_bytes(b"RESTIC_REPOSITORY=/r\n" + line)
    with pytest.raises(CommandFailed, match=message) as caught:
        Repository.read(tmp_path / "f")
    assert "hunter2" not in str(caught.value)


def test_messages_have_no_secrets():
    assert str(REPOSITORY) == "rest:https://me:***@host/x"
    assert REPOSITORY.redact(" and ".join(REPOSITORY.variables.values())) == f"{REPOSITORY} and ***"


def test_a_backup_may_supply_credentials_but_no_programs_or_files():
    usual = {**REPOSITORY.variables, "AWS_ACCESS_KEY_ID": "id", "RESTIC_CACERT": "/etc/callfs/offsite-ca.pem"}
    names = [
        "PATH",
        "RESTIC_PASSWORD_COMMAND",
        "RCLONE_SFTP_SSH",
        "AWS_CONFIG_FILE",
        "GOOGLE_APPLICATION_CREDENTIALS",
    ]
    repository = Repository(usual | dict.fromkeys(names, "/x"))
    assert untrusted_variables(repository, Path("/etc/callfs/config.yaml")) == names


def test_a_missing_restic_names_its_package(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(CommandFailed, match="apt install restic"):
        Restic(REPOSITORY)


@pytest.mark.tools
@pytest.mark.parametrize("version", ["0.9.6", "0.12.1", "0.13.1-dev"])
def test_an_old_restic_is_refused_until_a_newer_one_precedes_it(monkeypatch, tmp_path, version):
    def install(directory, version):
        (program := tmp_path / directory / "restic").parent.mkdir()
        program.write_text(f"#!/bin/sh\necho restic {version} compiled with go1.18.1 on linux/amd64\n")
        program.chmod(0o755)

    monkeypatch.setenv("PATH", f"{tmp_path}/local:{tmp_path}/system")
    install("system", version)
    with pytest.raises(CommandFailed, match=f"system/restic has the version {version}, .*/usr/local/bin/restic"):
        Restic(REPOSITORY)
    Restic(REPOSITORY, tolerates_old=True, report=(report := Warnings()))
    assert "need 0.14 or newer" in report.text
    install("local", "1.0.0")
    Restic(REPOSITORY)

    # Under RHEL's sudo, the command must find the same restic as the service.
    monkeypatch.setenv("PATH", "/sbin:/bin:/usr/sbin:/usr/bin")
    monkeypatch.setattr("callfs.offline.offsite.restic._LOCAL_PROGRAMS", str(tmp_path / "system"))
    with pytest.raises(CommandFailed, match="system/restic has the version"):
        Restic(REPOSITORY)


def snapshots(*backups):
    foreign = [
        {"id": "none"},
        {"id": "tag", "tags": ["callfs"]},
        {"id": "fields", "tags": tags_for(Snapshot("", OWN))[1:]},
    ]
    made = [
        {"id": f"id{n}", "tags": tags_for(Snapshot("", replace(each, sequence=n)))}
        for n, each in enumerate(backups, 1)
    ]
    return parse_snapshots(json.dumps(foreign + made[::-1]))


def test_the_tags_of_format_6_keep_their_meaning():
    tags = ["callfs", "store=own", "node=node%3D1@2", "sequence=7", "at=5", "term=2", "installation=c3"]
    (found,) = parse_snapshots(json.dumps([{"id": "id", "tags": [*tags, "replaces=a1.b2", "gap"]}]))
    about = About(instance_id="node=1", store_id="own", at=5, sequence=7, claim=Claim(2, "c3"))
    assert (found, found.claim.replaces) == (Snapshot("id", about, has_gap=True), {"a1", "b2"})


def tagged(**snapshots):
    listing = [{"id": name, "tags": ["callfs", "store=own", *tags.split()]} for name, tags in snapshots.items()]
    return parse_snapshots(json.dumps(listing))


def test_a_diverged_snapshot_of_format_7_keeps_its_number():
    (found,) = tagged(id="node=a diverged-sequence=7 at=5 term=0 line=3.2.0.0 diverged checksum=")
    assert (found.about.sequence, found.about.line.is_diverged) == (7, True)
    assert {"sequence=7", "diverged"} <= set(tags_for(found))


def test_the_numbers_of_format_5_do_not_compare_a_node_with_its_cluster():
    node = "node=a sequence=1 at=5"
    assert select_snapshot(tagged(node=node, cluster="node=* sequence=2 at=6 term=0"), None).id == "cluster"
    with pytest.raises(CommandFailed, match="several servers"):
        select_snapshot(tagged(node=node, cluster="node=* sequence=2 at=6"), None)


def test_a_later_snapshot_of_format_5_does_not_hide_its_successor():
    found = tagged(stray="node=a sequence=1 at=9", new="node=a@2 sequence=2 at=6 term=2 installation=c3")
    assert select_snapshot(found, None, None, report := Warnings()).id == "new"
    assert "sent them: stray" in report.text


def test_only_the_own_series_expires():
    found = snapshots(
        replace(OWN, includes_s3=True), replace(OWN, store_id="x"), replace(OWN, instance_id="*"), OWN, OWN
    )
    for has_gap, expected in ((False, ["id1", "id4"]), (True, ["id4"])):
        assert [each.id for each in select_expired(OWN, found, 1, Periods(), has_gap)] == expected
    for wanted in (None, "id", "none"):
        with pytest.raises(CommandFailed, match="id5"):
            select_snapshot(found, wanted)


def test_an_incomplete_snapshot_keeps_the_last_complete_one():
    tags = [tags_for(Snapshot("", replace(OWN, sequence=number), number not in (2, 3))) for number in range(5)]
    found = parse_snapshots(json.dumps([{"id": str(number), "tags": each} for number, each in enumerate(tags)]))
    assert [each.id for each in select_expired(OWN, found, 2, Periods(), False)] == ["0", "2"]


def test_a_wrong_clock_does_not_change_which_snapshot_is_the_newest():
    found = snapshots(replace(OWN, at=9000 * DAY), OWN)
    assert select_snapshot(found, None).id == "id2"
    assert select_expired(OWN, found, 1, Periods(), False) == found[:1]


@pytest.mark.parametrize(
    ("fields", "needs_action"),
    [
        ({"at": 9 * DAY}, False),
        ({"since": 9 * DAY}, False),
        ({}, True),
        ({"at": 7 * DAY}, True),
        ({"at": 11 * DAY}, True),
        ({"at": 9 * DAY, "failure": "no route"}, True),
    ],
)
def test_the_finding(fields, needs_action):
    record = OffsiteRecord(**{"repository": "r", "since": DAY} | fields)
    assert describe(Path("record"), record, 10 * DAY, 2 * 86_400).needs_action == needs_action


@pytest.mark.parametrize("directory", ["offsite:backups", "s3://b", "me@host:/backups", ":/backups"])
def test_a_remote_directory_is_refused(tmp_path, monkeypatch, directory):
    monkeypatch.chdir(tmp_path)
    result = CliRunner().invoke(main, ["backup", directory])
    assert (result.exit_code, "--offsite" in result.stderr, list(tmp_path.iterdir())) == (2, True, [])


def test_the_record_is_durable(tmp_path):
    with DiskCalls(tmp_path) as calls:
        write_record(tmp_path / "record", OffsiteRecord(repository="r", since=DAY))
    assert calls.seen == [("fsync", "record.new"), ("rename", "record"), ("fsync", ".")]


def test_the_previous_password_is_kept_durably_before_it_is_replaced(tmp_path):
    (tmp_path / "offsite.env").write_bytes(REPOSITORY.as_file())
    new = Repository({"RESTIC_REPOSITORY": f"{tmp_path}/new", "RESTIC_PASSWORD": "new"})
    _, first_step = next(changes(new, True, tmp_path / "config.yaml", Mock()))
    with DiskCalls(tmp_path) as calls:
        first_step()
    assert calls.seen == [("fsync", "offsite.env.1.new"), ("rename", "offsite.env.1"), ("fsync", ".")]
    assert Repository.read(tmp_path / "offsite.env.1") == REPOSITORY


@pytest.mark.parametrize(
    ("errors", "expected"),
    [
        pytest.param(
            "pack 5f: does not exist\nFatal: repository contains errors", transfer.RepositoryDamaged, id="damage"
        ),
        pytest.param(
            "Load(<data/5f>, 404, 0) failed: 500\nFatal: repository contains errors", ResticFailed, id="server"
        ),
        pytest.param("connection refused\nFatal: repository contains errors", ResticFailed, id="outage"),
        pytest.param("Fatal: wrong password or no key found", ResticFailed, id="password"),
    ],
)
def test_a_check_distinguishes_damage_from_other_failures(errors, expected):
    restic = Mock(run=Mock(side_effect=ResticFailed("failed", errors, "")))
    with pytest.raises(expected):
        transfer.check(restic, 0, 1)


def test_a_fetched_backup_is_durable_before_it_gets_its_name(tmp_path, monkeypatch):
    node = Node(tmp_path, "node-1", tmp_path / "backups")
    node.write("/file", b"content")
    original = node.backup()[1]

    def run(command, *_):
        if command == "restore":
            shutil.copytree(original, tmp_path / "fetching/id1", dirs_exist_ok=True)
        return '{"total_size": 7}'

    monkeypatch.setattr(syncfs, "file_system_type", lambda _: "fuse")
    with DiskCalls(tmp_path) as calls:
        backup = fetch(Mock(run=run), snapshots(read_manifest(original))[0], tmp_path, Keyring())
    assert ("fsync", "fetching/id1/metadata.jsonl") in calls.seen
    assert calls.of("fsync", "rename")[-3:] == [("fsync", "fetching/id1"), ("rename", backup.name), ("fsync", ".")]
