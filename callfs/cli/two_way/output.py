"""Prints what a sync does, and what it leaves out."""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from functools import partial

import click

from callfs.cli.files.common import print_json, printable
from callfs.cli.files.failures import Failures, error_line
from callfs.cli.files.progress import ProgressMeter
from callfs.cli.files.remote_paths import RemotePath
from callfs.cli.files.undo import quoted
from callfs.cli.output import count_text, size_text
from callfs.cli.two_way.halts import Commands, Halt
from callfs.cli.two_way.planning.values import DIRECTORY, Action, Operation
from callfs.cli.two_way.questions import Question
from callfs.client import Moved

_CONFLICTS = (Action.CONFLICT_LOCAL, Action.CONFLICT_REMOTE)
_TOTALS = {
    "moved": (Action.MOVE_LOCAL, Action.MOVE_REMOTE),
    "deleted here": (Action.DELETE_LOCAL,),
    "deleted on the server": (Action.DELETE_REMOTE,),
    "in conflict": _CONFLICTS,
}


class Output:
    """
    The observer of a sync's passes.

        :param lists_all: whether to print each operation. Conflicts are always printed.
    :ivar on_progress: called after each operation.
    """

    def __init__(
        self, failures: Failures, remote: RemotePath, commands: Commands, *, lists_all: bool, as_json: bool
    ) -> None:
        self.failures = failures
        self.meter = ProgressMeter(visible=False)
        self._remote = remote
        self.commands = commands
        self._lists_all = lists_all
        self._as_json = as_json
        self._counts: Counter[Action] = Counter()
        self._sizes: Counter[Action] = Counter()
        self._lasting_errors: set[str] = set()
        self._questions: dict[str, Question] = {}
        self.on_progress: Callable[[], object] = lambda: None

    def note(self, text: str) -> None:
        """Print a message that does not affect the exit status."""
        self.meter.print_above(partial(self.failures.note, text))

    def performed(self, operation: Operation) -> None:
        """See :class:`~callfs.cli.two_way.executor.Observer`."""
        action, path, source, size = operation.action, operation.path, operation.source, operation.size
        self.on_progress()
        self._counts[action] += 1
        self._sizes[action] += size
        is_directory = DIRECTORY in (operation.new, operation.old)
        if self._as_json:
            fields = {"action": action, "path": path, "type": "directory" if is_directory else "file", "size": size}
            self.meter.print_above(partial(print_json, **fields, **({"old_path": source} if source else {})))
        elif self._lists_all:
            names = " -> ".join(printable(each) + "/" * is_directory for each in reversed(operation.paths))
            self.meter.print_above(partial(click.echo, f"{action:15}  {names}"))
        elif action in _CONFLICTS:
            version = "server's" if action.is_remote else "local"
            self.note(f"{source} has changed on both sides; the {version} version is now {path}")

    def moved(self, operation: Operation, result: Moved) -> None:
        """See :class:`~callfs.cli.two_way.executor.Observer`."""
        if result.gains:
            self.note(f"{operation.path} has moved, and can now be read by {', '.join(map(str, result.gains))}")

    def withheld(self, path: str, is_own: bool) -> None:
        """See :class:`~callfs.cli.two_way.executor.Observer`."""
        if is_own:
            word = quoted(RemotePath(self._remote.server, self._remote.join(path)))
            self.note(
                f"{path} is not synced, because it is private in a directory that others can read. "
                f"To share it, run: callfs chmod o+r {word}"
            )
        else:
            self.note(f"{path} is not synced, because it is another user's private entry")

    def trashed(self, path: str, location: str) -> None:
        """See :class:`~callfs.cli.two_way.executor.Observer`."""
        self.note(f"the local version of {path} is now in the trash, as {location}")

    def freed(self, size: int) -> None:
        """See :class:`~callfs.cli.two_way.executor.Observer`."""
        self.note(f"the disk is low, so the local trash has dropped {size_text(size)} that had been uploaded")

    def explained(self, error: Exception) -> Exception:
        """Return an error with the commands that resolve it, if there are any."""
        return error.explained(self.commands) if isinstance(error, Halt) else error

    def fail(self, errors: Mapping[str, Exception]) -> None:
        """Report the entries that a single pass has left out."""
        for path, error in sorted(errors.items()):
            self.failures.add(self.explained(error), path)

    def update_questions(self, questions: Sequence[Question], *, fails: bool = False) -> None:
        """
        Report the questions of a pass, unless the previous pass did so too.

        :param fails: whether a change that waits affects the exit status.
        """
        for each in questions:
            if fails and each.holds_changes:
                self.failures.add(self.explained(each))
            elif each.key not in self._questions:
                self.note(str(self.explained(each)))
        self._questions = {each.key: each for each in questions}

    def update_errors(self, errors: Mapping[str, Exception]) -> None:
        """Report the entries that one of many passes has left out, unless the previous pass did so too."""
        lines = {error_line(self.explained(error), path) for path, error in errors.items()}
        for line in sorted(lines - self._lasting_errors):
            self.note(line)
        if self._lasting_errors and not lines:
            self.note("all entries are synced again")
        self._lasting_errors = lines

    def summarize(self, *, is_dry_run: bool = False, even_if_idle: bool = True) -> None:
        """Print the totals, and reset them."""
        counts, sizes = self._counts, self._sizes
        self._counts, self._sizes = Counter(), Counter()
        if self._as_json or not (counts or even_if_idle):
            return
        parts = [
            f"{count_text(counts[Action.UPLOAD], 'file')} uploaded ({size_text(sizes[Action.UPLOAD])})",
            f"{counts[Action.DOWNLOAD]} downloaded ({size_text(sizes[Action.DOWNLOAD])})",
        ]
        for name, actions in _TOTALS.items():
            if total := sum(counts[action] for action in actions):
                parts.append(f"{total} {name}")
        is_waiting = any(each.holds_changes for each in self._questions.values())
        is_incomplete = self.failures or self._lasting_errors or is_waiting
        text = ", ".join(parts) + ("; some entries are not synced" if is_incomplete else "")
        click.echo(f"Dry run, nothing was changed. The result would be: {text}." if is_dry_run else f"{text}.")
