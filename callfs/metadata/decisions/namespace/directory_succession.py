"""
Lets a moved directory take the place of another, for ``Move.replace_directory``.

The moved inode keeps its ID and its entries, so the cost does not depend on the descendants. It drops its own
settings and gets those of the replaced directory: the owner, the mode, the links, the locks, the attributes with
``Trait.DIRECTORY_SETTING``, and the records that those attributes stand for.

Other records that name a directory describe its entries, and stay with them: usage, foreign entry counts,
vacancies, walks, takeovers, the progress of a sync, and uploads in progress.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from callfs import paths
from callfs.errors import BadRequest, Conflict, NotADirectory, PermissionDenied
from callfs.grants import ACCESS_ATTRIBUTE, settings_of
from callfs.metadata.buckets.settings import BUCKET_SETTINGS, drop_settings, record_name, setting_names
from callfs.metadata.commands import Move
from callfs.metadata.decisions.effects import Effect, RemoveLink
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.history.protection import check_not_protected
from callfs.metadata.decisions.namespace.expiry import unindex_expiry
from callfs.metadata.decisions.namespace.grants import index, unindex
from callfs.metadata.decisions.namespace.policies import index_child_quota
from callfs.metadata.decisions.namespace.retained_access import change_retained
from callfs.metadata.decisions.namespace.succession import moved_links
from callfs.metadata.decisions.tree import lock_records
from callfs.metadata.decisions.tree.lookup import already_exists_error, check_may_write
from callfs.metadata.decisions.tree.publishing import check_publication_may_end
from callfs.metadata.decisions.tree.write_locks import end_locks
from callfs.metadata.history.expiry import own_expiry
from callfs.metadata.history.items import retained_of
from callfs.metadata.history.lineage import FATES, Fate, newest_paths
from callfs.metadata.history.reader_periods import with_reader_periods
from callfs.metadata.history.series import Membership, membership_of, with_membership
from callfs.metadata.quotas import has_child_quota
from callfs.metadata.storage.policy import own_policy
from callfs.metadata.storage.walks import TIERING, restart
from callfs.metadata.system_attributes import (
    CHILD_QUOTA,
    CLOSED_AT,
    EXPIRY,
    HISTORY_POLICY,
    IGNORED_MODE,
    OUTDATED,
    QUOTA,
    SETTINGS,
    STORAGE_POLICY,
    Trait,
    names_with,
    with_attribute,
)
from callfs.model import ROOT_USER, Inode, Level
from callfs.permissions import Access
from callfs.publishing import PUBLISHED_ATTRIBUTE, publication_of
from callfs.sharing import Intent, closed, is_private

_SETTINGS = names_with(Trait.DIRECTORY_SETTING)
_MANAGED_SETTINGS = (
    ACCESS_ATTRIBUTE,
    PUBLISHED_ATTRIBUTE,
    HISTORY_POLICY,
    EXPIRY,
    STORAGE_POLICY,
    QUOTA,
    CHILD_QUOTA,
    SETTINGS,
)
"""The settings that a user with only ``write`` cannot change, and so must not be able to drop."""


def check_request(command: Move, source: Inode) -> None:
    """Refuse what cannot be combined with ``replace_directory``, whether or not the destination exists."""
    if not source.is_directory:
        raise NotADirectory(f"{source.path} is a file, so it can't replace a directory")
    if command.attributes.any() or command.readers not in (None, Intent.KEEP):
        raise BadRequest("a replaced directory keeps its attributes and readers; change them in another request")


def check_may_replace(source: Access, destination: Access, facts: Facts, at: int) -> None:
    """Check that the principal may replace the content of a directory. They need no access to its parent."""
    moved, replaced = source.inode, destination.inode
    if not replaced.is_directory:
        raise already_exists_error(replaced)
    check_may_write(destination)
    if paths.is_within(moved.path, replaced.path):
        raise BadRequest("a move can't replace a directory that contains the source")
    foreign = facts.foreign_entries(replaced.id)
    if foreign and not destination.may_delete_foreign():
        raise PermissionDenied(f"something in {replaced.path} belongs to another user; nothing was changed")
    if has_child_quota(replaced) and not destination.may_manage(foreign):
        # The new subdirectories cannot be checked one by one, and only a manager may raise their quotas.
        raise _needs_manage(f"{replaced.path} has a child quota, so replacing it")
    has_settings = any(name in (moved.headers or ()) for name in _MANAGED_SETTINGS)
    if has_settings and not source.may_manage(facts.foreign_entries(moved.id)):
        raise _needs_manage(f"{moved.path} would lose its grants and its policy, which")
    check_publication_may_end(moved, replaced.path)
    if is_private(moved.mode):
        _check_private_source(source, destination)
    check_not_protected(destination.chain, at, "replaced")


def _check_private_source(source: Access, destination: Access) -> None:
    moved, replaced = source.inode, destination.inode
    if not source.may_change_mode():
        raise _needs_manage(f"{moved.path} is private, so giving it the readers of {replaced.path}")
    if replaced.owner not in (moved.owner, ROOT_USER):
        raise Conflict(
            f"{moved.path} is private to {moved.owner}, and {replaced.path} belongs to {replaced.owner}, who could "
            f"then read it; to allow that, run 'callfs chmod o+r {moved.path}' first"
        )
    if not is_private(replaced.mode) and not destination.may_change_mode():
        raise _needs_manage(f"{moved.path} is private, and making {replaced.path} private")


def _needs_manage(action: str) -> PermissionDenied:
    return PermissionDenied(f"{action} needs manage; nothing was changed", needs=Level.MANAGE.label)


def with_settings_of(moved: Inode, replaced: Inode) -> Inode:
    """Return a directory with the owner, the mode and the settings of another. It is private if either one is."""
    mode = closed(replaced.mode) if is_private(moved.mode) else replaced.mode
    successor = replace(moved, mode=mode, owner=replaced.owner)
    for name in _SETTINGS:
        successor = with_attribute(successor, name, (replaced.headers or {}).get(name))
    if (publication := publication_of(successor)).acl_token is not None:
        # The token would revive the ACLs of objects that were once at the same keys.
        successor = with_attribute(successor, PUBLISHED_ATTRIBUTE, replace(publication, acl_token=None).encode())
    return successor


def succeed_directory(
    facts: Facts, at: int, source: Inode, arrived: Inode, chain: Sequence[Inode]
) -> tuple[Inode, Inode, list[Effect]]:
    """
    Return a moved directory with all that it inherits, the replaced one as it is to be retained, and the effects.

    :param source: the moved directory before the move. ``arrived`` is the same with its new path.
    :param chain: the inodes from the root to the replaced directory.
    """
    *ancestors, replaced = chain
    successor = with_settings_of(arrived, replaced)
    if is_private(successor.mode) and not is_private(replaced.mode):
        successor = with_attribute(with_attribute(successor, CLOSED_AT, str(at)), IGNORED_MODE, None)
    successor = with_reader_periods(replaced, successor, ancestors, at)
    successor, effects = _pass_locks(facts, source, replaced, successor)
    effects += (RemoveLink(link.token_hash) for link in facts.links_of(source.id))
    effects += moved_links(facts.links_of(replaced.id), successor)
    effects += _pass_records(facts, at, source, replaced, successor)
    series_id = _series_id(facts, replaced, at)
    successor = with_membership(successor, Membership(series_id, at, source.path))
    effects += FATES.put(series_id, _fate(facts, series_id, successor, successor.path))
    return successor, with_attribute(replaced, OUTDATED, series_id), effects


def take_back_settings(facts: Facts, at: int, restored: Inode, item: Inode) -> tuple[Inode, list[Effect]]:
    """
    Return a replaced directory with the settings of its deleted successor, and the effects.

    :param item: that successor, which then counts as replaced itself. The caller must give its owner to the result.
    """
    series = membership_of(item)
    assert series is not None
    own = membership_of(restored) or Membership(series.series_id, 0, "")
    head = with_membership(with_settings_of(restored, item), replace(own, series_id=series.series_id))
    outdated = with_attribute(item, OUTDATED, series.series_id)
    for name in names_with(Trait.NOT_IN_OUTDATED):
        outdated = with_attribute(outdated, name, None)
    fate = _fate(facts, series.series_id, head, retained_of(item).path)
    return replace(head, owner=restored.owner), [
        *moved_links(facts.links_of(item.id), head),
        *_pass_records(facts, at, restored, item, head),
        *FATES.put(series.series_id, fate),
        *FATES.put(head.id, fate),  # an earlier one would take precedence
        *change_retained(item, outdated),
    ]


def _fate(facts: Facts, series_id: str, newest: Inode, path: str) -> Fate:
    """Return the fate of a series. It lasts while any path at which a directory was replaced has history."""
    earlier = FATES.get(facts, series_id)
    used = newest_paths((*(() if earlier is None else earlier.value.paths), path))
    return Fate(newest.id, newest.owner if is_private(newest.mode) else None, used)


def _pass_locks(facts: Facts, source: Inode, replaced: Inode, successor: Inode) -> tuple[Inode, list[Effect]]:
    """End the locks in both trees, except those on the replaced directory itself. The mover holds them all."""
    effects: list[Effect] = [*end_locks(facts, source)]
    passed = []
    for stored in lock_records.locks_within(facts, replaced):
        if stored.value.path == replaced.path:
            passed.append(replace(stored.value, inode_id=successor.id))
            effects += lock_records.replace(stored, passed[-1])
        else:
            effects += lock_records.delete([stored])
    return lock_records.flagged(successor, passed), effects


def _pass_records(facts: Facts, at: int, source: Inode, replaced: Inode, successor: Inode) -> list[Effect]:
    """Return the effects that bring the records of the settings in line with the attributes."""
    effects: list[Effect] = []
    for each in (source, replaced):
        effects += (*unindex(each, sorted(settings_of(each).grants)), *drop_settings(each))
    effects += (index(successor, subject) for subject in sorted(settings_of(successor).grants))
    for name in setting_names(replaced):
        if (stored := BUCKET_SETTINGS.get(facts, record_name(name, replaced.id))) is not None:
            effects.append(BUCKET_SETTINGS.create(record_name(name, successor.id), stored.value))
    if has_child_quota(source) or has_child_quota(successor):
        effects += index_child_quota(successor)
    if own_expiry(replaced) is not None:  # the successor enters the index as it is stored
        effects += unindex_expiry(replaced)
    elif own_expiry(source) is not None:
        effects += unindex_expiry(source)
    if own_policy(successor).s3_after:
        effects += restart(TIERING, successor.id, at)
    return effects


def _series_id(facts: Facts, replaced: Inode, at: int) -> str:
    """Return the series of a directory. One that was replaced earlier, and has been restored, starts another."""
    membership = membership_of(replaced)
    fate = None if membership is None else FATES.get(facts, membership.series_id)
    return fate.name if fate is not None and fate.value.inode_id == replaced.id else f"{replaced.id}.{at:x}"
