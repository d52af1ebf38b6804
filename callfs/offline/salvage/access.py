"""
Selects the links, accounts and other records of a salvaged store. Functions block.

A key, password, group membership, link or webhook that is only in the backup may have been revoked since, so it
never comes back. Such a user comes back disabled, which keeps anybody else from getting the name and its files.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import filterfalse
from typing import Any

import msgspec
from msgspec.structs import replace

from callfs.fs.webhooks.records import HOOKS
from callfs.metadata.accounts import GROUPS, IDENTITIES, KEYS, REMOVED_USERS, USERS, Group, Key, User, is_oidc_group
from callfs.metadata.buckets.settings import BUCKET_SETTINGS
from callfs.metadata.buckets.versioning import NULL_POSITIONS, VERSIONS, add_version
from callfs.metadata.configured_users import CONFIGURED_USERS
from callfs.metadata.export.reader import record_problem
from callfs.metadata.export_format import LinkRecord, TableRecord
from callfs.metadata.records import RecordKind, key_problem
from callfs.metadata.sql.rows import link_from_row
from callfs.metadata.sqlite.rows import with_inode_id
from callfs.model import ROOT_INODE_ID, LinkKind
from callfs.offline.salvage.remains import Remains
from callfs.offline.salvage.tree import SalvagedTree

_INVALID = (ValueError, msgspec.DecodeError)
_KINDS: tuple[RecordKind[Any], ...] = (
    USERS,
    KEYS,
    GROUPS,
    IDENTITIES,
    REMOVED_USERS,
    CONFIGURED_USERS,
    VERSIONS,
    HOOKS,
)
_LOCKS = ("lock/", "locks-of/")
_HARMLESS = (GROUPS.prefix, REMOVED_USERS.prefix, CONFIGURED_USERS.prefix)
"""The kinds that give no access and delete nothing, even if they are outdated."""


def salvaged_links(remains: Remains, tree: SalvagedTree, lose: Callable[[str], None]) -> Iterator[LinkRecord]:
    """Yield the links that reach nothing that they did not reach before."""
    for row in remains.rows("links"):
        with suppress(*_INVALID):
            link = link_from_row(with_inode_id(row))
            if tree.is_removed(link.inode_id):
                continue
            target = None if remains.doubt else tree.in_place(link.inode_id)
            # An administrator's link to a directory also reaches the closed entries that were added to it.
            may_have_grown = tree.has_gaps or (tree.has_recovered and link.inode_id == ROOT_INODE_ID)
            is_wider = may_have_grown and link.terms.kind is LinkKind.FOLDER
            fits = target is not None and target.is_directory == (link.terms.kind is not LinkKind.FILE)
            if fits and not is_wider and record_problem(record := LinkRecord(link=link)) is None:
                yield record
                continue
        lose(f"lost: a link of {row[2]}")


def salvaged_records(remains: Remains, tree: SalvagedTree, lose: Callable[[str], None]) -> Iterator[TableRecord]:
    """Yield the rows of the record table. WebDAV locks are released."""
    accounts: dict[str, Any] = {}
    outdated: dict[str, Any] = {}
    has_gaps = "records" in remains.incomplete
    for key, data in remains.rows("records"):
        try:
            value = _decode(key, data)
        except _INVALID:
            has_gaps = True
            lose(f"lost: the record {key}")
            continue
        if remains.doubt:
            if key.startswith((USERS.prefix, *_HARMLESS)):
                outdated[key] = value
        elif key.startswith((USERS.prefix, KEYS.prefix, IDENTITIES.prefix, *_HARMLESS)):
            accounts[key] = value
        elif key.startswith(VERSIONS.prefix):
            if not tree.has_gaps if value.file is None else tree.in_place(value.file.id) is not None:
                yield from (TableRecord(key=each.key, value=each.new or b"") for each in add_version(value))
        elif not key.startswith((NULL_POSITIONS.prefix, *_LOCKS)):
            yield TableRecord(key=key, value=data)
    for key, data in remains.rows("saved_records") if has_gaps else ():
        if key.startswith((USERS.prefix, *_HARMLESS)):
            outdated.setdefault(key, _decode(key, data))
        elif key.startswith((HOOKS.prefix, BUCKET_SETTINGS.prefix)) and not remains.find("records", key):
            lose(f"lost, or removed since the backup: the record {key}")
    for key, value in _consistent_accounts(accounts, outdated, lose).items():
        yield TableRecord(key=key, value=msgspec.msgpack.encode(value))


def _decode(key: str, data: bytes) -> Any:
    if (problem := key_problem(key)) is not None:
        raise ValueError(problem)
    for kind in _KINDS:
        if key.startswith(kind.prefix):
            return kind.decode([(key, data)])[0].value
    return msgspec.msgpack.decode(data)


def _consistent_accounts(
    current: dict[str, Any], outdated: dict[str, Any], lose: Callable[[str], None]
) -> dict[str, Any]:
    """Return the records of the accounts by key, such that every user has exactly the keys that it lists."""
    result = {key: value for key, value in (outdated | current).items() if key.startswith(_HARMLESS)}
    for key, found in (outdated | current).items():
        if not isinstance(found, User):
            continue
        name = key.removeprefix(USERS.prefix)
        if key in current:
            user = replace(found, keys=tuple(each for each in found.keys if KEYS.prefix + each in current))
            for key_id in sorted(set(found.keys) - set(user.keys)):
                lose(f"lost: the key {key_id} of the user {name}")
        elif found.configured_on is not None:
            lose(f"lost: the groups, quota and stored keys of the user {name}")
            continue
        else:
            user = User(id=found.id, created_at=found.created_at, quota=found.quota, identity=found.identity)
            user = replace(user, display_name=found.display_name, is_disabled=True, is_restricted=True)
            lose(f"disabled and restricted, without keys, password and groups: the user {name}")
        result[key] = user
        result.update((KEYS.prefix + each, current[KEYS.prefix + each]) for each in user.keys)
        for group in filterfalse(is_oidc_group, user.groups):
            result.setdefault(GROUPS.prefix + group, Group(user.created_at))
        if user.identity is not None and (
            key in current or IDENTITIES.prefix + user.identity.record_name not in result
        ):
            result[IDENTITIES.prefix + user.identity.record_name] = name
    names = {
        each.user if isinstance(each, Key) else each for each in current.values() if isinstance(each, Key | str)
    }
    for name in sorted(each for each in names if USERS.prefix + each not in result):
        result.setdefault(REMOVED_USERS.prefix + name, 0)
        lose(f"lost: the user {name}")
    return result
