"""Selects the changes that a limited rollback undoes."""

from dataclasses import dataclass

from callfs.errors import NotFound
from callfs.fs.context import FileContext
from callfs.fs.devices import find_key
from callfs.fs.history_items import FoundItem
from callfs.metadata.accounts import REMOVED_USERS, USERS, is_name
from callfs.metadata.history.authors import Actor, Edit, LastMove, is_discarded, last_edit
from callfs.metadata.history.items import Retained
from callfs.model import Inode


@dataclass(frozen=True)
class Selection:
    """
    The changes that a user made after a time.

    :param key_id: the only key or session that counts, if not all of them.
    """

    user: str
    key_id: str | None
    after: int

    def has_actor(self, actor: Actor) -> bool:
        """Return whether an actor is selected. Jobs and the visitors of a link only borrow a user's permissions."""
        if self.key_id is not None:
            return actor.credential == self.key_id
        return actor.user == self.user and actor.credential not in ("link", "job")

    def includes(self, change: Edit | LastMove | Retained) -> bool:
        """Return whether a change is to be undone."""
        return change.at > self.after and self.has_actor(change.actor)

    def may_include(self, change: Edit | Retained) -> bool:
        """Return whether a change is to be undone, or too little was recorded to rule that out."""
        is_unknown = not change.actor.credential and change.actor.user in ("", self.user)
        return self.includes(change) or (is_unknown and change.at > self.after)

    def has_removed(self, item: FoundItem) -> bool:
        """Return whether a selected change retained an item, or a rollback to an earlier time took it for new."""
        if self.includes(item.retained):
            return True
        edit = last_edit(item.inode) if is_discarded(item.inode) else None
        return edit is not None and self.has_actor(edit.actor) and edit.origin <= self.after < item.retained.at

    def has_made(self, inode: Inode) -> bool:
        """Return whether one selected credential created an entry, and made all its edits."""
        edit = last_edit(inode)
        return edit is not None and self.has_actor(edit.actor) and edit.is_sole and edit.origin > self.after


async def select(context: FileContext, user: str | None, key_id: str | None, after: int) -> Selection:
    """
    Return the selection for a user, a key, or a key that must be that user's.

    :raises callfs.errors.NotFound: there is no record of them.
    """
    metadata = context.metadata
    if key_id is not None:
        key = await find_key(metadata, key_id)
        if key is None or user not in (None, key.user):
            subject = "there is" if user is None else "this user has"
            raise NotFound(f"{subject} no key with this ID; 'callfs rollback / --list-devices' shows the IDs")
        return Selection(key.user, key_id, after)
    name = user or ""
    is_stored = is_name(name) and (await USERS.read(metadata, name) or await REMOVED_USERS.read(metadata, name))
    if not is_stored and context.users.configured(name) is None:
        raise NotFound("there is no user with this name; 'callfs rollback / --list-devices' shows the names")
    return Selection(name, None, after)
