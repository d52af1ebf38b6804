"""The permission rules that the model in ``tests/contract/permission_model.py`` does not cover."""

import pytest
from msgspec.structs import replace

from callfs.errors import BadRequest
from callfs.grants import check_subject, parse_level
from callfs.model import ROOT_INODE, InodeType, Level, Principal
from callfs.permissions import Access, may_change_owner, may_read_entry

DIRECTORY = replace(ROOT_INODE, path="/d", owner="alice")
FILE = replace(ROOT_INODE, path="/d/f", owner="alice", type=InodeType.FILE)
OWNER, OTHER, ADMIN = Principal("alice"), Principal("bob"), Principal("carol", is_admin=True)


@pytest.mark.parametrize(
    ("mode", "expected"), [(0o755, Level.READ), (0o777, Level.READ), (0o004, Level.READ), (0o773, Level.NONE)]
)
def test_only_the_read_bit_for_others_counts(mode, expected):
    chain = (ROOT_INODE, replace(DIRECTORY, mode=mode), replace(FILE, mode=0o666))
    levels = [Access.along(who, chain).level_at(FILE.path) for who in (OWNER, OTHER, ADMIN)]
    assert levels == [Level.MANAGE, expected, Level.MANAGE]


def test_entries_in_a_listing():
    assert [may_read_entry(who, replace(FILE, mode=0o600)) for who in (OWNER, OTHER, ADMIN)] == [True, False, True]


def test_a_key_can_create_its_own_path_but_not_the_parents():
    access = Access.along(OWNER.with_key("k", scope="/d/key"), (ROOT_INODE, DIRECTORY))
    assert (access.may_create("/d/key/new/file"), access.may_create("/d/other")) == (True, False)
    assert not Access.along(access.principal, (ROOT_INODE,)).may_create("/d/key/file")


def test_only_administrators_with_an_unlimited_key_change_owners():
    everyone = (
        OWNER,
        ADMIN,
        ADMIN.with_key("k"),
        ADMIN.with_key("k", Level.WRITE),
        ADMIN.with_key("k", scope="/d"),
    )
    assert [may_change_owner(who) for who in everyone] == [False, True, True, False, False]


@pytest.mark.parametrize("subject", ["", "bob", "user:", "user:a b", "team:x", "group:a\x01b", "user:" + "a" * 65])
def test_bad_subject(subject):
    with pytest.raises(BadRequest, match="use user:NAME, group:NAME or anyone"):
        check_subject(subject)


@pytest.mark.parametrize("level", ["", "none", "READ", "rw"])
def test_bad_level(level):
    with pytest.raises(BadRequest, match="use read, append, write or manage"):
        parse_level(level)
