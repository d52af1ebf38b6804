"""
What a bucket offers to clients without credentials, besides grants to ``anyone``.

A bucket stores a :class:`Publication` in its ``:published`` attribute. Like a grant, a publication stops at private
entries. Unlike a grant, it raises no user's level, so it reaches neither versions, nor the history, nor the feed.
"""

import enum
import fnmatch
import re
from functools import lru_cache

import msgspec

from callfs.model import Inode, Level, Principal

PUBLISHED_ATTRIBUTE = ":published"
ESCAPE = re.compile(r"\$\{([*?$])\}")

VISITOR = Principal("", is_restricted=True, level=Level.READ)
"""A client without credentials. Only grants to ``anyone`` apply to it."""
LISTER = msgspec.structs.replace(VISITOR, key_id="listing")
"""
A visitor who can also read every bucket that lists any keys. The caller must first check the prefix.

With a directory as its ``scope``, it needs no such check: it can read that only if everything in it is public.
"""


class Publishers(enum.StrEnum):
    """The users who may publish in a bucket. ``WRITERS`` adds the ACLs of the objects that a user may write."""

    ADMINISTRATORS = "administrators"
    MANAGERS = "managers"
    WRITERS = "writers"


class Ownership(enum.StrEnum):
    """A bucket's object ownership. ``ENFORCED`` disables ACLs. Its managers control all objects anyway."""

    WRITER = "ObjectWriter"
    PREFERRED = "BucketOwnerPreferred"
    ENFORCED = "BucketOwnerEnforced"


class PublicPolicy(msgspec.Struct, frozen=True, omit_defaults=True):
    """
    A bucket policy.

    :param downloads: the keys that can be downloaded, as patterns with the wildcards ``*`` and ``?``. In a pattern,
        ``${*}``, ``${?}`` and ``${$}`` stand for those characters.
    :param listings: the prefixes of the keys that can be listed.
    :param shows_location: whether it allows GetBucketLocation.
    :param document: the text that the client sent. It has no effect.
    """

    downloads: tuple[str, ...] = ()
    listings: tuple[str, ...] = ()
    shows_location: bool = False
    document: str = ""

    def allows_download(self, key: str) -> bool:
        """Return whether a key can be downloaded."""
        return _compile(self.downloads).match(key) is not None

    def allows_downloads_below(self, prefix: str) -> bool:
        """Return whether all keys with a prefix can be downloaded."""
        return _compile(tuple(each for each in self.downloads if each.endswith("*"))).match(prefix) is not None

    def exceeds(self, other: PublicPolicy) -> bool:
        """Return whether this policy may publish a key or a name that another does not."""
        patterns = set(self.downloads).difference(other.downloads)
        return any(not other.allows_downloads_below(literal_start(each)) for each in patterns) or any(
            not each.startswith(other.listings) for each in self.listings
        )


class AccessBlock(msgspec.Struct, frozen=True, omit_defaults=True):
    """A public access block. The ``block`` flags refuse new settings, and the others suspend existing ones."""

    block_public_acls: bool = False
    ignore_public_acls: bool = False
    block_public_policy: bool = False
    restrict_public_buckets: bool = False


NO_POLICY, NO_BLOCK = PublicPolicy(), AccessBlock()


class Publication(msgspec.Struct, frozen=True, omit_defaults=True):
    """
    The public access settings of a bucket.

    :param is_listed: whether the bucket has the ACL ``public-read``, which allows only listing.
    :param acl_token: a random value on which the ``public-read`` of every object depends, so that one change ends
        them all. It is ``None`` until an object gets that ACL.
    :param publishers: ``None`` leaves the choice to ``s3.managers_may_publish``.
    """

    policy: PublicPolicy | None = None
    is_listed: bool = False
    acl_token: str | None = None
    block: AccessBlock | None = None
    publishers: Publishers | None = None
    ownership: Ownership | None = None

    @property
    def blocks(self) -> AccessBlock:
        """The flags of the public access block, with ``ignore_public_acls`` also set if ACLs are disabled."""
        block = self.block or NO_BLOCK
        return (
            msgspec.structs.replace(block, ignore_public_acls=True)
            if self.ownership is Ownership.ENFORCED
            else block
        )

    @property
    def active_policy(self) -> PublicPolicy:
        """The policy, unless it is suspended."""
        return NO_POLICY if self.policy is None or self.blocks.restrict_public_buckets else self.policy

    @property
    def listings(self) -> tuple[str, ...]:
        """The prefixes of the keys that can be listed now."""
        return ("",) if self.is_listed and not self.blocks.ignore_public_acls else self.active_policy.listings

    def admits(self, principal: Principal) -> bool:
        """Return whether a visitor is a :data:`LISTER` that can read the bucket."""
        if principal.key_id != LISTER.key_id:
            return False
        if principal.scope == LISTER.scope:
            return bool(self.listings)
        prefix = prefix_of(principal.scope)
        return prefix.startswith(self.listings) and self.active_policy.allows_downloads_below(prefix)

    def ended(self) -> Publication:
        """Return these settings with nothing published."""
        return Publication(block=self.block, publishers=self.publishers, ownership=self.ownership)

    def encode(self) -> str | None:
        """Return the text of the attribute, or ``None`` if the bucket needs none."""
        return None if self == NO_PUBLICATION else msgspec.json.encode(self).decode()


NO_PUBLICATION = Publication()
_decode = lru_cache(256)(msgspec.json.Decoder(Publication).decode)


def publication_of(bucket: Inode) -> Publication:
    """Return the public access settings of a bucket."""
    text = bucket.headers.get(PUBLISHED_ATTRIBUTE) if bucket.headers else None
    return NO_PUBLICATION if text is None else _decode(text)


def may_list(bucket: Inode, prefix: str) -> bool:
    """Return whether a bucket's policy or ACL lets :data:`LISTER` list the keys with a prefix."""
    return prefix.startswith(publication_of(bucket).listings)


def key_of(path: str) -> str:
    """Return the part of a path that follows its bucket."""
    return path[1:].partition("/")[2]


def prefix_of(directory: str) -> str:
    """Return the prefix of the keys in a directory."""
    return key_of(directory + "/")


def escaped(text: str) -> str:
    """Return the pattern that matches only this text."""
    return re.sub(r"[*?$]", r"${\g<0>}", text)


def literal_start(pattern: str) -> str:
    """Return the text that the part of a pattern before its first wildcard matches."""
    start = re.match(rf"(?:{ESCAPE.pattern}|[^*?])*+", pattern)
    return ESCAPE.sub(r"\1", start[0] if start else "")


@lru_cache(256)
def _compile(patterns: tuple[str, ...]) -> re.Pattern[str]:
    # The expressions from fnmatch do not backtrack, however many wildcards a pattern has.
    globs = (ESCAPE.sub(r"[\1]", each.replace("[", "[[]")) for each in patterns)
    return re.compile("|".join(map(fnmatch.translate, globs)) or "(?!)")
