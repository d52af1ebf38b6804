"""Size limits on the commands that a leader accepts, both per command and for the in-memory log as a whole."""

from collections.abc import Sequence

from callfs.raft.errors import Refusal
from callfs.raft.log import ENTRY_BYTES
from callfs.raft.state import RaftState


class ProposalLimits:
    """
    A check that rejects proposals which would make the log too large.

    :param state: the state shared by all components of the core.
    """

    def __init__(self, state: RaftState) -> None:
        self._state = state

    def count_accepted(self, commands: Sequence[bytes]) -> tuple[int, Refusal | None]:
        """
        Return how many of the commands can be appended as one batch.

        :returns: the count, and the reason the next command is rejected (``TOO_LARGE`` or ``BUSY``), or ``None`` if
            all are accepted.
        """
        if self._all_fit(commands):
            return len(commands), None
        accepted_bytes = 0
        for number, command in enumerate(commands):
            size_bytes = len(command) + ENTRY_BYTES
            refusal = self._check(size_bytes, accepted_bytes)
            if refusal is not None:
                return number, refusal
            accepted_bytes += size_bytes
        return len(commands), None

    def _all_fit(self, commands: Sequence[bytes]) -> bool:
        """Return whether all commands certainly fit. This fast path compares against the size of the whole log."""
        settings = self._state.settings
        sizes = [len(command) for command in commands]
        total = self._state.log.size_bytes + sum(sizes) + len(sizes) * ENTRY_BYTES
        return (
            max(sizes, default=0) <= settings.max_entry_bytes
            and total <= settings.max_uncommitted_bytes
            and total <= 2 * settings.max_log_bytes
        )

    def _check(self, size_bytes: int, accepted_bytes: int) -> Refusal | None:
        """
        Return the reason a command does not fit, or ``None``.

        The limit on uncommitted bytes does not apply if nothing else is uncommitted.
        """
        log, settings = self._state.log, self._state.settings
        if size_bytes > settings.max_entry_bytes + ENTRY_BYTES:
            return Refusal.TOO_LARGE
        if log.size_bytes + accepted_bytes > 2 * settings.max_log_bytes:
            return Refusal.BUSY
        uncommitted = log.bytes_between(self._state.commit, log.last_index) + accepted_bytes
        over_limit = uncommitted > 0 and uncommitted + size_bytes > settings.max_uncommitted_bytes
        return Refusal.BUSY if over_limit else None
