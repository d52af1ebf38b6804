"""
The quotas of directories, and the accounts to which a file is charged.

An *account* is a directory's ID, or a user's name after :data:`USER_PREFIX`.

A directory's *child quota* supplies the limits that its immediate subdirectories do not set themselves. It is
stored only in that directory, so it costs nothing per subdirectory.
"""

from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache

import msgspec

from callfs import paths
from callfs.errors import BadRequest
from callfs.metadata.records import RecordKind, key_part
from callfs.metadata.system_attributes import CHILD_QUOTA, LIMITED_AT, QUOTA, WRITER, with_attribute
from callfs.model import ROOT_INODE, Inode, Quota

MAX_LIMIT = 2**53 - 1
"""The largest integer that all JSON parsers represent exactly."""

NO_QUOTA = Quota()
GRACE_PERIOD = 86_400 * 1_000_000
"""For how long a new or lower limit purges no history, so that a mistake can be corrected."""
USER_PREFIX = "@"
NEW_DIRECTORY = "new"
"""The account of a directory that a command has yet to create. It has no files."""

CHILD_QUOTAS = RecordKind("job/child-quota", Quota)
"""The index of the child quotas, named by the IDs of their directories. A record can outlast its directory."""

_decode = lru_cache(maxsize=256)(msgspec.json.Decoder(Quota).decode)


class Totals(msgspec.Struct, frozen=True, array_like=True):
    """The number and total size of some files, or a change in them."""

    files: int = 0
    bytes: int = 0

    def __add__(self, other: Totals) -> Totals:
        return Totals(self.files + other.files, self.bytes + other.bytes)

    def __neg__(self) -> Totals:
        return Totals(-self.files, -self.bytes)


NOTHING = Totals()

Usage = dict[str, Totals | None]
"""The totals of some accounts. ``None`` means that they are being recounted, which suspends the account's quota."""


class Shortfall(msgspec.Struct, frozen=True, array_like=True):
    """
    The amount, in ``bytes`` or ``files``, by which a write would exceed the allowance of a user's history.

    :param has_content: whether the write is being published. Until then, nothing may be purged for it.
    """

    user: str
    is_shared: bool
    unit: str
    amount: int
    has_content: bool = False


@lru_cache(maxsize=1024)
def user_account(user: str) -> str:
    """Return the account of a user."""
    return USER_PREFIX + key_part(user)


def changed_quota(quota: Quota, limits: Mapping[str, int | None]) -> Quota:
    """
    Return a quota with some limits replaced. ``None`` removes a limit.

    :raises callfs.errors.BadRequest: a limit is unknown or out of range.
    """
    for name, limit in limits.items():
        if name not in Quota.__struct_fields__:
            raise BadRequest(f"a quota has no limit {name[:64]!r}; use bytes or files")
        if not 0 <= (limit or 0) <= MAX_LIMIT:
            raise BadRequest(f"a quota's {name} must be from 0 to {MAX_LIMIT}, or null for no limit")
    return msgspec.structs.replace(quota, **limits)


def limits_of(quota: Quota) -> dict[str, int]:
    """Return the limits that are set, by their unit: ``bytes`` or ``files``."""
    return {unit: limit for unit, limit in msgspec.structs.asdict(quota).items() if limit is not None}


def is_lower(new: Quota, old: Quota) -> bool:
    """Return whether a quota has a limit that another lacks, or has with a higher value."""
    before = limits_of(old)
    return any(unit not in before or limit < before[unit] for unit, limit in limits_of(new).items())


def has_new_limit(directory: Inode, at: int) -> bool:
    """Return whether a directory with a child quota, or its child, is in the grace period of a limit."""
    text = directory.headers.get(LIMITED_AT) if directory.headers else None
    return text is not None and at < int(text) + GRACE_PERIOD


def own_quota(directory: Inode) -> Quota:
    """Return the quota that is set on a directory itself."""
    text = directory.headers.get(QUOTA) if directory.headers else None
    return NO_QUOTA if text is None else _decode(text)


def with_quota(directory: Inode, quota: Quota) -> Inode:
    """Return the directory with its quota replaced."""
    return with_attribute(directory, QUOTA, None if quota == NO_QUOTA else msgspec.json.encode(quota).decode())


def child_quota(directory: Inode) -> Quota:
    """Return the quota that a directory gives to each of its subdirectories."""
    text = directory.headers.get(CHILD_QUOTA) if directory.headers else None
    return NO_QUOTA if text is None else _decode(text)


def with_child_quota(directory: Inode, quota: Quota) -> Inode:
    """Return the directory with its child quota replaced."""
    return with_attribute(
        directory, CHILD_QUOTA, None if quota == NO_QUOTA else msgspec.json.encode(quota).decode()
    )


def has_child_quota(directory: Inode) -> bool:
    """Return whether a directory gives a quota to its subdirectories."""
    return directory.headers is not None and CHILD_QUOTA in directory.headers


def quota_in(parent: Inode | None, entry: Inode) -> Quota:
    """Return the quota of an entry: its own limits, and for the others those of its parent's child quota."""
    own = own_quota(entry)
    if parent is None or not has_child_quota(parent) or not entry.is_directory or paths.is_hidden(entry.path):
        return own
    return msgspec.structs.replace(child_quota(parent), **limits_of(own))


def quotas_along(chain: Sequence[Inode], path: str) -> Iterator[tuple[Sequence[Inode], Quota]]:
    """
    Yield each quota along a path, topmost first, after the part of the chain that ends at its directory.

    A missing ancestor has a quota if the last inode has a child quota. Its ID is then :data:`NEW_DIRECTORY`.

    :param chain: the existing inodes along ``path``, root first.
    """
    parent = None
    for length, inode in enumerate(chain, 1):
        if (inode.headers or parent) and (quota := quota_in(parent, inode)) != NO_QUOTA:
            yield chain[:length], quota
        parent = inode if has_child_quota(inode) else None
    if parent is not None and paths.depth(path) > len(chain):
        name = path[len(paths.subtree_start(parent.path)) :].partition("/")[0]
        new = msgspec.structs.replace(ROOT_INODE, id=NEW_DIRECTORY, path=paths.join(parent.path, name))
        yield (*chain, new), child_quota(parent)


def writer_of(file: Inode) -> str | None:
    """Return the user who wrote a file's content, or ``None`` if it is charged to the owner."""
    return file.headers.get(WRITER) if file.headers else None


def charged_user(file: Inode) -> str:
    """Return the user against whose quota a file counts."""
    return writer_of(file) or file.owner


def charged_to(file: Inode, user: str) -> Inode:
    """Return the file with its content charged to ``user``."""
    writer = None if user == file.owner else user
    return file if writer == writer_of(file) else with_attribute(file, WRITER, writer)
