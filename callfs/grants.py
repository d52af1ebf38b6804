"""Grants: the subjects and levels that a directory stores in its ``:access`` attribute."""

import re
from collections.abc import Sequence
from functools import lru_cache

import msgspec

from callfs.errors import BadRequest
from callfs.model import Inode, Level, Principal

ACCESS_ATTRIBUTE = ":access"

ANYONE = "anyone"
"""The subject that stands for all users, and for clients without credentials."""
USER, GROUP = "user:", "group:"

MAX_GRANTS_PER_DIRECTORY = 32
MAX_GRANTS_PER_SUBJECT = 1000

_SUBJECT = re.compile(r"anyone|user:[^\x00-\x20\x7f/]{1,64}|group:[^\x00-\x1f\x7f]{1,256}")
_LEVELS = {level.label: level for level in Level if level}


class DirectoryAccess(msgspec.Struct, frozen=True, omit_defaults=True):
    """
    The access settings of one directory. Both are inherited.

    :param grants: the level of each subject: ``user:NAME``, ``group:NAME`` or ``anyone``.
    :param others_may_create: whether users who can read a directory without a grant may also create entries in it.
        ``None`` inherits the value, which is true at the root.
    :param granted_at: when each subject got its grant. A change of the level keeps that time. A grant without a
        time reaches the whole past.
    """

    grants: dict[str, Level] = {}
    others_may_create: bool | None = None
    granted_at: dict[str, int] = {}

    def level_of(self, principal: Principal) -> Level:
        """Return the highest level that these grants give to a principal."""
        level, grants = Level.NONE, self.grants
        for subject in subjects_of(principal) if grants else ():
            if subject in grants and grants[subject] > level:
                level = grants[subject]
        return level

    def received_at(self, principal: Principal) -> dict[str, int]:
        """Return when a principal got each of its grants that has a time. A group's counts from joining it."""
        if not self.granted_at:
            return {}
        joined_at = {GROUP + group: at for group, at in principal.joined_at}
        return {
            subject: max(self.granted_at[subject], joined_at.get(subject, 0))
            for subject in subjects_of(principal)
            if subject in self.granted_at
        }


NO_SETTINGS = DirectoryAccess()
_decode = lru_cache(1024)(msgspec.json.Decoder(DirectoryAccess).decode)


def settings_of(inode: Inode) -> DirectoryAccess:
    """Return the access settings that an inode itself has. The caller must not modify them."""
    text = inode.headers.get(ACCESS_ATTRIBUTE) if inode.headers else None
    return NO_SETTINGS if text is None else _decode(text)


def encode_settings(settings: DirectoryAccess) -> str | None:
    """Return the text of the attribute, or ``None`` if the directory needs none."""
    granted_at = {subject: at for subject, at in settings.granted_at.items() if subject in settings.grants}
    settings = msgspec.structs.replace(settings, granted_at=granted_at)
    return None if settings == NO_SETTINGS else msgspec.json.encode(settings, order="sorted").decode()


def without_grant(inode: Inode, subject: str) -> Inode:
    """Return an inode without its own grant for a subject."""
    settings = settings_of(inode)
    if subject not in settings.grants:
        return inode
    grants = {each: level for each, level in settings.grants.items() if each != subject}
    headers = dict(inode.headers or ())
    del headers[ACCESS_ATTRIBUTE]
    if (text := encode_settings(msgspec.structs.replace(settings, grants=grants))) is not None:
        headers[ACCESS_ATTRIBUTE] = text
    return msgspec.structs.replace(inode, headers=headers or None)


def without_later_grants(
    principal: Principal, chain: Sequence[Inode], at: int, *, keeps_manage: bool = True
) -> Sequence[Inode]:
    """
    Return some inodes without the grants that a principal received after a time, or ``chain`` itself if none.

    :param keeps_manage: whether grants of ``manage`` stay, because they reach the whole history.
    """
    result = chain
    for index, inode in enumerate(chain):
        settings = settings_of(inode)
        for subject, received_at in settings.received_at(principal).items():
            if received_at > at and not (keeps_manage and settings.grants[subject] is Level.MANAGE):
                result = (*result[:index], without_grant(result[index], subject), *result[index + 1 :])
    return result


def subjects_of(principal: Principal) -> list[str]:
    """Return the subjects whose grants apply to a principal."""
    return [ANYONE, USER + principal.user, *[GROUP + group for group in principal.groups]]


def check_subject(subject: str) -> None:
    """Raise :class:`BadRequest` unless a subject has a valid form."""
    if _SUBJECT.fullmatch(subject) is None:
        raise BadRequest(
            f"{subject[:80]!r} is not a valid subject; use user:NAME, group:NAME or anyone", unknown_subject=True
        )


def parse_level(text: str) -> Level:
    """Return the level with this name, or raise :class:`BadRequest`."""
    if text not in _LEVELS:
        raise BadRequest(f"{text[:80]!r} is not a level; use read, append, write or manage")
    return _LEVELS[text]
