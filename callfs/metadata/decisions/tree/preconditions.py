"""Evaluates request preconditions (RFC 9110, section 13) against the state inside the transaction."""

from collections.abc import Sequence

from callfs.errors import Conflict, FileNotFound, PreconditionFailed
from callfs.metadata.buckets.objects import bucket_of, etag_of
from callfs.metadata.buckets.times import arrival_of, object_time, with_arrival
from callfs.model import Inode, Level, Preconditions
from callfs.permissions import Access

_ANY = ("*",)
_SECOND = 1_000_000


def check_preconditions(inode: Inode | None, preconditions: Preconditions, ancestors: Sequence[Inode] = ()) -> None:
    """
    Evaluate the preconditions in the order given by RFC 9110, section 13.2.2.

    :param inode: the current inode at the path, or ``None`` if the path does not exist.
    :param ancestors: its ancestors, which only ``if_modified_at`` needs.
    :raises callfs.errors.PreconditionFailed: a precondition does not hold.
    """
    if preconditions.in_bucket:
        _check_object(inode, preconditions, ancestors)
    if preconditions.if_match is not None:
        if not _matches(inode, preconditions.if_match):
            raise PreconditionFailed(_if_match_message(preconditions.if_match))
    elif _modified_since(inode, preconditions.if_unmodified_since):
        raise PreconditionFailed("If-Unmodified-Since failed: the resource has changed since that date")
    if preconditions.if_none_match is not None and _matches_weakly(inode, preconditions.if_none_match):
        if preconditions.if_none_match == _ANY:
            raise PreconditionFailed("the resource already exists, and the request only allows creating it")
        raise PreconditionFailed("If-None-Match failed: the resource exists and has a matching entity tag")
    if inode is not None and (since := preconditions.if_unchanged_since) is not None and inode.ctime > since:
        raise PreconditionFailed("a later command has changed the resource")


def _check_object(inode: Inode | None, preconditions: Preconditions, ancestors: Sequence[Inode]) -> None:
    if inode is None:
        if preconditions.if_match is not None:
            raise FileNotFound("the key does not exist, so If-Match cannot be met")
    elif preconditions.if_size not in (None, inode.size):
        raise PreconditionFailed("the object has a different size")
    elif preconditions.if_modified_at is not None:
        modified_at = object_time(with_arrival(inode, arrival_of(ancestors)))
        if preconditions.if_modified_at != modified_at // _SECOND * _SECOND:
            raise PreconditionFailed("the object has a different modification time")


def check_readable(access: Access, preconditions: Preconditions) -> None:
    """Evaluate ``if_readable``. Write access to a directory lets a user remove entries that they cannot read."""
    if preconditions.if_readable and access.level < Level.READ:
        raise PreconditionFailed(f"X-CallFS-If-Readable failed: you cannot read {access.inode.path}")


def check_inside(ancestors: Sequence[Inode], path: str, preconditions: Preconditions) -> None:
    """
    Check that the directory that must contain a written file is among its existing ancestors.

    :raises callfs.errors.Conflict: it is not.
    :raises callfs.errors.FileNotFound: the bucket does not exist.
    """
    if preconditions.in_bucket:
        bucket_of(ancestors, path)
    if preconditions.inside is not None and all(each.id != preconditions.inside for each in ancestors):
        raise Conflict(f"a directory above {path} was moved or removed during the upload; nothing was stored")


def _if_match_message(tags: tuple[str, ...]) -> str:
    if any(tag.startswith("W/") for tag in tags):
        return (
            "If-Match never matches a weak entity tag; send the tag without the W/ prefix, which compressing "
            "proxies add"
        )
    return "If-Match failed: the resource is missing or has a different entity tag"


def _matches(inode: Inode | None, tags: tuple[str, ...]) -> bool:
    if inode is None:
        return False
    return tags == _ANY or (inode.etag is not None and (inode.etag in tags or etag_of(inode) in tags))


def _matches_weakly(inode: Inode | None, tags: tuple[str, ...]) -> bool:
    return _matches(inode, tags if tags == _ANY else tuple(tag.removeprefix("W/") for tag in tags))


def _modified_since(inode: Inode | None, timestamp: int | None) -> bool:
    """Compare whole seconds, as HTTP dates do. A missing resource has no date to compare (section 13.1.4)."""
    return inode is not None and timestamp is not None and inode.mtime // _SECOND > timestamp // _SECOND
