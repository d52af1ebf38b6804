"""The in-memory part of the Raft log: all entries after the compaction point."""

from bisect import bisect_right
from collections.abc import Sequence
from itertools import accumulate

from callfs.raft.messages import Entry

ENTRY_BYTES = 32
"""The overhead of an entry beyond its data: on the wire, and approximately in memory."""


class Log:
    """
    The consecutive entries after the compaction point. Earlier entries are contained in the state machine.

    Terms, sizes and positions are looked up without a scan, using runs of equal terms and prefix sums of sizes that
    are maintained alongside the entries.

    :param index: the index of the compaction point, or 0 if the log has never been compacted.
    :param term: the term of the compaction point.
    """

    def __init__(self, index: int, term: int) -> None:
        self.compacted_index = index
        """The index of the last compacted entry (the compaction point)."""
        self.compacted_term = term
        """The term of the last compacted entry."""
        self.last_index = index
        """The index of the last entry, or of the compaction point if the log is empty."""
        self.last_term = term
        """The term of the last entry, or of the compaction point if the log is empty."""
        self.reset(index, term)

    def reset(self, index: int, term: int) -> None:
        """Discard all entries, and continue from the given compaction point."""
        self.compacted_index = self.last_index = index
        self.compacted_term = self.last_term = term
        self._entries: list[Entry] = []
        self._sums: list[int] = []
        self._compacted_sum = 0
        self._run_starts: list[int] = []
        self._run_terms: list[int] = []

    @property
    def size_bytes(self) -> int:
        """The total size of all entries."""
        return self.bytes_between(self.compacted_index, self.last_index)

    def bytes_between(self, after: int, to: int) -> int:
        """Return the total size of the entries in the range (``after``, ``to``]."""
        return self._sum(to) - self._sum(after)

    def term_at(self, index: int) -> int | None:
        """Return the term of an entry or of the compaction point, or ``None`` if the index is out of range."""
        if index == self.compacted_index:
            return self.compacted_term
        if self.compacted_index < index <= self.last_index:
            return self._entries[index - self.compacted_index - 1].term
        return None

    def first_index_of(self, term: int) -> int:
        """Return the index of the first entry of ``term``, which must occur in the log."""
        return self._run_starts[bisect_right(self._run_terms, term) - 1]

    def last_index_of(self, term: int) -> int | None:
        """Return the index of the last entry of ``term``, or ``None`` if the log has no such entry."""
        run = bisect_right(self._run_terms, term)
        if run == 0 or self._run_terms[run - 1] != term:
            return self.compacted_index if term == self.compacted_term else None
        return self._run_starts[run] - 1 if run < len(self._run_starts) else self.last_index

    def append(self, entries: Sequence[Entry]) -> None:
        """
        Append entries.

        :param entries: consecutive entries that directly follow the last one, with non-decreasing terms.
        """
        if not entries:
            return
        if entries[-1].term != self.last_term or not self._run_terms:
            self._record_runs(entries)
        sizes = [len(entry.data) + ENTRY_BYTES for entry in entries]
        sizes[0] += self._sum(self.last_index)
        self._sums.extend(accumulate(sizes))
        self._entries.extend(entries)
        self.last_index += len(entries)

    def truncate(self, index: int) -> None:
        """Delete the entries from ``index`` on."""
        keep = index - self.compacted_index - 1
        del self._entries[keep:]
        del self._sums[keep:]
        while self._run_starts and self._run_starts[-1] >= index:
            self._run_starts.pop()
            self._run_terms.pop()
        self.last_index = index - 1
        self.last_term = self._run_terms[-1] if self._run_terms else self.compacted_term

    def compact(self, index: int) -> None:
        """Discard the entries up to and including ``index``, which must be in the log."""
        term = self.term_at(index)
        assert term is not None, "the compaction index must be in the log"
        discarded = index - self.compacted_index
        self._compacted_sum = self._sum(index)
        del self._entries[:discarded]
        del self._sums[:discarded]
        self.compacted_index, self.compacted_term = index, term
        self._compact_runs()

    def slice(self, start: int, stop: int, max_bytes: int) -> tuple[Entry, ...]:
        """
        Return the entries from ``start`` to ``stop`` inclusive, limited to ``max_bytes`` but at least one entry.

        :param start: an index after the compaction point.
        """
        offset = start - self.compacted_index - 1
        end = min(stop, self.last_index) - self.compacted_index
        if end <= offset:
            return ()
        fitting = bisect_right(self._sums, self._sum(start - 1) + max_bytes, offset, end)
        return tuple(self._entries[offset : max(fitting, offset + 1)])

    def _sum(self, index: int) -> int:
        """Return the total size of all entries up to ``index``, including compacted ones."""
        return self._sums[index - self.compacted_index - 1] if index > self.compacted_index else self._compacted_sum

    def _record_runs(self, entries: Sequence[Entry]) -> None:
        for entry in entries:
            if entry.term != self.last_term or not self._run_terms:
                self._run_starts.append(entry.index)
                self._run_terms.append(entry.term)
                self.last_term = entry.term

    def _compact_runs(self) -> None:
        """Discard the term runs before the compaction point, and shorten the run that spans it."""
        first = bisect_right(self._run_starts, self.compacted_index + 1) - 1
        del self._run_starts[: max(first, 0)]
        del self._run_terms[: max(first, 0)]
        if not self._entries:
            self._run_starts, self._run_terms = [], []
        elif self._run_starts:
            self._run_starts[0] = max(self._run_starts[0], self.compacted_index + 1)
