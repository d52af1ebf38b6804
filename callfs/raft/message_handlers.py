"""Routes each message to the responsible component of the core, following the tables in ``dispatch.py``."""

from collections.abc import Callable, Mapping
from typing import Any

from callfs.raft.dispatch import HANDLERS, MessageAction, OnNewerTerm, OnOlderTerm, on_newer_term, on_older_term
from callfs.raft.election import disk_matches
from callfs.raft.messages import (
    Append,
    AppendRejection,
    AppendResponse,
    Heartbeat,
    HeartbeatResponse,
    Message,
    ReadIndexRequest,
    ReadIndexResponse,
    Removed,
    Sender,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from callfs.raft.roles import Roles
from callfs.raft.state import RaftState
from callfs.raft.types import Role


class MessageHandlers:
    """
    A dispatcher that passes each message to the responsible component and triggers any resulting role change.

    :param state: the state shared by all components of the core.
    :param roles: the owner of the other components.
    """

    def __init__(self, state: RaftState, roles: Roles) -> None:
        self._state = state
        self._roles = roles
        self._actions: Mapping[MessageAction, Callable[[Sender, Any], None]] = {
            MessageAction.APPEND: self._handle_append,
            MessageAction.HEARTBEAT: self._handle_heartbeat,
            MessageAction.UPDATE_PROGRESS: self._handle_append_response,
            MessageAction.BACKTRACK: self._handle_append_rejection,
            MessageAction.CONFIRM_ROUND: self._handle_heartbeat_response,
            MessageAction.VOTE: self._handle_vote_request,
            MessageAction.COUNT_VOTE: self._handle_vote_response,
            MessageAction.CONFIRM_READ: self._handle_read_index_request,
            MessageAction.SERVE_READS: self._handle_read_index_response,
            MessageAction.CAMPAIGN: self._handle_timeout_now,
        }

    def step(self, sender: Sender, message: Message) -> None:
        """Process a message."""
        state = self._state
        if isinstance(message, Removed):
            self._handle_removed(message)
        elif state.role is Role.LEADER and not self._is_from_member(sender, message):
            return
        elif message.term < state.term:
            self._handle_older_term(sender, message)
        elif message.term == state.term or self._handle_newer_term(sender, message):
            action = HANDLERS[type(message)][state.role]
            if action is not MessageAction.IGNORE:
                self._actions[action](sender, message)

    def _is_from_member(self, sender: Sender, message: Message) -> bool:
        """
        Return whether the leader may process a message: the sender must be a member on the disk it joined with.
        """
        progress = self._roles.replication.peers.get(sender.node_id)
        if progress is None:
            self._roles.changes.notify_removed(sender.node_id)
            return False
        progress.disk_mismatch = not disk_matches(self._state.membership, sender)
        if not progress.disk_mismatch and message.term == self._state.term:
            progress.silent_ticks = 0
        return not progress.disk_mismatch

    def _handle_newer_term(self, sender: Sender, message: Message) -> bool:
        """Adopt the message's newer term if required. Return whether the message needs further processing."""
        match on_newer_term(message):
            case OnNewerTerm.BECOME_FOLLOWER_UNLESS_LEADER_ACTIVE | OnNewerTerm.KEEP_TERM_UNLESS_LEADER_ACTIVE if (
                self._has_active_leader()
            ):
                return False
            case OnNewerTerm.FOLLOW_SENDER:
                self._roles.become_follower(message.term, sender.node_id)
            case OnNewerTerm.BECOME_FOLLOWER | OnNewerTerm.BECOME_FOLLOWER_UNLESS_LEADER_ACTIVE:
                self._roles.become_follower(message.term, None)
        return True

    def _has_active_leader(self) -> bool:
        """
        Return whether a leader was active within the election timeout. If so, no vote is granted (thesis 4.2.3).
        """
        state = self._state
        return state.role is Role.LEADER or (
            state.leader is not None and self._roles.leader_silent_ticks < state.settings.election_ticks
        )

    def _handle_older_term(self, sender: Sender, message: Message) -> None:
        state, action = self._state, on_older_term(message)
        if action is OnOlderTerm.SEND_TERM:
            state.send(sender.node_id, AppendResponse(state.term, 0))
        elif action is OnOlderTerm.REJECT_VOTE and isinstance(message, VoteRequest):
            state.send(sender.node_id, VoteResponse(state.term, False, message.pre_vote))

    # -- messages to a follower

    def _handle_append(self, sender: Sender, append: Append) -> None:
        self._roles.on_leader_contact(sender.node_id)
        self._roles.follower.append(sender.node_id, append)

    def _handle_heartbeat(self, sender: Sender, heartbeat: Heartbeat) -> None:
        self._roles.on_leader_contact(sender.node_id)
        self._roles.follower.heartbeat(sender.node_id, heartbeat)

    def _handle_vote_request(self, sender: Sender, request: VoteRequest) -> None:
        if self._roles.election.handle_request(sender, request):
            self._roles.on_vote_granted()

    def _handle_read_index_response(self, sender: Sender, response: ReadIndexResponse) -> None:
        if sender.node_id == self._state.leader:
            self._roles.reads.handle_response(response)

    def _handle_timeout_now(self, sender: Sender, _: TimeoutNow) -> None:
        if self._roles.election.may_campaign():
            self._roles.become_candidate(forced=True)

    def _handle_removed(self, removal: Removed) -> None:
        """Accept that this node was removed, unless its log has a newer membership or it was never a member."""
        state, history = self._state, self._state.history
        newest = history.index if history.current.get(state.node_id) is None else history.index + 1
        was_member = history.was_member(state.node_id, state.disk_id)
        if state.role is not Role.LEADER and was_member and removal.index >= newest:
            self._roles.become_follower(state.term, None)
            state.removed = True

    # -- messages to a leader or candidate

    def _handle_append_response(self, sender: Sender, response: AppendResponse) -> None:
        self._roles.replication.matched(sender.node_id, response)
        self._roles.maybe_commit()
        self._follower_progressed(sender.node_id)

    def _handle_append_rejection(self, sender: Sender, rejection: AppendRejection) -> None:
        self._roles.replication.rejected(sender.node_id, rejection)
        self._roles.changes.disown_if_data_lost(sender.node_id)

    def _handle_heartbeat_response(self, sender: Sender, response: HeartbeatResponse) -> None:
        self._roles.replication.heartbeat_acknowledged(sender.node_id, response)
        self._roles.reads.confirm()
        self._follower_progressed(sender.node_id)

    def _follower_progressed(self, peer: str) -> None:
        """Continue a leadership transfer or a promotion that was waiting for this follower."""
        if self._state.role is Role.LEADER and peer in self._roles.replication.peers:
            self._roles.transfer.maybe_send_timeout_now(peer)
            if self._roles.transfer.transferee is None:
                self._roles.changes.promote_if_caught_up(peer)

    def _handle_read_index_request(self, sender: Sender, request: ReadIndexRequest) -> None:
        self._roles.reads.handle_request(sender, request)

    def _handle_vote_response(self, sender: Sender, response: VoteResponse) -> None:
        self._roles.handle_outcome(self._roles.election.record_vote(sender, response))
