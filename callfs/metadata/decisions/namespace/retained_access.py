"""The commands that narrow the access to a retained entry. They destroy nothing, so firm items allow them too."""

from collections.abc import Sequence

from msgspec.structs import replace

from callfs import paths
from callfs.errors import FileNotFound, PermissionDenied
from callfs.grants import ANYONE, USER, settings_of, without_grant
from callfs.metadata.buckets.versioning import versioning_of
from callfs.metadata.commands import Command
from callfs.metadata.decisions.effects import ChangeInode, Decision, Effect
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.history.tracking import track_privacy
from callfs.metadata.decisions.namespace.grants import unindex
from callfs.metadata.decisions.namespace.members import check_owners_grants, shares_as_owner
from callfs.metadata.decisions.tree.lookup import check_may_manage
from callfs.metadata.history.access import ItemAccess, access_to_item
from callfs.metadata.history.items import (
    HISTORY_KINDS,
    ITEM_DEPTH,
    Kind,
    index_item,
    item_path,
    retained_of,
    unindex_item,
)
from callfs.metadata.history.places import locate
from callfs.metadata.quotas import charged_user
from callfs.metadata.system_attributes import WITHDRAWN, with_attribute
from callfs.model import Inode, Level, Principal
from callfs.publishing import PUBLISHED_ATTRIBUTE, publication_of
from callfs.sharing import closed


class Withdraw(Command[None], frozen=True, kw_only=True, tag="withdraw"):
    """
    Make a retained entry private to its author. As with a live entry, this also applies to its own history.

    :param path: the hidden path of an item, or of an entry in one.
    :raises callfs.errors.FileNotFound: there is no such entry that the principal may see.
    :raises callfs.errors.PermissionDenied: the entry is not the principal's alone, or is in a versioned bucket.
    """

    principal: Principal
    path: str

    def locks(self) -> tuple[str, ...]:
        return (item_path(self.path),)


class RevokeRetained(Command[None], frozen=True, kw_only=True, tag="revoke_retained"):
    """
    Revoke a grant of a retained directory. For ``anyone``, this also ends the publication of a bucket.

    :param path: the hidden path of an item, or of an entry in one.
    :raises callfs.errors.FileNotFound: there is no such entry that the principal may see.
    :raises callfs.errors.PermissionDenied: the principal could not revoke the grant if the directory were in place.
    """

    principal: Principal
    path: str
    subject: str

    def locks(self) -> tuple[str, ...]:
        return (item_path(self.path), f"grants of {self.subject}")


def belongs_only_to(user: str, inode: Inode) -> bool:
    """Return whether a user owns an inode and wrote its content, and it has no grant that would outlast closing."""
    is_shared = settings_of(inode).grants.keys() - {USER + user}
    return inode.owner == user == charged_user(inode) and not is_shared


def withdraw(command: Withdraw, facts: Facts) -> Decision:
    """Decide :class:`Withdraw`."""
    hidden, access = _find(command, facts)
    inode, (*ancestors, placed) = hidden[-1], access.place.slot
    has_foreign_entries = inode.is_directory and facts.foreign_entries(inode.id)
    if has_foreign_entries or not belongs_only_to(command.principal.user, inode):
        raise PermissionDenied(f"{placed.path} has content or grants of other users, so you cannot take it back")
    if versioning_of(access.place.slot) is not None:
        raise PermissionDenied(f"{placed.path} is in a bucket with S3 versioning, so you cannot take it back")
    mode = closed(inode.mode)
    effects = change_retained(inode, with_attribute(replace(inode, mode=mode), WITHDRAWN, "1"))
    if retained_of(hidden[0]).kind is not Kind.OVERWRITTEN:
        effects += track_privacy(facts, placed, replace(placed, mode=mode), ancestors)
    return Decision(None, tuple(effects))


def revoke_retained(command: RevokeRetained, facts: Facts) -> Decision:
    """Decide :class:`RevokeRetained`."""
    hidden, access = _find(command, facts)
    if shares_as_owner(access.now):
        check_owners_grants(access.now, {command.subject: Level.NONE}, facts)
    else:
        check_may_manage(access.now, facts, "access")
    directory = hidden[-1]
    changed = without_grant(directory, command.subject)
    if command.subject == ANYONE:
        changed = with_attribute(changed, PUBLISHED_ATTRIBUTE, publication_of(directory).ended().encode())
    return Decision(None, (*change_retained(directory, changed), *unindex(directory, [command.subject])))


def _find(command: Withdraw | RevokeRetained, facts: Facts) -> tuple[Sequence[Inode], ItemAccess]:
    """Return the inodes from the item down to the entry, and the principal's access."""
    hidden = facts.chain(command.path)[ITEM_DEPTH:]
    if paths.is_hidden(command.path) and hidden and hidden[-1].path == command.path:
        access = access_to_item(command.principal, locate(facts, hidden))
        if access is not None and retained_of(hidden[0]).kind in HISTORY_KINDS:
            return hidden, access
    raise FileNotFound("the entry is no longer in the history; it may have been restored")


def change_retained(old: Inode, new: Inode) -> list[Effect]:
    """Return the effects that change an item, or an entry in one."""
    if new == old:
        return []
    new = replace(new, generation=old.generation + 1)
    effects: list[Effect] = [ChangeInode(new)]
    if paths.depth(new.path) == ITEM_DEPTH:  # listings judge an item by its copy in the index
        effects += (*unindex_item(old), *index_item(new, retained_of(new)))
    return effects
