"""The rounds of one pass."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial

from callfs.cli.files.excludes import Excludes
from callfs.cli.files.failures import Skipped
from callfs.cli.files.trees import lineage, parent
from callfs.cli.two_way import halts
from callfs.cli.two_way.actions import KEEPS_CHANGING
from callfs.cli.two_way.background import MIN_BYTES, Background
from callfs.cli.two_way.brake import Brake
from callfs.cli.two_way.deletions import needs_second_look, remember_refused, without_overtaking, without_waiting
from callfs.cli.two_way.disk import Disk
from callfs.cli.two_way.exclusions import is_excluded, stays_excluded
from callfs.cli.two_way.executor import Executor, Observer
from callfs.cli.two_way.halts import Resolution
from callfs.cli.two_way.journal import Journal
from callfs.cli.two_way.listing import Listing
from callfs.cli.two_way.planning.planner import DELETIONS, MKDIRS, Limits, Plan, Problem, plan
from callfs.cli.two_way.planning.preview import preview
from callfs.cli.two_way.planning.values import (
    DIRECTORY,
    NO_BASE,
    Action,
    BaseEntry,
    Operation,
    Subtrees,
    is_file,
)
from callfs.cli.two_way.privacy import find_withheld, hold_copies
from callfs.cli.two_way.questions import Question
from callfs.cli.two_way.scan import Scanner
from callfs.cli.two_way.server import Server
from callfs.cli.two_way.state import State
from callfs.cli.two_way.trash import Trash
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
    Problem.COLLISION: partial(Skipped, _COLLISION),
}


@dataclass(frozen=True, kw_only=True)
class Context:
    """
    The parts and settings of a sync.

    :ivar label: returns the machine and time that conflict names contain.
    :ivar asks: whether the user can be asked about a mass change, so that it need not end the sync.
    """

    disk: Disk
    server: Server
    observer: Observer
    excludes: Excludes
    jobs: int
    label: Callable[[], str]
    seconds: Callable[[], float]
    sleep: Callable[[float], object]
    asks: bool


class Pass:
    """
    One attempt to make both sides equal. After an exception, its state must be discarded.

    :param scanner: that of the earlier passes with this state.
    :param background: takes the large transfers, which the pass then does not wait for.
    :ivar questions: the mass changes that the user must know about, after :meth:`run`.
    """

    def __init__(
        self,
        context: Context,
        state: State,
        resolution: Resolution | None = None,
        *,
        scanner: Scanner | None = None,
        background: Background | None = None,
    ) -> None:
        disk, observer = context.disk, context.observer
        self._context = context
        self._state = state
        self._resolution = resolution
        self._deletes_anyway = resolution is Resolution.DELETE
        self._scanner = scanner or Scanner(disk, state.local, context.excludes)
        self._background = background
        on_added = observer.trashed if resolution else lambda *_: None
        self._trash = Trash(disk, state, on_added=on_added, on_freed=observer.freed)
        self._brake = Brake(
            state, context.server, self._trash, context.seconds, jobs=context.jobs, asks=context.asks
        )
        self._journal = Journal(state, disk, self._trash, self._report_conflict)
        self._listing = Listing(state, context.server, self._journal.observe, context.jobs)
        self._executor = Executor(
            state, disk, context.server, observer, self._trash, self._brake, self._settle_local, context.jobs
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
        self._needs_full_scan = False
        self.questions: list[Question] = []

    @property
    def errors(self) -> dict[str, Exception]:
        """The paths on which the sides still differ, each with the reason."""
        return (
            self._unsynced | self._executor.errors | ({} if self._background is None else self._background.errors)
        )

    @property
    def _transfers(self) -> list[Operation]:
        return [] if self._background is None else self._background.running

    @property
    def _running(self) -> set[str]:
        return {each.path for each in self._transfers}

    def run(self) -> None:
        """
        Perform rounds until nothing is left to do but :attr:`errors`, :attr:`questions` and large transfers.

        :raises callfs.cli.two_way.halts.Halt: the user must decide how to go on.
        """
        interrupted, self._state.interrupted = self._state.interrupted, []
        self._brake.count_interrupted(interrupted)
        self._settle_local(sorted(self._state.pending.keys() - self._running))
        if not any(self._run_round() for _ in range(_MAX_ROUNDS)):
            self._unsynced[""] = ContentChanged("files kept changing, so some are not synced yet")
        self.questions = self._brake.finish(is_complete=not self._background)
        if not (self.errors or self.questions or self._background):
            self._state.unsent.replace({})
        self._state.commit()

    def advance(self) -> bool:
        """Process the large transfers that have ended, and start the next. Return whether a pass is due."""
        if self._background is None:
            return False
        finished = self._executor.collect(self._background)
        self._scanner.doubt(operation.path for operation, _ in finished)
        self._executor.start(self._background)
        return bool(finished) and not (self._background and all(is_success for _, is_success in finished))

    def _run_round(self) -> bool:
        """Plan, and perform what is ready. Return whether the pass is over."""
        state = self._state
        self.advance()
        found = self._plan()
        planned = self._executor.without_repeated(found.operations)
        candidates = self._without_waiting(planned)
        seen, self._seen = self._seen, set(filter(needs_second_look, candidates))
        allowed = self._brake.allowed(
            candidates, self._transfers, is_certain=self._seen <= seen or self._has_braked
        )
        if allowed is None:  # a directory that was renamed during the scan looks deleted
            self._has_braked = self._needs_full_scan = True
            self._pause()
            return False
        operations = self._delegate(allowed)
        self._idle_rounds = 0 if operations else self._idle_rounds + 1
        changing = state.stale.keys() - self._listing.errors.keys()
        needs_view = found.needs_complete_view or not self._are_holds_final
        is_unsure = bool(changing) or (needs_view and not self._listing.errors)  # waiting would not complete it
        if not operations and (not is_unsure or self._idle_rounds == _MAX_IDLE_ROUNDS):
            self._unsynced |= dict.fromkeys(changing, ContentChanged(KEEPS_CHANGING))
            are_deletions_waiting = any(each.action is Action.DELETE_REMOTE for each in planned)
            remember_refused(state, self.errors, are_deletions_waiting=are_deletions_waiting)
            return True
        ready = [each for each in operations if each in seen or not needs_second_look(each)]
        # An event may have been missed, so only a full scan can confirm that an entry is gone.
        self._needs_full_scan = is_unsure or len(ready) < len(operations)
        others = sorted((each for each in ready if each.action not in DELETIONS), key=_urgency)
        limit = max(_MIN_ROUND_LIMIT, len(state.local) // 4)
        if self._perform(others[:limit]) and len(others) <= limit:
            self._perform(deletions := self._without_waiting([each for each in ready if each.action in DELETIONS]))
            if deletions and self._background is not None:
                self._background.retry()  # there may be room now
        if not operations or len(ready) < len(operations):
            self._pause()
        return False

    def _pause(self) -> None:
        context = self._context
        context.sleep(min(_SAVE_SECONDS, max(0, self._scanned_at + _SAVE_SECONDS - context.seconds())))

    def _delegate(self, operations: list[Operation]) -> list[Operation]:
        """Queue the large transfers. Return the other operations, except for those that must wait for them."""
        if (background := self._background) is None:
            return operations
        # A transfer whose directory is not there yet is planned again in the next round.
        created = {each.path for each in operations if each.action in MKDIRS}
        large = {each for each in operations if each.size >= MIN_BYTES}
        background.assign(each for each in large if parent(each.path) not in created)
        # An upload would create the old directory again, and the move would wait for any transfer.
        background.cancel(Subtrees(each.source for each in operations if each.source))
        self._executor.start(background)
        above = {path for each in self._running for path in lineage(each)}
        others = [each for each in operations if each not in large and above.isdisjoint(each.paths)]
        failing = background.errors  # these hold up deletions as other errors do
        return without_overtaking(others, [each for each in (*large, *background) if each.path not in failing])

    def preview(self) -> list[Operation]:
        """Return the operations that a pass would perform first on each path."""
        state, reported = self._state, set(self._state.withheld)
        limits = self._look()
        for path in sorted(limits.withheld & reported):
            self._context.observer.withheld(path, not state.remote[path].is_foreign)
        found = preview(state.trees, limits, self._context.label())
        self._add_problems(found)
        return self._without_waiting(found.operations)

    def check_brake(self, operations: list[Operation]) -> None:
        """Raise a halt if operations would destroy too much."""
        self._brake.allowed(operations)

    def _perform(self, operations: Sequence[Operation]) -> bool:
        self._scanner.doubt(path for each in operations for path in each.paths)
        return self._executor.perform(operations)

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
        self._trash.thin()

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
        state.renames.replace(found.renames)
        state.commit()
        self._add_problems(found)
        return found

    def _add_problems(self, found: Plan) -> None:
        self._unsynced |= {path: _PROBLEMS[problem]() for path, problem in found.problems.items()}

    def _look(self) -> Limits:
        """Bring the three trees up to date, and return the limits for planning."""
        state, context = self._state, self._context
        # Scanning comes first, so that whatever is uploaded is older than the latest news about private entries.
        scanned = self._scanner.scan(is_full=self._needs_full_scan)
        self._scanned_at = context.seconds()
        self._journal.settle_scan()
        state.commit()  # if the server is unreachable, the next pass need not read the files again
        resolution, self._resolution = self._resolution, None
        self._resolve(resolution)
        self._listing.refresh()
        if resolution is Resolution.SERVER:
            kept = {entry.digest for entry in state.remote.values() if not entry.is_lost}
            for digest in {entry.digest for entry in state.local.values()} - kept:
                state.unsent.put(digest.hex(), True)
        excluded = Subtrees((*scanned.excluded, *_excluded_on_server(state, context.excludes)))
        withheld = find_withheld(state, context.server, self._listing, excluded, context.jobs)
        failed = {path: error for path, error in self._listing.errors.items() if not excluded.covers(path)}
        self._unsynced = scanned.errors | failed
        self._journal.settle_remote(withheld, self._running)
        is_complete = not (withheld or state.held) or (not state.stale and scanned.is_complete())
        self._are_holds_final = hold_copies(state, withheld, scanned, is_complete, context.observer.withheld)
        unknown = Subtrees((*self._unsynced, *self._executor.given_up, *state.stale))
        unknown.update(self._running)
        unknown.update(path for operation in state.pending.values() for path in operation.paths)
        return Limits(
            excluded=excluded,
            unknown=unknown,
            withheld=withheld,
            held=Subtrees(path for path, digest in state.held.items() if self._released.get(path) != digest),
            unmovable=self._executor.unmovable,
            is_complete=is_complete,
            renames=state.renames,
            stays_excluded=partial(stays_excluded, context.excludes),
            name_key=context.disk.name_key,
        )

    def _resolve(self, resolution: Resolution | None) -> None:
        """Apply the user's decision, after the first scan."""
        state = self._state
        edited = self._edits_beside_mass_deletion() if resolution is Resolution.MERGE else set()
        self._brake.answer(resolution)
        self._deletes_anyway |= resolution is Resolution.APPLY and self._brake.accepts_outgoing
        if resolution in (Resolution.MERGE, Resolution.SERVER):
            self._listing.reset()
            state.pending.replace({})
            state.born_private.replace({})
            state.renames.replace({})
            for path in state.base.keys() - edited:
                state.void(path)
        if resolution is Resolution.SERVER:  # a local entry that equals the base gives way to the server
            for path, entry in state.local.items():
                state.base.put(path, BaseEntry(entry.digest, state.base.get(path, NO_BASE).is_private))
        if resolution is Resolution.SHARE:
            self._released = dict(state.held)
            state.held.replace({})

    def _edits_beside_mass_deletion(self) -> set[str]:
        """Return the ordinary edits that a mass deletion holds up. A merge needs no conflict copies for them."""
        deleted, edited = set(), set()
        for path in self._state.trees.differences():
            base, local, _ = self._state.trees.digests(path)
            if is_file(base) and not local:
                deleted.add(path)
            elif is_file(base) and is_file(local) and local != base and path not in self._state.pending:
                edited.add(path)
        return edited if self._brake.is_mass_deletion(deleted, edited) else set()


def _urgency(operation: Operation) -> int:
    """Return a key that sorts transfers by their order of magnitude, after the directories that they need."""
    return -1 if operation.action in MKDIRS else (operation.size // MIN_BYTES).bit_length()


def _excluded_on_server(state: State, excludes: Excludes) -> Iterator[str]:
    for path in state.remote.keys() & state.trees.differences():
        is_directory, local = state.remote[path].digest == DIRECTORY, state.local.get(path)
        is_checked = local is not None and (local.digest == DIRECTORY) == is_directory
        if not is_checked and is_excluded(excludes, path, is_directory):
            yield path
