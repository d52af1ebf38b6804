"""
Maps each command to its decision function, which returns a decision or raises a documented error.

A command that is listed here needs no code in any store. The commands in :data:`MAINTENANCE_COMMANDS` have no
decision: they are never rejected, and each store implements them with a few set-based statements.
"""

from collections.abc import Callable, Mapping
from typing import Any

from callfs.grants import settings_of
from callfs.metadata.buckets.settings import drop_settings
from callfs.metadata.commands import (
    AbandonBlobs,
    AddRecords,
    BeginImport,
    ChargeFiles,
    ClaimLink,
    ClearImport,
    Command,
    Condemn,
    CreateDirectory,
    CreateFile,
    DropGarbage,
    FinishImport,
    ForgetCondemned,
    ForgetInstance,
    ImportRecords,
    IssueLink,
    LockPath,
    MarkDamaged,
    MarkDraining,
    Move,
    NoteCopy,
    PostponeExpiry,
    Purge,
    PurgeLinks,
    PutFile,
    RecordLinkPrivacy,
    RefreshLock,
    RegisterInstance,
    ReleaseLease,
    Relocate,
    Remove,
    RenewLease,
    RepairInline,
    Restore,
    RevokeLink,
    SetDirectory,
    SetEncryption,
    SettleClaim,
    StoreSha256,
    TakeApart,
    UnlockPath,
    UpdateGoal,
    WriteRecords,
)
from callfs.metadata.decisions.buckets import directories, multipart, publishing, settings, versions
from callfs.metadata.decisions.effects import AddInode, ChangeInode, Decision, Effect, RemoveInode
from callfs.metadata.decisions.encryption import set_encryption
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.file_digests import store_sha256
from callfs.metadata.decisions.history.purge import postpone_expiry, purge
from callfs.metadata.decisions.history.unfinished import KeepUnfinished, keep_unfinished
from callfs.metadata.decisions.imports import begin_import, finish_import, import_records
from callfs.metadata.decisions.instances import forget_instance, mark_draining, register_instance
from callfs.metadata.decisions.links import (
    claim_link,
    issue_link,
    record_link_privacy,
    revoke_link,
    settle_claim,
)
from callfs.metadata.decisions.namespace.create import create_directory, create_file, put_file
from callfs.metadata.decisions.namespace.expiry import index_expiry, unindex_expiry
from callfs.metadata.decisions.namespace.grants import SetAccess, set_access, unindex
from callfs.metadata.decisions.namespace.policies import set_directory
from callfs.metadata.decisions.namespace.remove import remove
from callfs.metadata.decisions.namespace.rename import move
from callfs.metadata.decisions.namespace.restore import restore
from callfs.metadata.decisions.namespace.retained_access import RevokeRetained, Withdraw, revoke_retained, withdraw
from callfs.metadata.decisions.placement.goals import update_goal
from callfs.metadata.decisions.placement.index import reindex
from callfs.metadata.decisions.placement.marks import abandon_blobs, mark_damaged, repair_inline
from callfs.metadata.decisions.placement.relocate import relocate
from callfs.metadata.decisions.records import write_records
from callfs.metadata.decisions.tree.changes import with_beginning
from callfs.metadata.decisions.tree.charges import charge_files
from callfs.metadata.decisions.tree.leases import decide_fenced, release_lease, renew_lease
from callfs.metadata.decisions.tree.purge import take_apart
from callfs.metadata.decisions.tree.unfinished_copies import note_copy
from callfs.metadata.decisions.tree.write_locks import lock_path, refresh_lock, unlock_path
from callfs.metadata.history.expiry import EXPIRING, NOT_STARTED
from callfs.metadata.history.items import index_item, retained_of, unindex_item
from callfs.metadata.system_attributes import EXPIRY, RETAINED
from callfs.model import NO_PRECONDITIONS


def _indexing(decide: Callable[[Any, Facts], Decision]) -> Callable[[Any, Facts], Decision]:
    """
    Wrap a decision function, so that the inodes that it adds or removes enter or leave the indexes.

    The feed's entries also get the command's ``began_at`` here, and the leases that it names are checked.
    """

    def decide_and_index(command: Any, facts: Facts) -> Decision:
        if getattr(command, "preconditions", NO_PRECONDITIONS).leases:
            decision = decide_fenced(decide, command, facts)
        else:
            decision = decide(command, facts)
        if command.began_at is not None:
            decision = Decision(decision.result, with_beginning(decision.effects, command.began_at))
        effects: list[Effect] = []
        for effect in decision.effects:
            if type(effect) is AddInode and effect.inode.headers:
                effects += reindex(None, effect.inode)
                if RETAINED in effect.inode.headers:
                    effects += index_item(effect.inode, retained_of(effect.inode))
                if EXPIRY in effect.inode.headers:  # only an import adds such a directory
                    effects += EXPIRING.put(effect.inode.id, NOT_STARTED)
            elif type(effect) is ChangeInode and effect.inode.headers and EXPIRY in effect.inode.headers:
                effects += index_expiry(effect.inode, command.at, facts)
            elif type(effect) is RemoveInode and effect.inode.headers:
                effects += (*reindex(effect.inode, None), *unindex(effect.inode, settings_of(effect.inode).grants))
                effects += drop_settings(effect.inode)
                if RETAINED in effect.inode.headers:
                    effects += unindex_item(effect.inode)
                if EXPIRY in effect.inode.headers:
                    effects += unindex_expiry(effect.inode)
        return Decision(decision.result, (*decision.effects, *effects)) if effects else decision

    return decide_and_index


_Decisions = dict[type[Command[Any]], Callable[[Any, Facts], Decision]]

_UNINDEXED: _Decisions = {
    CreateFile: create_file,
    PutFile: put_file,
    CreateDirectory: create_directory,
    Remove: remove,
    TakeApart: take_apart,
    Restore: restore,
    Purge: purge,
    KeepUnfinished: keep_unfinished,
    Withdraw: withdraw,
    RevokeRetained: revoke_retained,
    PostponeExpiry: postpone_expiry,
    Move: move,
    Relocate: relocate,
    LockPath: lock_path,
    RefreshLock: refresh_lock,
    UnlockPath: unlock_path,
    RenewLease: renew_lease,
    ReleaseLease: release_lease,
    NoteCopy: note_copy,
    IssueLink: issue_link,
    ClaimLink: claim_link,
    SettleClaim: settle_claim,
    RevokeLink: revoke_link,
    RecordLinkPrivacy: record_link_privacy,
    RegisterInstance: register_instance,
    ForgetInstance: forget_instance,
    MarkDraining: mark_draining,
    BeginImport: begin_import,
    ImportRecords: import_records,
    FinishImport: finish_import,
    WriteRecords: write_records,
    AddRecords: write_records,
    SetDirectory: set_directory,
    SetAccess: set_access,
    UpdateGoal: update_goal,
    MarkDamaged: mark_damaged,
    RepairInline: repair_inline,
    StoreSha256: store_sha256,
    SetEncryption: set_encryption,
    ChargeFiles: charge_files,
    AbandonBlobs: abandon_blobs,
    **directories.DECISIONS,
    **settings.DECISIONS,
    **multipart.DECISIONS,
    **versions.DECISIONS,
    **publishing.DECISIONS,
}

DECISIONS: Mapping[type[Command[Any]], Callable[[Any, Facts], Decision]] = frozendict(
    {kind: _indexing(decide) for kind, decide in _UNINDEXED.items()}
)

MAINTENANCE_COMMANDS: tuple[type[Command[Any]], ...] = (
    PurgeLinks,
    DropGarbage,
    Condemn,
    ForgetCondemned,
    ClearImport,
)
