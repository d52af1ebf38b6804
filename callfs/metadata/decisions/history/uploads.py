"""The effects that add and remove the item that holds the parts of a multipart upload."""

from __future__ import annotations

from msgspec.structs import replace

from callfs import paths
from callfs.metadata.decisions.effects import AddInode, DetachTree, Effect
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.history.settings import hidden_directory_effects
from callfs.metadata.decisions.tree import changes
from callfs.metadata.feed import ChangeKind
from callfs.metadata.history.items import FIRM_PATH, Kind, Retained, unindex_item, version_of
from callfs.metadata.system_attributes import RETAINED, with_attribute
from callfs.model import FIRM_ID, Inode


def add_upload(facts: Facts, directory: Inode, bucket: Inode, expires_at: int) -> tuple[Inode, list[Effect]]:
    """
    Return the item of a new upload, and the effects that add it.

    :param directory: a new directory with the path of the object. Its owner is the upload's user.
    """
    at, user = directory.created_at, directory.owner
    retained = Retained(directory.path, Kind.UPLOAD, at, user, expires_at, directory.id, (bucket.id,), ())
    item = replace(directory, path=paths.join(FIRM_PATH, version_of(directory.id, at)), parent_id=FIRM_ID)
    item = with_attribute(item, RETAINED, retained.encode())
    created = changes.record(facts, ChangeKind.CREATE, at, user, None, (item, ()))
    return item, [*hidden_directory_effects(facts, at), AddInode(item), *created]


def remove_upload(facts: Facts, item: Inode, at: int, user: str) -> list[Effect]:
    """Return the effects that end an upload. Its parts become a removed tree."""
    deleted = changes.record(facts, ChangeKind.DELETE, at, user, (item, ()), None)
    return [DetachTree(item), *deleted, *unindex_item(item)]
