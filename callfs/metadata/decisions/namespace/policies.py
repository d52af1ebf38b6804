"""The decision that changes a directory's storage policy, history policy, expiry policy and quotas."""

from collections.abc import Sequence

from msgspec.structs import replace

from callfs import paths
from callfs.errors import BadRequest, NotADirectory, PermissionDenied
from callfs.metadata.commands import SetDirectory
from callfs.metadata.decisions.effects import ChangeInode, Decision, Effect
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.history.retention import hidden_directory_effects
from callfs.metadata.decisions.history.tracking import has_history
from callfs.metadata.decisions.namespace.expiry import with_changed_expiry
from callfs.metadata.decisions.tree.lookup import check_may_manage, existing_entry
from callfs.metadata.history.giving_way import LAST_CHANGE, RULE_CHANGES
from callfs.metadata.history.items import HIDDEN_DIRECTORIES, index_item, original_path, retained_of, unindex_item
from callfs.metadata.history.lineage import known_paths
from callfs.metadata.history.policy import NO_HISTORY, own_history, rule_of, with_history
from callfs.metadata.quotas import (
    CHILD_QUOTAS,
    NO_QUOTA,
    changed_quota,
    child_quota,
    has_child_quota,
    is_lower,
    own_quota,
    quota_in,
    with_child_quota,
    with_quota,
)
from callfs.metadata.records import DropRecords, key_range
from callfs.metadata.storage.policy import NO_POLICY, StoragePolicy, own_policy, with_policy
from callfs.metadata.storage.walks import TIERING, WALKS, restart
from callfs.metadata.system_attributes import KEPT_SINCE, LIMITED_AT, with_attribute
from callfs.model import Inode
from callfs.permissions import Access


def set_directory(command: SetDirectory, facts: Facts) -> Decision:
    """Decide :class:`SetDirectory`."""
    is_delegated = bool(command.quota) and _manages_child_quota(command, facts)
    needs_admin = command.storage != NO_POLICY or command.unset or command.child_quota
    if not command.principal.is_admin and (needs_admin or (command.quota and not is_delegated)):
        refusal = "only administrators may change a storage policy or a quota"
        if not needs_admin:
            refusal += ", except that manage on a directory with a child quota covers its subdirectories' quotas"
        raise PermissionDenied(refusal)
    access = existing_entry(facts, command.path, command.principal)
    directory = access.inode
    if not directory.is_directory:
        raise NotADirectory(f"{command.path} is a file; a policy belongs to a directory")
    # A delegated quota and the expiry policy have checks of their own.
    if not (is_delegated or command.changes_expiry) or command.history != NO_HISTORY or command.unset_history:
        check_may_manage(access, facts, "policy")
    changed, effects = _with_changed_history(command, access, facts)
    changed, expiring = with_changed_expiry(command, access, changed, facts)
    effects += expiring
    if unknown := set(command.unset) - set(StoragePolicy.__struct_fields__):
        raise BadRequest(f"a storage policy has no field {min(unknown)[:64]!r}")
    old = own_policy(directory)
    new = command.storage.over(replace(old, **dict.fromkeys(command.unset)))
    new.check()
    changed = with_quota(with_policy(changed, new), changed_quota(own_quota(directory), command.quota))
    if command.child_quota:
        changed = with_child_quota(changed, changed_quota(child_quota(directory), command.child_quota))
        effects += index_child_quota(changed)
    if changed == directory:
        return Decision(directory)
    if _limits_history(access.chain, changed, facts):
        changed = with_attribute(changed, LIMITED_AT, str(command.at))
    if command.changes_purges:
        last = RULE_CHANGES.get(facts, LAST_CHANGE)  # the value must change, whatever the clocks say
        effects += RULE_CHANGES.put(LAST_CHANGE, command.at if last is None else max(command.at, last.value + 1))
    changed = replace(changed, ctime=command.at, generation=directory.generation + 1)
    if directory.parent_id in HIDDEN_DIRECTORIES.values():  # the index has a copy of each item
        effects += (*unindex_item(directory), *index_item(changed, retained_of(changed)))
    if new == old:
        return Decision(changed, (ChangeInode(changed), *effects))
    tiering = restart(TIERING, directory.id, command.at) if new.s3_after else ()
    return Decision(changed, (ChangeInode(changed), *effects, *restart(WALKS, directory.id, command.at), *tiering))


def _limits_history(chain: Sequence[Inode], changed: Inode, facts: Facts) -> bool:
    """Return whether a change of the last directory of a chain sets or lowers a limit of the history below it."""
    *ancestors, directory = chain
    is_limited = is_lower(child_quota(changed), child_quota(directory))
    if ancestors and has_child_quota(parent := ancestors[-1]):
        is_limited |= is_lower(quota_in(parent, changed), quota_in(parent, directory))
    if not is_limited:
        return False
    # A limit on an unused directory can surprise nobody, and applies at once.
    return facts.has_children(directory.id) or any(
        has_history(facts, each, is_directory=True) for each in known_paths(chain, directory.path)
    )


def index_child_quota(directory: Inode) -> Sequence[Effect]:
    """Return the effects that bring a directory's entry in the index of child quotas up to date."""
    if (quota := child_quota(directory)) == NO_QUOTA:
        return (DropRecords(*key_range(CHILD_QUOTAS.prefix + directory.id)),)
    return CHILD_QUOTAS.put(directory.id, quota)


def _manages_child_quota(command: SetDirectory, facts: Facts) -> bool:
    """Return whether the directory's parent has a child quota, and the principal manages that parent."""
    if command.principal.is_admin or command.path == paths.ROOT:
        return False
    parent = Access.along(command.principal, facts.chain(paths.parent(command.path)))
    if parent.inode.path != paths.parent(command.path) or not has_child_quota(parent.inode):
        return False
    return parent.may_manage(facts.foreign_entries(parent.inode.id))


def _with_changed_history(command: SetDirectory, access: Access, facts: Facts) -> tuple[Inode, list[Effect]]:
    """Return the directory with its new history policy, and further effects."""
    directory, old = access.inode, own_history(access.inode)
    if command.history == NO_HISTORY and not command.unset_history:
        return directory, []
    if not command.principal.is_admin and (command.history.firm or old.firm_keep(command.at)):
        raise PermissionDenied("only administrators may set firm retention, or change the policy beside it")
    path = original_path(access.chain) if paths.is_hidden(directory.path) else directory.path
    new = old.changed(path, command.history, command.unset_history, command.at)
    changed, ancestors = with_history(directory, new), access.chain[:-1]
    was_off = not rule_of(access.chain, command.at).keep
    if was_off and rule_of((*ancestors, changed), command.at).keep:
        changed = with_attribute(changed, KEPT_SINCE, str(command.at))
    return changed, hidden_directory_effects(facts, command.at) if new.keep else []
