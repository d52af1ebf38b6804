"""The messages about mass changes."""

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
    example: str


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
    reasons, choices = [], {"--dry-run": "list those that wait"}
    if remote is not None:
        reasons.append(_amount(remote, "on the server") + _already_sent(undo))
        if remote.is_deletion:
            choices["--resolve merge"] = (
                f"get back what you deleted by mistake and keep your later work, {UNDOES_ROLLBACK}"
            )
        choices |= _rollbacks(undo)
        choices["--resolve server"] = f"then {SERVER}" if undo.rollbacks else f"undo damage, {SERVER}"
    if local is not None:
        done = f", and {local.done} more were within a day, whose old versions are in {TRASH}"
        reasons.append(_amount(local, "in this directory") + done * bool(local.done))
    choices["--resolve apply"] = "accept them if they are intended" + ", for example after a rollback" * (
        remote is None
    )
    if local is not None:
        choices.setdefault("--resolve merge", MERGE)
    return Halt("; ".join(reasons), choices)


def _amount(excess: Excess, side: str) -> str:
    return (
        f"{excess.waiting} of {excess.total} files would be deleted or overwritten {side}, such as {excess.example}"
    )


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


def received(began: float, files: int, example: str, own: Excess | None) -> Question:
    """Return the question about a mass change from the server that was applied."""
    reason = (
        f"a mass change from the server has deleted or overwritten {count_text(files, 'file')} here, such as "
        f"{example}; the old "
        f"versions stay in {TRASH} until you confirm it"
    )
    return Question(
        RECEIVED,
        began,
        files,
        reason,
        {"--resolve apply": f"confirm it if it was intended or a rollback{_with_own(own)}"} | _find_device(began),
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
    effect = "find the key for a rollback if it was damage, as Devices in the web UI does too"
    return {f"rollback --list-devices --to {since}": effect}


def _already_sent(undo: Undo) -> str:
    if not undo.files:
        return f", and none was sent so far{_gaps(undo)}"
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
    if undo.new_files:
        text += (
            f"; {count_text(undo.new_files, 'new file')} from this laptop would stay, so delete any unwanted ones"
        )
    return text


def _rollbacks(undo: Undo) -> dict[str, str]:
    first = "undo damage that was sent, with all of this key's other changes since then"
    effects = (first, *["then do the same for the older files"] * len(undo.rollbacks))
    return {f"rollback {options}": effect for options, effect in zip(undo.rollbacks, effects, strict=False)}
