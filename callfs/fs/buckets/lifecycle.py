"""The lifecycle rules of buckets: what they match, when they are due, and how they are stored."""

import math
import zlib
from collections.abc import Sequence

import msgspec

from callfs.fs.context import FileContext
from callfs.metadata.buckets.settings import BUCKET_SETTINGS, SetBucketSetting, record_name, setting_names
from callfs.metadata.buckets.times import object_time
from callfs.metadata.buckets.versioning import DAY
from callfs.metadata.decisions.buckets.directories import is_prunable, without_marker
from callfs.metadata.history.lineage import stay_of
from callfs.metadata.history.periods import current_since
from callfs.metadata.user_attributes import tags_in
from callfs.model import Inode, Principal

SETTING = "lifecycle"
_CACHE_SECONDS = 1.0


class Filter(msgspec.Struct, frozen=True, omit_defaults=True):
    """
    The conditions that an object must all meet. The sizes are exclusive bounds.

    :param form: how the client wrote it: ``Prefix`` without a filter, a ``Filter``, or a filter with ``And``.
    :param slashes: the leading slashes that the client wrote before the prefix. No key has them.
    """

    form: str = "Filter"
    prefix: str | None = None
    tags: dict[str, str] = {}
    larger_than: int | None = None
    smaller_than: int | None = None
    slashes: str = ""

    def matches(self, key: str, file: Inode | None = None) -> bool:
        """Return whether a file matches. Without one, it stands for something empty that has no tags."""
        size = 0 if file is None else file.size
        return (
            key.startswith(self.prefix or "")
            and (self.larger_than is None or size > self.larger_than)
            and (self.smaller_than is None or size < self.smaller_than)
            and (not self.tags or (file is not None and self.tags.items() <= tags_in(file.headers).items()))
        )


class Rule(msgspec.Struct, frozen=True, omit_defaults=True):
    """
    A lifecycle rule. ``None`` means that it lacks an action.

    :param days: the age at which the current version expires. ``date`` is the alternative, a timestamp.
    :param removes_markers: whether a delete marker expires as soon as no version is behind it.
    :param noncurrent_days: how long after being superseded a version expires.
    :param newer_noncurrent: the number of noncurrent versions that stay regardless.
    :param upload_days: the age at which a multipart upload is aborted.
    """

    id: str
    filter: Filter
    is_enabled: bool = True
    days: int | None = None
    date: int | None = None
    removes_markers: bool | None = None
    noncurrent_days: int | None = None
    newer_noncurrent: int | None = None
    upload_days: int | None = None


class Lifecycle(msgspec.Struct, frozen=True):
    """
    A bucket's configuration.

    :param transition_minimum: a setting for transitions, which clients send by default and expect to read back.
    :param user: who set it. The rules apply with this user's current permissions.
    :param account_id: distinguishes a stored user from a later one with the same name.
    :param key_id: the stored key that set it. The rules stop when it is revoked or expires.
    """

    rules: tuple[Rule, ...]
    transition_minimum: str
    user: str
    account_id: str | None
    key_id: str | None = None

    @classmethod
    def decode(cls, data: bytes) -> Lifecycle:
        """Decode the value of the setting."""
        return msgspec.msgpack.decode(zlib.decompress(data), type=cls)

    @property
    def enabled(self) -> list[Rule]:
        """The rules that are in effect."""
        return [rule for rule in self.rules if rule.is_enabled]


def due_at(start: int, days: int, day: int = DAY) -> int:
    """
    Return when a number of days has passed. As in Amazon S3, this is rounded up to the next midnight in UTC.

    :param day: the length of a day in microseconds. A shortened day has no midnight.
    """
    end = start + days * day
    return -(-end // DAY) * DAY if day == DAY else end


def expiry_of(rules: Sequence[Rule], key: str, file: Inode, day: int = DAY) -> tuple[int, Rule] | None:
    """Return when a current version or a directory's key expires, and the rule that is due first."""
    if file.is_directory and not is_prunable(without_marker(file)):
        return None  # it has settings of its own
    # A version that becomes current again keeps its time, but must not expire at once.
    start = max(object_time(file), current_since(file), stay_of(file).since, min(file.mtime, file.ctime))
    found = [
        (rule.date if rule.date is not None else due_at(start, rule.days or 0, day), rule)
        for rule in rules
        if (rule.days is not None or rule.date is not None) and rule.filter.matches(key, file)
    ]
    return min(found, key=lambda each: each[0], default=None)


class Lifecycles:
    """The lifecycle configurations of all buckets."""

    def __init__(self, context: FileContext) -> None:
        self._context = context
        self._cached: dict[str, Sequence[Rule]] = {}
        self._cached_until = -math.inf

    async def get(self, bucket: Inode) -> Lifecycle | None:
        """Return a bucket's configuration. No permissions are checked."""
        if SETTING not in setting_names(bucket):
            return None
        stored = await BUCKET_SETTINGS.read(self._context.metadata, record_name(SETTING, bucket.id))
        return None if stored is None else Lifecycle.decode(stored.value)

    async def put(
        self, principal: Principal, path: str, rules: Sequence[Rule], transition_minimum: str = ""
    ) -> None:
        """Replace a bucket's rules, or delete them all. See :class:`SetBucketSetting`."""
        context = self._context
        account_id = await context.users.account_id(principal.user)
        lifecycle = Lifecycle(tuple(rules), transition_minimum, principal.user, account_id, principal.key_id)
        value = zlib.compress(msgspec.msgpack.encode(lifecycle)) if rules else None
        command = SetBucketSetting(at=context.now(), principal=principal, path=path, name=SETTING, value=value)
        await context.background.shield(context.metadata.apply(command))
        self._cached = {}

    async def principal_of(self, lifecycle: Lifecycle) -> Principal | None:
        """Return the principal that applies the rules, or ``None`` if their user or key is no longer valid."""
        return await self._context.users.for_rules(lifecycle.user, lifecycle.account_id, lifecycle.key_id)

    def cached_rules(self, path: str) -> Sequence[Rule] | None:
        """Return the result of :meth:`recent_rules`, or ``None`` if that needs a lookup."""
        return self._cached.get(path) if self._context.clock.seconds() < self._cached_until else None

    async def recent_rules(self, path: str) -> Sequence[Rule]:
        """Return a bucket's enabled rules as of the last second, so that most requests need no lookup."""
        if (now := self._context.clock.seconds()) >= self._cached_until:
            self._cached, self._cached_until = {}, now + _CACHE_SECONDS
        cached = self._cached
        if path not in cached:
            bucket = await self._context.metadata.get(path)
            lifecycle = None if bucket is None else await self.get(bucket)
            cached[path] = () if lifecycle is None else lifecycle.enabled
        return cached[path]
