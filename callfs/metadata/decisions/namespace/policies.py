"""The decision that changes a directory's storage policy, history policy, sharing policy and quota."""

from __future__ import annotations

from msgspec import UNSET
from msgspec.structs import replace

from callfs.errors import BadRequest, NotADirectory, PermissionDenied
from callfs.metadata.commands import SetDirectory
from callfs.metadata.decisions.effects import ChangeInode, Decision, Effect, MarkFormat
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.history.retention import hidden_directory_effects
from callfs.metadata.decisions.tree.lookup import check_may_manage, existing_entry
from callfs.metadata.history.policy import NO_HISTORY, own_history, rule_of, with_history
from callfs.metadata.quotas import changed_quota, own_quota, with_quota
from callfs.metadata.storage.policy import NO_POLICY, StoragePolicy, own_policy, with_policy
from callfs.metadata.storage.walks import TIERING, WALKS, restart
from callfs.metadata.system_attributes import KEPT_SINCE, with_attribute
from callfs.model import Inode
from callfs.permissions import Access
from callfs.sharing import SHARING_ATTRIBUTE


def set_directory(command: SetDirectory, facts: Facts) -> Decision:
    """Decide :class:`SetDirectory`."""
    if command.sharing is not UNSET and not command.principal.is_admin:
        raise PermissionDenied("only administrators may change the sharing policy")
    is_only_history = command.storage == NO_POLICY and not command.unset and not command.quota
    if not command.principal.is_admin and not is_only_history:
        raise PermissionDenied("only administrators may change a storage policy or a quota")
    access = existing_entry(facts, command.path, command.principal)
    directory = access.inode
    if not directory.is_directory:
        raise NotADirectory(f"{command.path} is a file; a policy belongs to a directory")
    changed, effects = _with_changed_history(command, access, facts)
    if unknown := set(command.unset) - set(StoragePolicy.__struct_fields__):
        raise BadRequest(f"a storage policy has no field {min(unknown)[:64]!r}")
    old = own_policy(directory)
    new = command.storage.over(replace(old, **dict.fromkeys(command.unset)))
    new.check()
    changed = with_quota(with_policy(changed, new), changed_quota(own_quota(directory), command.quota))
    if command.sharing is not UNSET:
        changed = with_attribute(changed, SHARING_ATTRIBUTE, command.sharing and command.sharing.value)
        effects.append(MarkFormat(5))
    if changed == directory:
        return Decision(directory)
    changed = replace(changed, ctime=command.at, generation=directory.generation + 1)
    if new == old:
        return Decision(changed, (ChangeInode(changed), *effects))
    tiering = restart(TIERING, directory.id, command.at) if new.s3_after else ()
    return Decision(changed, (ChangeInode(changed), *effects, *restart(WALKS, directory.id, command.at), *tiering))


def _with_changed_history(command: SetDirectory, access: Access, facts: Facts) -> tuple[Inode, list[Effect]]:
    """Check the permission to change a directory's policy, and return the directory and further effects."""
    directory, old = access.inode, own_history(access.inode)
    check_may_manage(access, facts, "policy")
    if command.history == NO_HISTORY and not command.unset_history:
        return directory, []
    if not command.principal.is_admin and (command.history.firm or old.firm_keep(command.at)):
        raise PermissionDenied("only administrators may set firm retention, or change the policy beside it")
    new = old.changed(directory.path, command.history, command.unset_history, command.at)
    changed, ancestors = with_history(directory, new), access.chain[:-1]
    was_off = not rule_of(access.chain, command.at).keep
    if facts.rules >= 4 and was_off and rule_of((*ancestors, changed), command.at).keep:
        changed = with_attribute(changed, KEPT_SINCE, str(command.at))
    return changed, hidden_directory_effects(facts, command.at) if new.keep else []
