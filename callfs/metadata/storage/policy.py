"""The storage policy of a directory. Each field is inherited from the nearest ancestor that sets it."""

import re
from collections.abc import Iterable
from functools import lru_cache

import msgspec
from msgspec.structs import asdict, replace

from callfs.errors import BadRequest
from callfs.metadata.storage.stored import COPIES, S3, Goal, shard_counts
from callfs.metadata.system_attributes import INHERITED_STORAGE, STORAGE_POLICY, with_attribute
from callfs.model import MAX_SHARDS, ErasurePlacement, Inode

MAX_SURVIVE = 7
MAX_SHARDS_FROM = 1 << 50
MAX_S3_AFTER = 100 * 366 * 24 * 3600
DEFAULT_MIN_SURVIVE = 1
DEFAULT_SHARDS_FROM = 16 * 1024 * 1024
NO_SHARDS = "none"
"""The value of ``shards`` that selects whole copies, whatever an ancestor or the configuration says."""

_PROFILE = re.compile(r"[1-9][0-9]{0,2}\+[1-9][0-9]{0,2}")


class StoragePolicy(msgspec.Struct, frozen=True, omit_defaults=True):
    """
    A storage policy. ``None`` means that a field is not set.

    :param survive: the number of zones that a file should be able to lose.
    :param min_survive: the number that a write must reach before it is acknowledged.
    :param shards: an erasure profile such as ``4+2``, or :data:`NO_SHARDS`.
    :param shards_from: the size in bytes from which files are erasure-coded.
    :param s3_after: the age in seconds at which content moves to S3, or 0 for never.
    """

    survive: int | None = None
    min_survive: int | None = None
    shards: str | None = None
    shards_from: int | None = None
    s3_after: int | None = None

    def over(self, inherited: StoragePolicy) -> StoragePolicy:
        """Return this policy, with the fields that it does not set taken from ``inherited``."""
        return replace(inherited, **{name: value for name, value in asdict(self).items() if value is not None})

    def check(self) -> None:
        """
        Validate the fields.

        :raises callfs.errors.BadRequest: a value is out of range.
        """
        limits = {
            "survive": MAX_SURVIVE,
            "min_survive": MAX_SURVIVE,
            "shards_from": MAX_SHARDS_FROM,
            "s3_after": MAX_S3_AFTER,
        }
        for name, maximum in limits.items():
            if not 0 <= (getattr(self, name) or 0) <= maximum:
                raise BadRequest(f"{name} must be from 0 to {maximum}")
        if self.survive is not None and (self.min_survive or 0) > self.survive:
            raise BadRequest("min_survive must not exceed survive")
        if self.shards is None or self.shards == NO_SHARDS:
            return
        if _PROFILE.fullmatch(self.shards) is None or sum(shard_counts(self.shards) or ()) > MAX_SHARDS:
            raise BadRequest(
                f"shards must be {NO_SHARDS}, or data+parity such as 4+2 with at most {MAX_SHARDS} in total"
            )

    def goal(self, current: Goal, size: int, age: int = 0) -> Goal:
        """
        Return a file's goal under this policy.

        :param current: the file's goal so far, which supplies the pins and whatever the policy does not set.
        :param age: the age of the content in microseconds.
        """
        form = current.form if current.is_pinned or current.form == S3 else self._form(current.form, size, age)
        if (current.survive, current.form) == (self.survive, form):
            return current
        return replace(current, survive=self.survive, form=form)

    def _form(self, current: str, size: int, age: int) -> str:
        if self.s3_after and age >= self.s3_after * 1_000_000:
            return S3
        if self.shards is None:
            return current
        counts = shard_counts(self.shards)
        if counts is None:
            return COPIES
        smallest = DEFAULT_SHARDS_FROM if self.shards_from is None else self.shards_from
        return self.shards if smallest <= size <= ErasurePlacement.fitting(*counts).max_size else current

    def goal_of_write(self, requested: Goal, replaced: Goal | None, size: int) -> Goal:
        """
        Return the goal of new content. Pins survive an overwrite and coded files stay coded.

        :param requested: the client's pins, and what the configuration of the receiving node selects.
        :param replaced: the goal of the overwritten content.
        """
        if replaced is not None and not requested.is_pinned:
            counts = shard_counts(replaced.form)
            if replaced.is_pinned or (counts and size <= ErasurePlacement.fitting(*counts).max_size):
                requested = replace(replaced, replica=requested.replica)
        return self.goal(requested, size)


NO_POLICY = StoragePolicy()
NEW_STORE_POLICY = StoragePolicy(survive=1)
"""The policy of the root of a new store. An upgraded store has none until an administrator sets one."""

_decode = lru_cache(maxsize=256)(msgspec.json.Decoder(StoragePolicy).decode)


def own_policy(directory: Inode) -> StoragePolicy:
    """Return the fields that a directory sets itself."""
    text = directory.headers.get(STORAGE_POLICY) if directory.headers else None
    return NO_POLICY if text is None else _decode(text)


def with_policy(directory: Inode, policy: StoragePolicy, attribute: str = STORAGE_POLICY) -> Inode:
    """Return the directory with its own fields replaced."""
    return with_attribute(
        directory, attribute, None if policy == NO_POLICY else msgspec.json.encode(policy).decode()
    )


def policy_of(chain: Iterable[Inode]) -> StoragePolicy:
    """Return the policy in effect at the end of a chain of inodes, root first."""
    policy = NO_POLICY
    for inode in chain:
        if headers := inode.headers:
            if INHERITED_STORAGE in headers:
                policy = _decode(headers[INHERITED_STORAGE]).over(policy)
            if (own := own_policy(inode)) is not NO_POLICY:
                policy = own if policy is NO_POLICY else own.over(policy)
    return policy
