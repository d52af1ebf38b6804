"""The rounds of one pass."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain

from callfs.cli.files.excludes import Excludes
from callfs.cli.files.failures import Skipped
from callfs.cli.files.local_tree import fold
from callfs.cli.two_way import brake, halts
from callfs.cli.two_way.deletions import needs_second_look, remember_refused, without_waiting
from callfs.cli.two_way.disk import Disk
from callfs.cli.two_way.exclusions import is_excluded
from callfs.cli.two_way.executor import KEEPS_CHANGING, Executor, Observer
from callfs.cli.two_way.halts import Resolution
from callfs.cli.two_way.journal import Journal
from callfs.cli.two_way.listing import Listing
from callfs.cli.two_way.planning.planner import DELETIONS, Limits, Plan, Problem, plan
from callfs.cli.two_way.planning.preview import preview
from callfs.cli.two_way.planning.values import (
    DIRECTORY,
    NO_BASE,
    Action,
    BaseEntry,
    Operation,
    Subtrees,
)
from callfs.cli.two_way.privacy import find_withheld, hold_copies
from callfs.cli.two_way.scan import scan
from callfs.cli.two_way.server import Server
from callfs.cli.two_way.state import State
from callfs.client import ContentChanged

_MAX_ROUNDS = 40
_MAX_IDLE_ROUNDS = 4
_MIN_ROUND_LIMIT = 50_000
"""The most operations of a round, except in a very large tree. Its uploads stay in memory until the next."""
_SAVE_SECONDS = 1.0
"""The time for which an editor may leave a file missing or empty while it saves."""
_COLLISION = "its name differs from another only in case or Unicode form, which this disk ignores; rename one"
_PROBLEMS: dict[Problem, Callable[[], Exception]] = {
    Problem.HELD: halts.held,
    Problem.PRIVATE: partial(
        PermissionError,
        "not uploaded, because that path is private on the server; share it there, or move this away",
    ),
    Problem.NO_PARENT: partial(NotADirectoryError, "not synced, because its directory is not"),
}


@dataclass(frozen=True, kw_only=True)
class Context:
    """
    The parts and settings of a sync.

    :ivar label: returns the machine and time that conflict names contain.
    """

    disk: Disk
    server: Server
    observer: Observer
    excludes: Excludes
    jobs: int
    label: Callable[[], str]
    seconds: Callable[[], float]
    sleep: Callable[[float], object]


class Pass:
    """One attempt to make both sides equal. After an exception, its state must be discarded."""

    def __init__(self, context: Context, state: State, resolution: Resolution | None = None) -> None:
        self._context = context
        self._state = state
        self._resolution = resolution
        self._is_approved = resolution in (Resolution.APPLY, Resolution.SERVER)
        self._deletes_anyway = resolution in (Resolution.APPLY, Resolution.DELETE)
        self._journal = Journal(state, context.disk, self._report_conflict)
        self._listing = Listing(state, context.server, self._journal.observe, context.jobs)
        self._executor = Executor(
            state, context.disk, context.server, context.observer, self._settle_local, context.jobs
        )
        self._scanned_at = 0.0
        self._unsynced: dict[str, Exception] = {}
        """The paths that the current round leaves out, apart from those that the executor has given up."""
        self._are_holds_final = True
        self._released: dict[str, bytes] = {}
        self._idle_rounds = 0
        self._has_braked = False
        self._seen: set[Operation] = set()
        """The operations of the previous round that needed a second look."""

    @property
    def errors(self) -> dict[str, Exception]:
        """The paths on which the sides still differ, each with the reason."""
        return self._unsynced | self._executor.errors

    def run(self) -> None:
        """
        Perform rounds until nothing is left to do but :attr:`errors`.

        :raises callfs.cli.two_way.halts.Halt: the user must decide how to go on.
        """
        self._settle_local(list(self._state.pending))
        if not any(self._run_round() for _ in range(_MAX_ROUNDS)):
            self._unsynced[""] = ContentChanged("files kept changing, so some are not synced yet")

    def _run_round(self) -> bool:
        """Plan, and perform what is ready. Return whether the pass is over."""
        state, context = self._state, self._context
        found = self._plan()
        planned = self._executor.without_repeated(found.operations)
        operations = self._without_waiting(planned)
        self._idle_rounds = 0 if operations else self._idle_rounds + 1
        changing = state.stale.keys() - self._listing.errors.keys()
        is_unsure = bool(changing) or found.needs_complete_view or not self._are_holds_final
        if not operations and (not is_unsure or self._idle_rounds == _MAX_IDLE_ROUNDS):
            self._unsynced |= dict.fromkeys(changing, ContentChanged(KEEPS_CHANGING))
            remember_refused(state, self.errors, are_deletions_waiting=bool(planned))
            state.commit()
            return True
        ready = [each for each in operations if each in self._seen or not needs_second_look(each)]
        self._seen = set(filter(needs_second_look, operations))
        try:
            self.check_brake(operations)
        except halts.Halt:
            if len(ready) == len(operations) or self._has_braked:
                raise
            self._has_braked, ready = True, []  # a directory that was renamed during the scan looks deleted
        others = [each for each in ready if each.action not in DELETIONS]
        limit = max(_MIN_ROUND_LIMIT, len(state.local) // 4)
        if self._perform(others[:limit]) and len(others) <= limit:
            self._perform(self._without_waiting([each for each in ready if each.action in DELETIONS]))
        if not operations or len(ready) < len(operations):
            context.sleep(min(_SAVE_SECONDS, max(0, self._scanned_at + _SAVE_SECONDS - context.seconds())))
        return False

    def preview(self) -> list[Operation]:
        """Return the operations that a pass would perform first on each path."""
        state, reported = self._state, set(self._state.withheld)
        limits = self._look()
        for path in sorted(limits.withheld & reported):
            self._context.observer.withheld(path, not state.remote[path].is_foreign)
        found = preview(state.trees, limits, self._context.label())
        self._add_problems(found)
        return self._without_waiting(found.operations)

    def check_brake(self, operations: Sequence[Operation]) -> None:
        """Raise a halt if operations would destroy too much."""
        if not self._is_approved:
            brake.check(self._state, operations, self._context.seconds())

    def _perform(self, operations: Sequence[Operation]) -> bool:
        def count(operation: Operation) -> None:
            if not self._is_approved:
                brake.count(self._state, operation, self._context.seconds())

        return self._executor.perform(operations, count)

    def _without_waiting(self, operations: list[Operation]) -> list[Operation]:
        if self._deletes_anyway:
            return operations
        operations, reasons = without_waiting(self._state, operations, self.errors)
        self._unsynced |= reasons
        return operations

    def _settle_local(self, paths: Iterable[str]) -> None:
        # The later of two clocks, so that one wrong clock cannot make the trash expire early.
        now = max(self._context.seconds(), self._state.settings.get("server_time", 0))
        self._journal.settle_local(paths, self._context.label(), now)

    def _report_conflict(self, path: str, copy: str) -> None:
        self._context.observer.performed(Operation(Action.CONFLICT_LOCAL, copy, path))

    def _plan(self) -> Plan:
        state, context = self._state, self._context
        found = plan(state.trees, self._look(), context.label())
        while found.base:
            path, entry = found.base.popitem()
            state.base.put(path, entry)
            if entry is not None and entry.digest:
                context.disk.note(path)
        state.commit()
        self._add_problems(found)
        return found

    def _add_problems(self, found: Plan) -> None:
        self._unsynced |= {path: _PROBLEMS[problem]() for path, problem in found.problems.items()}

    def _look(self) -> Limits:
        """Bring the three trees up to date, and return the limits for planning."""
        state, context = self._state, self._context
        # Scanning comes first, so that whatever is uploaded is older than the latest news about private entries.
        scanned = scan(context.disk, state.local, context.excludes)
        self._scanned_at = context.seconds()
        self._journal.settle_scan()
        state.commit()  # if the server is unreachable, the next pass need not read the files again
        self._resolve()
        self._listing.refresh()
        excluded = Subtrees((*scanned.excluded, *_excluded_on_server(state, context.excludes)))
        self._unsynced = scanned.errors | self._listing.errors
        if context.disk.ignores_case:
            self._unsynced |= dict.fromkeys(_collisions(state, excluded), Skipped(_COLLISION))

        withheld = find_withheld(state, context.server, excluded, context.jobs)
        self._journal.settle_remote(withheld)
        is_complete = not (withheld or state.held) or (not state.stale and scanned.is_complete())
        self._are_holds_final = hold_copies(state, withheld, scanned, is_complete, context.observer.withheld)
        unknown = Subtrees((*self._unsynced, *self._executor.given_up, *state.stale))
        unknown.update(path for operation in state.pending.values() for path in operation.paths)
        return Limits(
            excluded=excluded,
            unknown=unknown,
            withheld=withheld,
            held=Subtrees(path for path, digest in state.held.items() if self._released.get(path) != digest),
            unmovable=self._executor.unmovable,
            is_complete=is_complete,
        )

    def _resolve(self) -> None:
        """Apply the user's decision, after the first scan."""
        state, resolution = self._state, self._resolution
        self._resolution = None
        if resolution in (Resolution.MERGE, Resolution.SERVER):
            self._listing.reset()
            state.pending.replace({})
            state.born_private.replace({})
            for path in list(state.base):
                state.void(path)
        if resolution is Resolution.SERVER:  # a local entry that equals the base gives way to the server
            for path, entry in state.local.items():
                state.base.put(path, BaseEntry(entry.digest, state.base.get(path, NO_BASE).is_private))
        if resolution is Resolution.SHARE:
            self._released = dict(state.held)
            state.held.replace({})
        if resolution in (Resolution.MERGE, Resolution.SERVER, Resolution.APPLY):
            state.destroyed.replace({})


def _excluded_on_server(state: State, excludes: Excludes) -> Iterator[str]:
    for path, entry in state.remote.items():
        is_directory, local = entry.digest == DIRECTORY, state.local.get(path)
        is_checked = local is not None and (local.digest == DIRECTORY) == is_directory
        if not is_checked and is_excluded(excludes, path, is_directory):
            yield path


def _collisions(state: State, excluded: Subtrees) -> Iterator[str]:
    """Yield the paths that would be the same local entry as another path."""
    spellings: dict[str, str] = {}
    for path in chain(state.local, state.remote):
        if not excluded.covers(path) and (other := spellings.setdefault(fold(path), path)) != path:
            yield from (path, other)
