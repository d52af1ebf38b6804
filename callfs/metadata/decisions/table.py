"""
Maps each command to its decision function, which returns a decision or raises a documented error.

Queue maintenance commands (purge, drop, condemn, postpone) and ``ClearImport`` are never rejected and have no entry
here. Each store implements them with a few set-based statements.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from types import MappingProxyType
from typing import Any

from callfs.metadata.commands import (
    BeginImport,
    ClaimLink,
    Command,
    ConsumeLink,
    CreateDirectory,
    CreateFile,
    FinishImport,
    ForgetInstance,
    ImportRecords,
    IssueLink,
    LockPath,
    MarkDraining,
    Move,
    NoteCopy,
    PutFile,
    QueueRepair,
    RefreshLock,
    RegisterInstance,
    Relocate,
    Remove,
    RevokeLink,
    SettleClaim,
    UnlockPath,
)
from callfs.metadata.decisions.effects import Decision
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.imports import begin_import, finish_import, import_records
from callfs.metadata.decisions.instances import forget_instance, mark_draining, register_instance
from callfs.metadata.decisions.links import claim_link, consume_link, issue_link, revoke_link, settle_claim
from callfs.metadata.decisions.placement.relocate import relocate
from callfs.metadata.decisions.placement.repair import queue_repair
from callfs.metadata.decisions.tree.create import create_directory, create_file, put_file
from callfs.metadata.decisions.tree.remove import remove
from callfs.metadata.decisions.tree.rename import move
from callfs.metadata.decisions.tree.unfinished_copies import note_copy
from callfs.metadata.decisions.tree.write_locks import lock_path, refresh_lock, unlock_path

DECISIONS: Mapping[type[Command[Any]], Callable[[Any, Facts], Decision]] = MappingProxyType(
    {
        CreateFile: create_file,
        PutFile: put_file,
        CreateDirectory: create_directory,
        Remove: remove,
        Move: move,
        Relocate: relocate,
        QueueRepair: queue_repair,
        LockPath: lock_path,
        RefreshLock: refresh_lock,
        UnlockPath: unlock_path,
        NoteCopy: note_copy,
        IssueLink: issue_link,
        ConsumeLink: consume_link,
        ClaimLink: claim_link,
        SettleClaim: settle_claim,
        RevokeLink: revoke_link,
        RegisterInstance: register_instance,
        ForgetInstance: forget_instance,
        MarkDraining: mark_draining,
        BeginImport: begin_import,
        ImportRecords: import_records,
        FinishImport: finish_import,
    }
)
