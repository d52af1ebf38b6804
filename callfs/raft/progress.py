"""The leader's view of a follower's replication progress, with the same three states as etcd."""

import enum
from collections import deque

_MAX_LOSS_REPORTS = 8
"""The number of consecutive reports of lost entries that rules out delayed or duplicated messages as the cause."""


class Phase(enum.Enum):
    """The mode in which the leader sends entries to a follower (etcd's ``StateType``)."""

    PROBE = "probe"
    """The follower's match index is unknown, so the leader sends one append at a time."""
    REPLICATE = "replicate"
    """The match index is known, so the leader pipelines appends without waiting for responses."""
    SNAPSHOT = "snapshot"
    """The follower needs compacted entries, so the leader sends no appends until it has installed a snapshot."""


class Progress:
    """
    One follower's match index and in-flight appends.

    :param next_index: the initial guess for the next entry the follower needs.
    """

    def __init__(self, next_index: int) -> None:
        self.phase = Phase.PROBE
        self.match = 0
        self.next_index = next_index
        self.round = 0
        self.silent_ticks = 0
        self.sent_commit = 0
        self.disk_mismatch = False
        self._probe_sent = False
        self._inflight: deque[tuple[int, int]] = deque()
        self._inflight_bytes = 0
        self._match_at_heartbeat = 0
        self._loss_reports = 0
        self._log_check_index: int | None = None

    @property
    def has_lost_entries(self) -> bool:
        """
        Whether the follower repeatedly reports that it lacks the last entry it acknowledged.

        If so, its disk was rolled back, for example to a backup, and its record of past votes is lost too.
        """
        return self._loss_reports >= _MAX_LOSS_REPORTS

    @property
    def inflight(self) -> int:
        """The number of unacknowledged appends."""
        return len(self._inflight)

    def may_send(self, max_inflight: int, max_bytes: int) -> bool:
        """Return whether flow control allows another append."""
        if self.phase is Phase.REPLICATE:
            return len(self._inflight) < max_inflight and self._inflight_bytes < max_bytes
        return self.phase is Phase.PROBE and not self._probe_sent

    def sent(self, last_index: int, size_bytes: int, commit: int) -> None:
        """Record that an append ending at ``last_index`` was sent."""
        self.sent_commit = commit
        if self.phase is Phase.PROBE:
            self._probe_sent = True
        elif last_index >= self.next_index:
            self.next_index = last_index + 1
            self._inflight.append((last_index, size_bytes))
            self._inflight_bytes += size_bytes

    def matched(self, index: int) -> None:
        """Record that the follower's log durably matches up to ``index``, and start pipelining."""
        if index >= self.match:
            self._loss_reports = 0
            self._log_check_index = None
        self.match = max(self.match, index)
        self.next_index = max(self.next_index, self.match + 1)
        while self._inflight and self._inflight[0][0] <= self.match:
            self._inflight_bytes -= self._inflight.popleft()[1]
        if self.phase is Phase.PROBE:
            self._enter(Phase.REPLICATE, self.match + 1)

    @property
    def needs_log_check(self) -> bool:
        """
        Whether the follower may have lost acknowledged entries that the leader has since compacted.

        A snapshot would hide such a loss. The leader therefore first sends an empty append at the compaction point
        to learn where the follower's log ends.
        """
        return self._log_check_index is not None

    def log_check_sent(self, previous_index: int, commit: int) -> None:
        """Record that an empty append was sent to learn where the follower's log ends."""
        self.sent_commit = commit
        self._log_check_index = previous_index
        self._probe_sent = True

    def rejected(self, previous_index: int, retry_index: int, last_index: int | None = None) -> None:
        """
        Record that the follower rejected an append because it lacks the preceding entry.

        :param retry_index: the next index to send, according to the follower's hint.
        :param last_index: the follower's last index, if the rejection reveals it.
        """
        if previous_index <= self.match:
            self._loss_reports += previous_index == self.match
            return
        if last_index is not None and last_index < self.match and self.phase is not Phase.SNAPSHOT:
            self._lost_entries_reported(previous_index)
            return
        if previous_index == self._log_check_index:
            self._loss_reports, self._log_check_index = 0, None
            self._enter(Phase.PROBE, self.match + 1)
            return
        if self.phase is Phase.REPLICATE:
            self._enter(Phase.PROBE, self.match + 1)
        elif self.phase is Phase.PROBE and previous_index == self.next_index - 1:
            self._enter(Phase.PROBE, max(self.match + 1, min(retry_index, previous_index)))

    def heartbeat_acknowledged(self, round_number: int) -> bool:
        """
        Record a heartbeat response.

        :returns: whether appends appear to be lost: some are in flight, and none was acknowledged since the
            previous heartbeat.
        """
        self.round = max(self.round, round_number)
        self._probe_sent = False
        stalled = (
            self.phase is Phase.REPLICATE
            and self.match < self.next_index - 1
            and self.match == self._match_at_heartbeat
        )
        self._match_at_heartbeat = self.match
        return stalled

    def appends_lost(self) -> None:
        """Treat the in-flight appends as lost, and return to probing."""
        self._enter(Phase.PROBE, self.match + 1)
        if self.match:
            self._log_check_index = 0

    def become_snapshot(self) -> None:
        """Pause appends until the follower has a snapshot, because the next entry it needs was compacted."""
        self._enter(Phase.SNAPSHOT, self.next_index)

    def snapshot_ended(self, index: int | None) -> None:
        """
        Record that a snapshot was installed or has failed.

        :param index: the snapshot's last index, or ``None`` on failure. After a failure, the follower must respond
            before the leader tries again.
        """
        if self.phase is Phase.SNAPSHOT:
            self._enter(Phase.PROBE, max(self.match, index or 0) + 1)
            self._probe_sent = index is None

    def _lost_entries_reported(self, previous_index: int) -> None:
        """
        Count a report that the follower lacks entries it acknowledged.

        Only responses to the current log check count, because others may be delayed.
        """
        self._loss_reports += previous_index == self._log_check_index
        self._log_check_index = self._log_check_index or 0
        self._enter(Phase.PROBE, self.match + 1)
        self._probe_sent = True

    def _enter(self, phase: Phase, next_index: int) -> None:
        self.phase, self.next_index = phase, next_index
        self._probe_sent = False
        self._inflight.clear()
        self._inflight_bytes = 0
