"""
Recovery from a permanent loss of quorum, in which one surviving node starts a new cluster.

Raft cannot recover from this automatically, because only an operator can distinguish lost nodes from unreachable
ones. Recovery appends one entry to the survivor's log: a membership with only this node, a new cluster ID and a new
disk ID. All earlier entries then count as committed. Acknowledged entries that this node has are preserved, and
entries whose outcome was unknown become committed. The state machine keeps its store identity.

The old and new clusters have different IDs, so the handshake refuses connections between them. An old node cannot
vote, lead or overwrite anything in the new cluster until its directory has been emptied and it has joined again.
"""

import sqlite3
from dataclasses import dataclass
from pathlib import Path

import msgspec

from callfs.cluster.log.file import FILE_NAME, DiskIdentity, LogFile, LogUnusable, StoredLog
from callfs.ids import TokenBytes, new_store_id
from callfs.raft.membership import Member, Membership, decode_membership, encode_membership
from callfs.raft.messages import Entry, EntryKind
from callfs.raft.types import HardState, PersistedState, SnapshotMeta, Write, reconcile_with_state
from callfs.runtime.failpoints import Failpoint, no_failpoint
from callfs.runtime.file_status import exists


class NothingToRecover(Exception):
    """
    This node cannot or need not start a new cluster. Nothing was changed.

    The message is intended for the operator.
    """


@dataclass(frozen=True, kw_only=True)
class Survivor:
    """
    A summary of the cluster data on a stopped node.

    :param membership: the latest membership in its log or state machine.
    :param last_index: the index of its last entry.
    :param committed: the highest index that the node knew to be committed.
    :param log_lost: whether the log is missing. The state machine alone may lack the latest acknowledged entries.
    :param outdated: whether the log ends before the state machine's applied index, and is therefore ignored.
    :param is_voter: whether the node, with its current disk, is a voter in that membership.
    """

    node_id: str
    membership: Membership
    last_index: int
    last_term: int
    committed: int
    log_lost: bool
    outdated: bool
    is_voter: bool

    @property
    def others(self) -> tuple[Member, ...]:
        """The members other than this node."""
        return tuple(member for member in self.membership.members if member.node_id != self.node_id)


class Recovery:
    """
    The procedure that turns a stopped node into the first node of a new cluster. All methods block.

    :param directory: ``raft.data_dir``.
    :param state: the state machine's last applied entry. The caller must keep the state machine from being used
        during recovery.
    :param token_bytes: generates the new IDs.
    """

    def __init__(self, directory: Path, node_id: str, state: SnapshotMeta, token_bytes: TokenBytes) -> None:
        self._directory = directory
        self._node_id = node_id
        self._state = state
        self._token_bytes = token_bytes

    def examine(self) -> Survivor:
        """
        Return a summary of the data available for recovery, without changing anything.

        :raises NothingToRecover: the node has no cluster, or is already its only voter.
        :raises callfs.cluster.log.file.LogUnusable: the daemon is running, or the log is damaged.
        """
        if not exists(self._directory / FILE_NAME):
            return self._survivor(None, self._reconcile(PersistedState()))
        log = LogFile(self._directory, self._node_id)
        stored = log.open(self._token_bytes)
        log.close()
        return self._survivor(stored, self._reconcile(stored.saved))

    def execute(self, *, raft_address: str, api_endpoint: str, failpoint: Failpoint = no_failpoint) -> Membership:
        """
        Make this node the only voter of a new cluster, in one durable transaction.

        :param raft_address: the address that this node's peers will connect to.
        :param api_endpoint: the base URL of its API.
        :param failpoint: called with the name of the step, before and after the commit.
        :return: the new membership.
        :raises NothingToRecover: see :meth:`examine`.
        :raises callfs.cluster.log.file.LogUnusable: the daemon is running, or the log is damaged or unwritable.
        """
        survivor = self.examine()
        log = LogFile(self._directory, self._node_id)
        stored = log.open(self._token_bytes)
        try:
            disk_id, cluster_id = (new_store_id(self._token_bytes) for _ in range(2))
            member = Member(self._node_id, disk_id, raft_address, api_endpoint, True)
            membership = Membership(cluster_id, (member,))
            write = _recovery_write(survivor, self._reconcile(stored.saved), membership)
            connection = log.connection
            connection.execute("BEGIN IMMEDIATE")
            log.put_fact("identity", DiskIdentity(self._node_id, disk_id))
            log.put_fact("cluster", cluster_id)
            log.apply_write(write)
            failpoint("recovery.before_commit")
            connection.execute("COMMIT")
            failpoint("recovery.after_commit")
        except sqlite3.Error as error:
            raise LogUnusable(
                f"can't write to the raft log in {self._directory}: {error}; nothing was changed"
            ) from error
        finally:
            log.close()
        return membership

    def _reconcile(self, saved: PersistedState) -> PersistedState:
        """Return the persisted state that the node would start from."""
        try:
            return reconcile_with_state(saved, self._state)
        except ValueError as error:
            raise NothingToRecover(
                f"the state of this node is older than its log ({error}), so entries are permanently missing: "
                "recover from another node, or restore the state from a newer copy"
            ) from error

    def _survivor(self, stored: StoredLog | None, saved: PersistedState) -> Survivor:
        last = saved.entries[-1] if saved.entries else None
        membership = _newest_membership(saved)
        if not membership.cluster_id:
            raise NothingToRecover("this node never belonged to a cluster: there is nothing to recover")
        member = membership.get(self._node_id)
        disk_id = None if stored is None else stored.identity.disk_id
        is_voter = member is not None and member.voter and member.disk_id == disk_id
        if is_voter and membership.voters == (self._node_id,):
            raise NothingToRecover(
                f"node {self._node_id} is already the only voter of its cluster: no recovery is needed, just "
                "start it"
            )
        return Survivor(
            node_id=self._node_id,
            membership=membership,
            last_index=saved.point.index if last is None else last.index,
            last_term=saved.point.term if last is None else last.term,
            committed=max(saved.hard_state.commit, saved.applied),
            log_lost=stored is None,
            outdated=stored is not None and saved.log_is_stale,
            is_voter=is_voter,
        )


def _newest_membership(saved: PersistedState) -> Membership:
    for entry in reversed(saved.entries):
        if entry.kind is EntryKind.MEMBERSHIP:
            try:
                return decode_membership(entry.data)
            except (msgspec.DecodeError, msgspec.ValidationError) as error:
                raise NothingToRecover(
                    f"entry {entry.index} of the log contains a malformed membership: {error}"
                ) from error
    return saved.point.membership


def _recovery_write(survivor: Survivor, saved: PersistedState, membership: Membership) -> Write:
    """Return the write that commits all earlier entries, in a term higher than any this node has seen."""
    index, term = survivor.last_index + 1, max(saved.hard_state.term, survivor.last_term) + 1
    return Write(
        number=0,
        discard_log=saved.log_is_stale,
        point=saved.point if saved.log_is_stale else None,
        entries=(Entry(index, term, EntryKind.MEMBERSHIP, encode_membership(membership)),),
        hard_state=HardState(term, None, index),
    )
