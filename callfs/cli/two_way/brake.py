"""
Keeps a sync from repeating a mass change unasked. Files are counted across a day, or ``--watch`` would never stop.

A sync that cannot ask its user halts. One that can goes on: a mass change that was made here waits for an answer,
and one from the server is applied, while the trash pins what it displaces.

The brake maintains these settings of the state:

===============  ==================================================================================
``asked``        When the mass change that waits here was found
``received``     When the last unconfirmed mass change from the server began
``received_at``  When it last grew
``answered``     The server's time of the last answer. No advice undoes what was accepted then.
``established``  Whether the first sync is over
===============  ==================================================================================
"""

from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Any

from callfs.cli.files.trees import lineage, parent
from callfs.cli.two_way import questions
from callfs.cli.two_way.halts import Resolution
from callfs.cli.two_way.planning.renames import moved_path
from callfs.cli.two_way.planning.values import (
    DIRECTORY,
    NO_REMOTE,
    UNMEASURED,
    Action,
    Operation,
    is_content,
    is_file,
)
from callfs.cli.two_way.questions import Excess, Question
from callfs.cli.two_way.server import Server
from callfs.cli.two_way.state import Sent, State, Table
from callfs.cli.two_way.trash import Trash
from callfs.cli.two_way.undo import Undo, find_undo, kept_history
from callfs.client.parallel import run_all

ALWAYS_ALLOWED = 10
NEVER_ALLOWED = 500
"""Between these numbers of files, the limit is a quarter of all."""
_DAY = 24 * 3600
_PAUSE = 600
"""The time without a displaced file after which a mass change from the server is over."""
_USABLE_ROOM = 0.9
"""The share of the free space that a mass change from the server may take."""


class Brake:
    """
    The brake of one pass.

    :param asks: whether the user can be asked while the sync goes on.
    :ivar accepts_outgoing: whether the user has accepted all changes of the server.
    """

    def __init__(
        self, state: State, server: Server, trash: Trash, seconds: Callable[[], float], *, jobs: int, asks: bool
    ) -> None:
        self._state = state
        self._server = server
        self._trash = trash
        self._seconds = seconds
        self._jobs = jobs
        self._asks = asks
        self.accepts_outgoing = False
        self._accepts_incoming = False
        self._running: Collection[Operation] = ()
        self._is_answered = False
        self._rejected: float | None = None
        """When the mass change was found that the user has just rejected."""
        self._histories: dict[str, tuple[bool, bool]] = {}
        self._outgoing: Excess | None = None
        self._incoming: list[Operation] = []
        """The operations of a mass change from the server that do not fit on the disk."""
        self._expire()

    def _expire(self) -> None:
        state, now = self._state, self._seconds()
        for table in (state.destroyed, state.created):
            for key in [key for key, at in table.items() if abs(now - at) >= _DAY]:
                table.put(key, None)
        asked = state.settings.get("asked", now)
        for path in [path for path, sent in state.sent.items() if asked - sent.at >= _DAY]:
            state.sent.put(path, None)

    def answer(self, resolution: Resolution | None) -> None:
        """Apply the user's decision."""
        state, settings = self._state, self._state.settings
        if resolution not in (Resolution.APPLY, Resolution.SERVER, Resolution.MERGE):
            return
        only_confirms = resolution is Resolution.APPLY and "received" in settings and "asked" not in settings
        self._accepts_incoming = resolution is not Resolution.MERGE
        self.accepts_outgoing = self._accepts_incoming and not only_confirms
        settings.put("received_at", None)
        if self._accepts_incoming:
            state.received.replace({})
            self._trash.unpin()
        else:
            state.received.replace({path: True for path, is_pinned in state.received.items() if is_pinned})
        if not state.received:
            settings.put("received", None)
        if only_confirms:
            state.destroyed.replace({key: at for key, at in state.destroyed.items() if key.startswith("remote")})
            return
        self._is_answered = True
        self._rejected = None if resolution is Resolution.APPLY else settings.get("asked")
        state.destroyed.replace({})
        settings.put("asked", None)

    def is_mass_deletion(self, deleted: Collection[str], edited: Collection[str]) -> bool:
        """Return whether the local deletions make a mass change, and the edits beside them are ordinary."""
        sent = self._counted("remote")
        return len(edited) <= min(ALWAYS_ALLOWED, len(deleted) // 4) and (
            "asked" in self._state.settings or self._is_mass({*deleted, *edited, *sent})
        )

    def allowed(
        self, operations: list[Operation], running: Collection[Operation] = (), *, is_certain: bool = True
    ) -> list[Operation] | None:
        """
        Return the operations that need no answer.

        :param running: the transfers in the background, which count as done.
        :param is_certain: false if the deletions may be due to a disturbed scan.
        :return: ``None`` if only another scan can tell whether there is a mass change.
        :raises callfs.cli.two_way.halts.Halt: there is one, and the user cannot be asked.
        """
        if self.accepts_outgoing:
            return operations
        settings, self._running = self._state.settings, running
        self._look_up_histories([*operations, *running])
        counted = [each for each in operations if self._counts(each)]
        outgoing = [each for each in counted if each.action.is_remote]
        incoming = [each for each in counted if not each.action.is_remote]
        is_open = self._asks and "asked" in settings
        excess = self._excess("remote", outgoing, is_forced=is_open)
        if is_open and not excess:  # a round can put off its deletions for other reasons
            excess = self._excess("remote", self._unsent_changes(), is_forced=True)
        received = None if self._asks else self._excess("local", incoming)
        if (received or (excess and not is_open)) and not is_certain:
            return None
        self._outgoing = excess
        settings.put("asked", settings.get("asked", self._seconds()) if excess else None)
        if not self._asks:
            if excess or received:
                self._state.commit()
                raise questions.mass_change(excess, received, self._undo() if excess else Undo())
            return operations
        self._incoming = self._receive(incoming)
        waiting = list(self._incoming)
        if excess:
            waiting += outgoing
            waiting += (
                each for each in operations if each.action is Action.DELETE_REMOTE and not self._is_new(each)
            )
        return _without(operations, waiting)

    def _unsent_changes(self) -> list[Operation]:
        """Return an operation for each file that was deleted or overwritten only here, and that counts."""
        state, found = self._state, []
        running = {each.path for each in self._running}
        for path in sorted(state.trees.differences()):
            base, local, remote = state.trees.digests(path)
            if is_content(base) and base == remote != local and path not in state.created and path not in running:
                found.append(Operation(Action.UPLOAD if local else Action.DELETE_REMOTE, path, "", local, base))
        return found

    def _counts(self, operation: Operation) -> bool:
        is_exempt = self._is_new(operation) if operation.action.is_remote else self._accepts_incoming
        return self._destroys(operation) and not is_exempt

    def _destroys(self, operation: Operation) -> bool:
        if operation.action is Action.MEASURE or not (is_content(operation.old) or operation.old == UNMEASURED):
            return False
        is_withdrawal = operation.action is Action.DELETE_LOCAL and any(
            each in self._state.withheld for each in lineage(operation.path)
        )
        return not is_withdrawal

    def _is_new(self, operation: Operation) -> bool:
        """Return whether an operation affects a file that was just created here, and whose history is kept."""
        if not self._asks or operation.path not in self._state.created:
            return False
        keeps_deleted, keeps_overwritten = self._histories.get(parent(operation.path), (False, False))
        return keeps_overwritten if operation.action is Action.UPLOAD else keeps_deleted

    def _look_up_histories(self, operations: Sequence[Operation]) -> None:
        created = self._state.created if self._asks else ()
        paths = (each.path for each in operations if each.action.is_remote and each.old and each.path in created)
        directories = sorted(set(map(parent, paths)) - self._histories.keys())
        found = run_all(partial(kept_history, self._server), directories, jobs=self._jobs)
        self._histories.update(zip(directories, found, strict=True))

    def _counted(self, side: str) -> set[str]:
        running = (each for each in self._running if each.action.is_remote == (side == "remote"))
        done = {key.partition(":")[2] for key in self._state.destroyed if key.startswith(side)}
        return done | {each.path for each in running if self._counts(each) and not self._is_received(each)}

    def _spared(self, paths: Collection[str], limit: int | None = None) -> int:
        files = (1 for path, entry in self._state.base.items() if is_file(entry.digest) and path not in paths)
        return sum(islice(files, limit))

    def _is_mass(self, paths: Collection[str]) -> bool:
        count = len(paths)
        return count > ALWAYS_ALLOWED and (count > NEVER_ALLOWED or self._spared(paths, 3 * count) < 3 * count)

    def _excess(self, side: str, operations: Sequence[Operation], *, is_forced: bool = False) -> Excess | None:
        """Return the size of the mass change that some operations would make on a side, if any."""
        if not operations:
            return None
        planned, counted = {each.path for each in operations}, self._counted(side)
        paths = planned | counted
        if not (is_forced or (planned - counted and self._is_mass(paths))):
            return None
        return Excess(
            waiting=len(planned),
            done=len(counted - planned),
            total=len(paths) + self._spared(paths),
            is_deletion=2 * sum(not each.new for each in operations) > len(operations),
            example=sorted(planned)[len(planned) // 2],
        )

    def _receive(self, operations: Sequence[Operation]) -> list[Operation]:
        """Find the operations that belong to a mass change from the server. Return them if they do not fit."""
        state, now = self._state, self._seconds()
        if abs(now - state.settings.get("received_at", -_PAUSE)) < _PAUSE:
            for path in [each.path for each in operations if each.path not in state.received]:
                state.received.put(path, False)
                state.settings.put("received_at", now)
        others = [each for each in operations if not self._is_received(each)]
        if self._excess("local", others):
            counted = self._counted("local")
            self._trash.pin(counted, now - _DAY)
            running = {each.path for each in self._running}
            for path in counted:
                state.destroyed.put(f"local:{path}", None)
                state.received.put(path, path not in running)
            for each in others:
                state.received.put(each.path, False)
            state.settings.put("received", now)
            state.settings.put("received_at", now)
        received = list(filter(self._is_received, operations))
        size = sum(each.size for each in received)
        return received if size and size > _USABLE_ROOM * self._trash.room() else []

    def _is_received(self, operation: Operation) -> bool:
        return not (operation.action.is_remote or self._state.received.get(operation.path, True))

    def count_interrupted(self, operations: Sequence[Operation]) -> None:
        """Count the operations that a crash has interrupted, because they may have happened."""
        self._look_up_histories(operations)
        for each in operations:
            self._count(each)

    def count(self, operation: Operation) -> None:
        """Count a successful operation, and note the entries that it has created, moved or replaced."""
        state, path = self._state, operation.path
        self._count(operation)
        if operation.source:
            for table in (state.created, state.sent):
                _follow_move(table, operation)
        elif operation.action not in (Action.UPLOAD, Action.MKDIR_REMOTE):
            state.created.put(path, None)
        elif not (operation.old or self._may_be_old(path)):
            state.created.put(path, self._seconds())

    def _may_be_old(self, path: str) -> bool:
        """Return whether an entry that the server lacked may be as old as the first sync."""
        was_refused = any(each in self._state.refused for each in lineage(path))
        return was_refused or self._is_answered or "established" not in self._state.settings

    def _count(self, operation: Operation) -> None:
        state, path, now = self._state, operation.path, self._seconds()
        if not operation.action.is_remote:
            if self._is_received(operation):
                state.settings.put("received_at", now)
            elif self._counts(operation):
                state.destroyed.put(f"local:{path}", now)
        elif not self.accepts_outgoing:
            # A file can be damaged in two steps, of which the first empties or deletes it.
            is_sent = self._destroys(operation) or (operation.action is Action.UPLOAD and path in state.sent)
            if is_sent and not self._is_answered:
                state.sent.put(path, Sent(operation.new, now))
            if self._counts(operation):
                state.destroyed.put(f"remote:{path}", now)

    def _undo(self) -> Undo:
        state = self._state
        paths = [
            path for path, sent in state.sent.items() if state.remote.get(path, NO_REMOTE).digest == sent.digest
        ]
        # Only durations come from the local clock. Whole hours keep the cached answer valid.
        age = _DAY + max(self._seconds() - state.settings.get("asked", self._rejected or self._seconds()), 0)
        start = (state.settings.get("server_time", 0) - age) // 3600 * 3600
        undo = find_undo(self._server, paths, max(start, state.settings.get("answered", 0)))
        return replace(
            undo, new_files=sum(is_file(state.remote.get(each, NO_REMOTE).digest) for each in state.created)
        )

    def finish(self, *, is_complete: bool) -> list[Question]:
        """
        End the pass, and return what the user must still decide or know.

        :param is_complete: whether no transfer is left.
        """
        state, found = self._state, []
        if is_complete:
            state.settings.put("established", True)
        pinned = [path for path, is_displaced in state.received.items() if is_displaced]
        if self._outgoing:
            began, has_incoming = state.settings["asked"], bool(pinned or self._incoming)
            found.append(questions.outgoing(began, self._outgoing, self._undo(), has_incoming=has_incoming))
        elif self._is_answered:
            if self._rejected is not None and (undo := self._undo()).files:
                found.append(questions.not_undone(undo))
            state.sent.replace({})
            state.settings.put("answered", state.settings.get("server_time"))
        if self._incoming:
            size = sum(each.size for each in self._incoming)
            found.append(questions.no_room(state.settings["received"], len(self._incoming), size, self._outgoing))
        elif pinned:
            found.append(questions.received(state.settings["received"], len(pinned), min(pinned), self._outgoing))
        return found


def _without(operations: list[Operation], waiting: Collection[Operation]) -> list[Operation]:
    """Remove some operations, and the deletions of the directories above them."""
    removed, kept = set(waiting), {path for each in waiting for path in lineage(parent(each.path))}
    return [
        each for each in operations if each not in removed and not (each.old == DIRECTORY and each.path in kept)
    ]


def _follow_move(table: Table[Any], move: Operation) -> None:
    source = move.source
    below = [path for path in table if path.startswith(f"{source}/")] if move.new == DIRECTORY else []
    for path in (source, *below):
        row = table.get(path)
        table.put(path, None)
        table.put(moved_path(path, source, move.path), row)
