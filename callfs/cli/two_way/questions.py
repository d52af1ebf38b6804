"""The messages about mass changes."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from callfs.cli.files.common import utc_time
from callfs.cli.output import count_text, size_text
from callfs.cli.two_way.halts import MERGE, SERVER, UNDOES_ROLLBACK, Halt
from callfs.cli.two_way.trash import TRASH
from callfs.cli.two_way.undo import Undo

OUTGOING = "mass_change"
RECEIVED = "received"
NO_ROOM = "no_room"
NOT_UNDONE = "not_undone"


class Excess(NamedTuple):
    """
    The files of a mass change on one side.

    :ivar done: those that were already deleted or overwritten.
    :ivar is_deletion: whether most of those that wait would be deleted.
    """

    waiting: int
    done: int
    total: int
    is_deletion: bool


class Question(Halt):
    """
    A mass change beside which the sync goes on.

    :param kind: one of the constants above, which are published.
    :param began: its time, which tells it from other mass changes.
    """

    def __init__(self, kind: str, began: float, files: int, reason: str, choices: dict[str, str]) -> None:
        super().__init__(reason, choices)
        self.kind = kind
        self.key = f"{kind}:{began}"
        self.files = files

    @property
    def needs_answer(self) -> bool:
        """Whether it lasts until the user answers."""
        return self.kind != NOT_UNDONE

    @property
    def holds_changes(self) -> bool:
        """Whether the sides differ until then."""
        return self.kind in (OUTGOING, NO_ROOM)


def mass_change(remote: Excess | None, local: Excess | None, undo: Undo) -> Halt:
    """Return the halt for too many deletions and overwrites on either side."""
    reasons, choices = [], {"--dry-run": "list those that wait", "--resolve apply": "accept them"}
    if remote is not None:
        reason = f"{remote.waiting} of {remote.total} files would be deleted or overwritten on the server"
        reasons.append(reason + _already_sent(undo))
        choices |= _rollbacks(undo)
        then = "then " if undo.rollbacks else ""
        if remote.is_deletion:
            choices["--resolve merge"] = (
                f"{then}get the deleted files back and keep your later work, {UNDOES_ROLLBACK}"
            )
            choices["--resolve server"] = f"instead {SERVER}"
        else:
            choices["--resolve server"] = then + SERVER
    if local is not None:
        reason = f"{local.waiting} of {local.total} files would be deleted or overwritten in this directory"
        reasons.append(
            reason
            + f", and {local.done} more were within a day, whose old versions are in {TRASH}" * bool(local.done)
        )
        if remote is None:
            choices["--resolve apply"] = "accept them, for example after a rollback"
        choices.setdefault("--resolve merge", MERGE)
    return Halt("; ".join(reasons), choices)


def outgoing(began: float, excess: Excess, undo: Undo, *, has_incoming: bool) -> Question:
    """Return the question about a mass change that was made here, possibly beside one from the server."""
    halt = mass_change(excess, None, undo)
    if has_incoming:
        halt.choices["--resolve apply"] += ", and confirm the mass change from the server too"
    return Question(
        OUTGOING,
        began,
        excess.waiting,
        f"a mass change waits for your answer, while new files are still synced: {halt}",
        halt.choices,
    )


def not_undone(undo: Undo) -> Question:
    """Return the warning after a mass change was rejected, although a part of it had been sent."""
    reason = (
        f"this has not undone the deletions and overwrites of {count_text(undo.files, 'file')} that had already "
        f"been sent to the server{_gaps(undo)}"
    )
    choices = _rollbacks(undo)
    if choices:
        choices["--resolve apply"] = "then take the restored files"
    return Question(NOT_UNDONE, 0, undo.files, reason, choices)


def received(began: float, files: int, own: Excess | None) -> Question:
    """Return the question about a mass change from the server that was applied."""
    reason = (
        f"a mass change from the server has deleted or overwritten {count_text(files, 'file')} here; the old "
        f"versions stay in {TRASH} until you confirm it"
    )
    return Question(
        RECEIVED, began, files, reason, {"--resolve apply": f"confirm it{_with_own(own)}"} | _find_device(began)
    )


def no_room(began: float, files: int, size: int, own: Excess | None) -> Question:
    """Return the question about a mass change from the server whose old versions cannot be kept."""
    reason = (
        f"a mass change from the server waits, because its {count_text(files, 'file')} ({size_text(size)}) do not "
        "fit on this disk beside the old versions; it goes on once there is room"
    )
    choices = {
        "--dry-run": "list them",
        "--resolve apply": f"accept it and let the old versions make room{_with_own(own)}",
    }
    return Question(NO_ROOM, began, files, reason, choices | _find_device(began))


def _with_own(own: Excess | None) -> str:
    return "" if own is None else f", and also send the {own.waiting} deletions and overwrites that wait here"


def _find_device(began: float) -> dict[str, str]:
    since = utc_time(datetime.fromtimestamp(int(began), UTC) - timedelta(days=7))
    return {f"rollback --list-devices --to {since}": "see which device has made it, so that you can roll that back"}


def _already_sent(undo: Undo) -> str:
    if not undo.files:
        return ", and none was sent so far"
    return f", and {undo.files} more were already sent within a day, which no --resolve undoes{_gaps(undo)}"


def _gaps(undo: Undo) -> str:
    """Return what the rollbacks do not restore."""
    if not undo.is_known:
        return "; the server's history is unavailable, so find this device with 'callfs rollback --list-devices'"
    text = ""
    if undo.missing:
        text += (
            f"; no rollback below restores {len(undo.missing)} of them, such as {undo.missing[0]}, so look in "
            f"'callfs versions', in another device's {TRASH} or in a backup"
        )
    if undo.earlier:
        text += (
            f"; this key has also deleted or overwritten {count_text(undo.earlier, 'other file')}, so use an "
            "earlier time if Devices in the web UI shows that the damage began earlier"
        )
    return text


def _rollbacks(undo: Undo) -> dict[str, str]:
    first = (
        "undo what was sent if it was damage, with this key's other changes since then (--dry-run previews it, and "
        "--trash-new also removes its new files)"
    )
    effects = (first, *["then undo the same for the older files"] * len(undo.rollbacks))
    return {f"rollback {options}": effect for options, effect in zip(undo.rollbacks, effects, strict=False)}
