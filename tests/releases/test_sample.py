"""The newest sample has every kind of data, and today's types read all values that the releases' types allowed."""

import enum
import json
from typing import NamedTuple

import msgspec
import pytest

from callfs.offline.offsite.snapshots import parse_snapshots, tags_for
from tests.releases import census, schemas
from tests.releases.installation import DATA, archives
from tests.support.archives import unpack

UNRELEASED = {
    "attribute :closed-at",
    "attribute :expiry-restarted",
    "attribute :storage-expiry",
    "attribute :noncurrent-since",
    "attribute :ignored-mode",
    "attribute :limited-at",
    "attribute :outdated",
    "attribute :series",
    "attribute :sha256",
    "command release_lease",
    "command renew_lease",
    "command store_sha256",
    "field About.is_stand_in",
    "field About.keep",
    "field About.undecided",
    "record configured-user/*",
    "record job/due/*",
    "record job/due-at/*",
    "record job/ended-link/*",
    "record job/expiring/*",
    "record job/expiry-cursor",
    "record job/expiry-walk/*",
    "record job/history-rules/*",
    "record job/unhashed/*",
}
"""The kinds that are newer than the newest sample. Add a step that stores one before you list it here."""

CONVERTED = {
    "sync_state": [
        "cli.two_way.planning.values.BaseEntry is stored as an array, and its fields have other positions",
        "cli.two_way.planning.values.BaseEntry.inode is gone",
    ],
    "findings": [
        "jobs.maintenance.bucket_sweep._Outcome.alarm no longer allows "
        "['class', 'storage.finding_format.EncodedFinding']",
        "jobs.stored_alarms._Raised.finding was ['class', 'storage.finding_format.EncodedFinding'], and is "
        "['map', ['str'], ['any']]",
    ],
    "raft.commands": [
        "cluster.command_envelope.Request is stored as an array, and its fields have other positions",
        "cluster.command_envelope.Request.version is gone",
        "raft.membership.Member is stored as an array, and its fields have other positions",
        "raft.membership.Member.version is gone",
        "command activate is gone",
        "command consume_link is gone",
        "command postpone_replication is gone",
        "command queue_repair is gone",
        "metadata.buckets.multipart.CompleteUpload.replicate is gone",
        "metadata.buckets.multipart.CompleteUpload.succeeds is gone",
        "metadata.buckets.multipart.PutPart.replicate is gone",
        "metadata.buckets.multipart.PutPart.succeeds is gone",
        "metadata.commands.CreateFile.replicate is gone",
        "metadata.commands.CreateFile.succeeds is gone",
        "metadata.commands.PutFile.replicate is gone",
        "metadata.commands.PutFile.succeeds is gone",
        "metadata.commands.RegisterInstance.initial_keep is gone",
        "metadata.commands.Relocate.replicate is gone",
        "metadata.commands.SetDirectory.sharing is gone",
        "metadata.decisions.history.unfinished.KeepUnfinished.replicate is gone",
        "metadata.decisions.history.unfinished.KeepUnfinished.succeeds is gone",
    ],
    "exports": [
        "metadata.export_format.ReplicationRecord has another tag",
        "metadata.export_format.ReplicationRecord.inode is new and required",
        "metadata.export_format.ReplicationRecord.replication is gone",
        "row replication is gone",
    ],
    "stores.changes": ["record job/level is gone", "record replacing/* is gone"],
    None: [
        "metadata.history.early_purges.EarlyPurges.fresh_at is gone",
        "metadata.interfaces.StoreStatistics.repairs is gone",
        "metadata.interfaces.StoreStatistics.replications is gone",
        "metadata.storage.topology.NodeReport.level is gone",
    ],
}
"""
The deliberate changes of stored types, by the module of ``callfs.migrations`` that converts the old values.

Those under ``None`` need no conversion, because decoding ignores the values and nothing needs them.
"""


def test_the_newest_sample_has_every_kind():
    newest = max(archive.number for archive in archives(3))
    assert census.missing_from(DATA / f"format-{newest}") == UNRELEASED


@pytest.mark.parametrize("file", sorted(DATA.glob("*/schemas.json")), ids=lambda file: file.parent.name)
def test_stored_types_stay_compatible(file):
    found = schemas.incompatibilities(json.loads(file.read_text()), schemas.describe(census.stored_types()))
    assert found == sorted(each for changes in CONVERTED.values() for each in changes)


@pytest.mark.parametrize("archive", sorted(DATA.glob("*/backup-lines.tar.xz")), ids=lambda file: file.parent.name)
def test_every_tag_of_a_snapshot_is_understood(archive, tmp_path):
    unpack(archive, tmp_path)
    listing = (tmp_path / "snapshots.json").read_text()
    understood = {each.id: set(tags_for(each)) for each in parse_snapshots(listing)}
    listing = listing.replace('"diverged-sequence=', '"sequence=')  # as callfs.migrations.backups converts it
    assert {each["id"]: set(each["tags"]) - understood[each["id"]] for each in json.loads(listing)} == {
        name: set() for name in understood
    }


def struct(*fields, **options):
    return msgspec.defstruct("Stored", fields, **options)


class Pair(NamedTuple):
    first: int
    second: int


ONE_COLOR, TWO_COLORS = enum.IntEnum("Color", "RED"), enum.IntEnum("Color", "RED GREEN")


@pytest.mark.parametrize(
    ("old", "new", "problem"),
    [
        (struct(("a", int)), struct(("a", int | None), ("b", int, 0)), None),
        (struct(("a", int), ("b", int)), struct(("b", int), ("a", int)), None),
        (ONE_COLOR, TWO_COLORS, None),
        (TWO_COLORS, ONE_COLOR, "no longer allows 2"),
        (int | None, int, "was ['none']"),
        (list[struct(("a", int, 0))], list[struct(("b", int, 0))], "a is gone"),
        (struct(("a", int, 0)), struct(("a", int, 1)), "another default"),
        (struct(("a", int, 0)), struct(("a", int)), "another default"),
        (struct(), struct(("a", int)), "new and required"),
        (struct(tag="put"), struct(tag="set"), "another tag"),
        (Pair, struct(("second", int), ("first", int), array_like=True), "other positions"),
    ],
)
def test_incompatible_changes_are_found(old, new, problem):
    found = schemas.incompatibilities(*(schemas.describe({"record": each}) for each in (old, new)))
    assert [problem in each for each in found] == [True] * bool(problem)
