"""The command that puts the content of an unfinished upload into the trash."""

from collections.abc import Sequence

from msgspec.structs import replace

from callfs import paths
from callfs.errors import Conflict
from callfs.metadata.commands import CreateFile, Written
from callfs.metadata.decisions.effects import AddInode, Decision
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.history.retention import hidden_directory_effects, new_item
from callfs.metadata.decisions.placement.goals import with_written_goal
from callfs.metadata.decisions.tree import changes
from callfs.metadata.decisions.tree.lookup import new_directory
from callfs.metadata.feed import ChangeKind
from callfs.metadata.history.authors import actor_of, as_created
from callfs.metadata.history.items import unfinished_path
from callfs.metadata.history.places import CLOSED_MODE, current_chain
from callfs.metadata.history.policy import DEFAULT_KEEP, Rule, rule_of
from callfs.metadata.system_attributes import UNFINISHED, with_attribute
from callfs.model import FILE_MODE, Inode, InodeType
from callfs.permissions import PRIVATE_FILE_MODE, Access

MAX_KEEP = 30 * 86_400


class KeepUnfinished(CreateFile, omit_defaults=True, frozen=True, kw_only=True, tag="keep_unfinished"):
    """
    Add content that was meant for ``path`` to the ordinary history, as a deleted file with a marked name.

    Neither permissions nor quotas are checked. They were checked when the content was accepted, and may be the
    reason why it was not published. The item was never at a path, so no rollback restores it.

    :param preconditions: ``inside`` is the file's directory, which the item follows if it has moved.
    :param target_id: the file that the content was to replace, if any.
    """

    target_id: str = ""


def keep_unfinished(command: KeepUnfinished, facts: Facts) -> Decision:
    """Decide :class:`KeepUnfinished`."""
    if facts.any_condemned([each.id for each in command.blob.stored_blobs()]):
        raise Conflict("the upload stayed unfinished for too long and its data was discarded")
    at, user = command.at, command.principal.user
    path, ancestors = _place(command, facts)
    file = Inode(
        id=command.inode_id,
        path=unfinished_path(path),
        parent_id=ancestors[-1].id,
        type=InodeType.FILE,
        mode=_mode(command, path, ancestors, facts),
        owner=user,
        mtime=at,
        ctime=at,
        created_at=at,
        content_id=command.content_id,
        blob=command.blob,
    )
    file = with_written_goal(command, file, None, ancestors)
    keep = min(rule_of(ancestors, at).keep or DEFAULT_KEEP, MAX_KEEP)
    actor = actor_of(command.principal)
    file = as_created(file, actor, ancestors)
    item = new_item(facts, (*ancestors, file), Rule(keep, overwrites=False, is_firm=False), actor)
    item = with_attribute(item, UNFINISHED, command.target_id or item.id)
    created = changes.record(facts, ChangeKind.CREATE, at, user, None, (item, ()))
    effects = (*hidden_directory_effects(facts, at), AddInode(item, command.content), *created)
    return Decision(Written(item, created=True), effects)


def _place(command: KeepUnfinished, facts: Facts) -> tuple[str, Sequence[Inode]]:
    """Return the path that the file would have now, and its ancestors."""
    directory_id, live = command.preconditions.inside, facts.chain(paths.parent(command.path))
    if directory_id is None or live[-1].id == directory_id:
        return command.path, live
    if (chain := current_chain(facts, facts.inode(directory_id))) is not None:
        path = paths.join(chain[-1].path, paths.name(command.path))
        if len(chain) == paths.depth(path) and all(each.id for each in chain) and not paths.is_too_long(path):
            return path, chain
    # The directory is gone, and may have hidden the file's name.
    ancestors = [each for each in live if each.is_directory and each.path != paths.parent(command.path)]
    missing = list(paths.ancestors(command.path))[len(ancestors)]
    gone = new_directory(missing, command.parent_ids[0], ancestors[-1].id, command.principal.user, command.at)
    return command.path, (*ancestors, replace(gone, mode=CLOSED_MODE))


def _mode(command: KeepUnfinished, path: str, ancestors: Sequence[Inode], facts: Facts) -> int:
    """Return a private mode, except for a new file in a drop box, whose recipients must be able to recover it."""
    access = Access.along(command.principal, ancestors)
    is_drop_box = access.may_create(path) and not access.may_change_new(path)
    is_new = not command.target_id and facts.chain(path)[-1].id == command.preconditions.inside
    if is_drop_box and is_new and command.mode is None:
        return FILE_MODE
    return PRIVATE_FILE_MODE
