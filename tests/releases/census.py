"""
Lists the kinds of data that the code can store, and those that a sample has.

A kind is a line of text, such as ``record job/erase/*`` or ``command move``. The code's kinds come from its own
tables and types wherever it has any. The optional fields that decide which backup is kept or restored are kinds
too. For all other fields, see ``schemas.py``.
"""

import dataclasses
import json
import lzma
import os
import re
import sqlite3
import tempfile
import typing
from contextlib import closing
from fnmatch import fnmatchcase
from functools import cache
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace

import msgspec

import callfs
from callfs.cli.two_way import state as sync_state
from callfs.cli.two_way.disk import DATABASE
from callfs.cli.two_way.status import STATUS
from callfs.cluster.command_envelope import decode_request
from callfs.daemon import foreign_files
from callfs.formats import is_current
from callfs.fs.changes.position import Position
from callfs.jobs.maintenance import bucket_ranges, bucket_sweep, statistics
from callfs.jobs.notifications.receipts import Receipt
from callfs.locks.raft.commands import LockCommand
from callfs.metadata import export_format
from callfs.metadata.export_format import InodeRecord, TableRecord
from callfs.metadata.raft.codec import COMMAND_TYPES, decode_command
from callfs.metadata.raft.execute import METADATA
from callfs.metadata.records import RecordKind
from callfs.metadata.single_record import SingleRecord
from callfs.metadata.sqlite import queries
from callfs.metadata.sqlite.database_file import DatabaseFile
from callfs.metadata.system_attributes import DECLARATIONS
from callfs.migrations.raft.commands import convert
from callfs.offline import generation
from callfs.offline.lineage import Lineage
from callfs.raft.messages import Entry, EntryKind
from tests.support.archives import unpack

ABSENT = {
    "These need a node, a store or a backup of an earlier release.": [
        "attribute renamed-from",
        "command record_link_privacy",
        "field Seen.at",
        "record job/refused/*",
    ],
    "These have no content that a later process reads.": [
        "file root/adopt",
        "file root/held/*",
        "file root/lock",
        "object spill/*",
    ],
    "This caches the digests of the files that ``callfs fsck`` has recovered without one.": ["sync table measured"],
}
"""The kinds that no sample has, by the reason. ``schemas.json`` has the types of the commands and records."""

_RECORD_NAMES = {
    "fs.usage.records.DIRECTORIES": ["[0-9a-f]*"],
    "fs.usage.records.STATES": ["usage"],
    "fs.usage.records.TOTALS": ["in/*"],
    "fs.usage.records.USERS": ["@*"],
    "jobs.clock._SAVED": ["history"],
    "jobs.expiring_files._CURSORS": ["expiry-cursor"],
    "jobs.leases._HOLDERS": ["lifecycle-lease", "maintenance", "webhooks"],
    "jobs.lifecycle._STATES": ["lifecycle"],
    "jobs.maintenance.fsck_hold._HOLDS": ["hold"],
    "metadata.accounts.REVISIONS": ["accounts"],
    "offline.lineage._LINEAGES": ["lineage"],
}
"""The names of the records whose prefix has values of several types."""
_SHARED_PREFIXES = ("job/", "recovery/", "usage/")
_JOB_PROGRESS = {
    "bucket inventory": bucket_ranges.InventoryProgress,
    "bucket sweep": bucket_sweep._Progress,
    "lineages": int,
    "notifications": dict[str, Receipt],
    "scrub request": int,
    "staging_*": int,
    "statistics": statistics._Count,
    "sweep_*": int,
}
"""The types of the records below ``job/progress/``, which are declared at run time."""

_ATTRIBUTE_TYPES = {
    ":access": "grants.DirectoryAccess",
    ":edits": "metadata.history.authors.Edit",
    ":encryption": "metadata.storage.encryption.Encryption",
    ":history": "metadata.history.policy.HistoryPolicy",
    ":lineage": "metadata.history.lineage.Lineage",
    ":moved": "metadata.history.authors.LastMove",
    ":published": "publishing.Publication",
    ":quota": "metadata.quotas.Quota",
    ":retained": "metadata.history.items.Retained",
    ":retention": "metadata.buckets.versioning.ObjectLock",
    ":storage": "metadata.storage.policy.StoragePolicy",
    ":stored": "metadata.storage.stored.Stored",
    ":topology": "metadata.storage.topology.Topology",
    ":upload": "metadata.buckets.multipart.UploadState",
    ":versioning": "metadata.buckets.versioning.Versioning",
}
"""The attributes that hold JSON, with the type of their value or of its items."""

_FILES = {
    "root/.bucket-holds": "jobs.health.bucket_hold._Holds",
    "root/.failed-backup": "jobs.health.last_backup.ScheduledFailure",
    "root/.last-*-backup*": "jobs.health.last_backup.LastBackup",
    "root/.notifications": "jobs.notifications.receipts.Saved",
    "root/.offsite-backup-*": "jobs.health.offsite.OffsiteRecord",
    "root/.scheduled-backup": None,
    "root/.second-copy-*": "jobs.health.second_copy.SecondCopy",
    "root/identity.json": "backends.localfs.identity.Identity",
    "root/thumbnail-cache.sqlite3": None,
    "root/uploads/*.log": None,
    "root/uploads/results/*": None,
    **{f"root/{name}/*": None for name in foreign_files._OWN_DIRECTORIES if not name.endswith(".new")},
    **{f"root/{name}": None for name in foreign_files._OWN_FILES if not name.endswith(".new")},
    "raft/log.sqlite3": None,
    "raft/snapshots/*": None,
    "raft/state/*": None,
    "recovery.key": None,
    "recovery.json": "cli.setup.recovery_file.RecoveryFile",
    "servers.json": "client.servers.Server",
    STATUS: "cli.two_way.status.Status",
    f"*Z/{generation.MANIFEST}": "offline.generation.About",
    f"*Z/{generation.SOURCE}": "offline.lineage.Seen",
    **{f"*Z/{getattr(generation, name)}": None for name in ("METADATA", "IDENTITY", "SECRETS", "DAMAGE_MARK")},
    f"*Z/{generation.BLOBS}/*": None,
    "*Z/settings-*": None,
    "verify-*.position": None,
}
"""The patterns for the ends of paths, with the type of a file that holds JSON, or of its items."""

_OBJECTS = {
    "aside/*": None,
    "blobs/*": None,
    "callfs-claim": "jobs.bucket.claim.Claim",
    "callfs-store": "backends.s3.bucket_identity.StoreMark",
    "callfs-witness": "jobs.rewinds.witness.Witness",
    "spill/*": None,
    "sums/*": None,
}
"""The same for the keys in a bucket."""

_NESTED_TYPES = {
    "blob label": "backends.localfs.labels.Label",
    "lifecycle rules": "fs.buckets.lifecycle.Lifecycle",
    "Raft entry": "raft.messages.Entry",
    "Raft membership": "raft.membership.Membership",
    "Raft request": "cluster.command_envelope.Request",
    "saved secrets": "offline.saved_secrets.SavedSecrets",
    "saved settings": "offline.saved_settings.SavedSettings",
    "shard label": "backends.localfs.labels.ShardLabel",
    "upload note": "fs.uploads.plan.UploadPlan",
}
"""The types of the values that are part of the kinds above."""
_BACKUP_TYPES = (generation.About, Lineage)

_COMMANDS = (*COMMAND_TYPES, *typing.get_args(LockCommand))
_SOURCE = Path(callfs.__file__).parent
_DROPPED_RECORDS = {"job/level"}
"""The keys of the records that the upgrade of a store deletes."""
_ROW = re.compile(r"callfs_(?:fs_)?records VALUES \('((?:[^']|'')*)', '\\x([0-9a-f]*)'\);")


def _named(name):
    module, _, attribute = name.rpartition(".")
    return getattr(import_module(f"callfs.{module}"), attribute)


@cache
def _record_types():
    """Return the pattern of each kind of record, with the type of its values."""
    found = [("layout/*", None)]  # An index, whose keys the stores compute.
    for path in sorted(_SOURCE.rglob("*.py")):
        source, module = path.read_text(), ".".join(path.relative_to(_SOURCE).with_suffix("").parts)
        for variable in re.findall(r"^(\w+)\b.* = (?:SingleRecord\(\s*)?RecordKind\(", source, re.MULTILINE):
            kind, names = _named(name := f"{module}.{variable}"), ["*"]
            if isinstance(kind, SingleRecord):
                kind, names = kind.kind, [kind.name]
            elif kind.prefix in _SHARED_PREFIXES:
                assert name in _RECORD_NAMES, f"add the names of the records in {name} to _RECORD_NAMES"
                names = _RECORD_NAMES[name]
            assert isinstance(kind, RecordKind)
            found += [(kind.prefix + each, kind._decode.__self__.type) for each in names]
        for name in re.findall(r'(?:StoredProgress|_rare_job)\([^()"]*"([^"]+)"', source):
            pattern = re.sub(r"\{.*", "*", name)
            assert pattern in _JOB_PROGRESS, f"add {pattern!r} to _JOB_PROGRESS"
            found.append((f"job/progress/{pattern}", _JOB_PROGRESS[pattern]))
    return found


def _optional_fields(cls):
    """Yield the kind, the name and the default of each optional field of a class."""
    for field in msgspec.inspect.type_info(cls).fields:
        if not field.required:
            default = msgspec.UNSET if field.default is msgspec.NODEFAULT else field.default
            yield f"field {cls.__name__}.{field.name}", field.name, default


def _possible_fields(info):
    """Yield the optional fields of a type from :mod:`msgspec.inspect`, at all depths."""
    if hasattr(info, "fields"):
        yield from (kind for kind, _, _ in _optional_fields(info.cls))
    parts = [field.type for field in getattr(info, "fields", ())]
    for part in (*parts, *getattr(info, "types", ()), *([info.item_type] if hasattr(info, "item_type") else ())):
        yield from _possible_fields(part)


def _used_fields(value):
    """Yield the optional fields that differ from their defaults in a value, at all depths."""
    if isinstance(value, msgspec.Struct) or dataclasses.is_dataclass(value) or hasattr(value, "_fields"):
        yield from (
            kind for kind, name, default in _optional_fields(type(value)) if getattr(value, name) != default
        )
    if isinstance(value, msgspec.Struct):
        value = msgspec.structs.astuple(value)
    for each in value if isinstance(value, tuple) else ():
        yield from _used_fields(each)


def _sync_tables(store):
    return sync_state.State(store, flush=None)._tables


def stored_types():
    """Return the type of the stored values of each kind that has one."""
    types = {f"record {pattern}": value_type for pattern, value_type in _record_types() if value_type}
    types |= {f"row {each.__struct_config__.tag}": each for each in export_format.GROUPS}
    types |= {f"command {each.__struct_config__.tag}": each for each in _COMMANDS}
    types |= {f"sync table {name}": row_type for name, row_type in sync_state._ROW_TYPES.items()}
    for label, table in (
        ("attribute ", _ATTRIBUTE_TYPES),
        ("file ", _FILES),
        ("object ", _OBJECTS),
        ("", _NESTED_TYPES),
    ):
        types |= {label + name: _named(value_type) for name, value_type in table.items() if value_type}
    return types


def _writable():
    kinds = {f"record {pattern}" for pattern, _ in _record_types()}
    kinds |= {f"attribute {name}" for name in DECLARATIONS}
    kinds |= {f"row {each.__struct_config__.tag}" for each in export_format.GROUPS}
    kinds |= {f"command {each.__struct_config__.tag}" for each in _COMMANDS}
    kinds |= {f"file {pattern}" for pattern in _FILES}
    kinds |= {f"object {pattern}" for pattern in _OBJECTS}
    kinds |= {f"sync table {name}" for name in _sync_tables(SimpleNamespace(load=lambda _: ()))}
    return kinds.union(*(_possible_fields(msgspec.inspect.type_info(each)) for each in _BACKUP_TYPES))


def _in_row(key, data):
    matches = [each for each in _record_types() if key.startswith(each[0][:3]) and fnmatchcase(key, each[0])]
    assert matches, f"the code has no type for the record {key!r}"
    for pattern, value_type in matches:
        yield f"record {pattern}"
        if value_type and isinstance(value := msgspec.msgpack.decode(data, type=value_type), Lineage | Position):
            yield from _used_fields(value)


def _in_records(records):
    for record in records:
        yield f"row {record.__struct_config__.tag}"
        if isinstance(record, TableRecord):
            yield from _in_row(record.key, record.value)
        elif isinstance(record, InodeRecord):
            for name in record.inode.headers or ():
                prefix = name[: name.find(":", 1) + 1]  # of a tag, or of user metadata
                yield from (f"attribute {each}" for each in (name, prefix) if each in DECLARATIONS)


def _in_database(path):
    records = []
    DatabaseFile(path, read_only=False, busy_seconds=1.0).prepare(os.urandom)
    with closing(sqlite3.connect(path, isolation_level=None)) as database:
        queries.export(database, records.extend)
        records += [TableRecord(key=key, value=value) for key, value in database.execute("SELECT * FROM records")]
    return _in_records(records)


def _in_export(path):
    return _in_records(map(msgspec.json.Decoder(export_format.Record).decode, path.read_bytes().splitlines()[1:-1]))


def _in_raft_log(path):
    with closing(sqlite3.connect(path)) as database:
        runs = [
            msgspec.msgpack.decode(data, type=list[Entry])
            for (data,) in database.execute("SELECT entries FROM runs")
        ]
        (version,) = database.execute("PRAGMA user_version").fetchone()
    entries = [each for run in runs for each in run]
    if not is_current(version):
        entries = [convert(each).entry for each in entries]
    for entry in (each for each in entries if each.kind == EntryKind.COMMAND):
        request = decode_request(entry.data)
        if not request.client:  # a client's registration
            continue
        part, data = request.command[:1], request.command[1:]
        commands = (
            [decode_command(data)] if part == METADATA else msgspec.msgpack.decode(data, type=list[LockCommand])
        )
        yield from (f"command {each.__struct_config__.tag}" for each in commands)


def _in_sync_state(path):
    with closing(sync_state.Database(str(path))) as database:
        return [f"sync table {name}" for name, table in _sync_tables(database).items() if table]


def _in_bucket(path):
    keys = [key.removeprefix("store/") for key in json.loads(path.read_text())]
    return (f"object {pattern}" for pattern in _OBJECTS if any(fnmatchcase(key, pattern) for key in keys))


def _in_manifest(path):
    return _used_fields(msgspec.json.decode(path.read_bytes(), type=generation.About))


_READERS = {
    "*/callfs.sqlite3": _in_database,
    "*/raft/state/*.sqlite3": _in_database,
    "*/raft/log.sqlite3": _in_raft_log,
    "*/export.jsonl": _in_export,
    f"*/{DATABASE}": _in_sync_state,
    "*/bucket.json": _in_bucket,
    f"*Z/{generation.MANIFEST}": _in_manifest,
}


def _in_directory(directory):
    for path in [each for each in directory.rglob("*") if each.is_file()]:
        yield from (f"file {pattern}" for pattern in _FILES if fnmatchcase(str(path), f"*/{pattern}"))
        for pattern, read in _READERS.items():
            if fnmatchcase(str(path), pattern):
                yield from read(path)


def _found_in(sample):
    kinds = set()
    for archive in sample.rglob("*.tar.xz"):
        with tempfile.TemporaryDirectory() as directory:
            unpack(archive, Path(directory))
            kinds.update(_in_directory(Path(directory)))
    for dump in sample.rglob("postgres.sql.xz"):
        for key, value in _ROW.findall(lzma.decompress(dump.read_bytes()).decode()):
            if key not in _DROPPED_RECORDS:
                kinds.update(_in_row(key.replace("''", "'"), bytes.fromhex(value)))
    return kinds


def missing_from(sample):
    """Return the kinds that the code can store and the directory of a sample lacks, apart from :data:`ABSENT`."""
    writable, found = _writable(), _found_in(sample)
    absent = {kind for kinds in ABSENT.values() for kind in kinds}
    assert not (stale := absent - (writable - found)), f"remove {sorted(stale)} from ABSENT"
    return writable - found - absent
