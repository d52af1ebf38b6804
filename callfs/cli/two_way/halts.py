"""The conditions in which a sync stops, because going on would need a guess."""

from __future__ import annotations

from enum import StrEnum

from callfs.client import ContentChanged


class Resolution(StrEnum):
    """The values of ``--resolve``."""

    MERGE = "merge"
    SERVER = "server"
    APPLY = "apply"
    SHARE = "share"
    DELETE = "delete"


class Halt(ContentChanged):
    """
    A condition that needs the user's decision. If it is raised, the sync stops; otherwise one entry waits.

    :param choices: the effect of each option that resolves it. An empty option stands for the plain command.
    """

    def __init__(self, reason: str, choices: dict[str, str]) -> None:
        super().__init__(reason)
        self.choices = choices

    def explained(self, command: str, prefix: str = "") -> ContentChanged:
        """Return the error to report, given the command line of a single pass."""
        advice = (f"To {effect}, run: {command} {option}".rstrip() for option, effect in self.choices.items())
        return ContentChanged(". ".join((f"{prefix}{self}", *advice)))


_MERGE = "keep what either side has, and delete nothing"
_SERVER = "take the server's files, and move local differences to the local trash"


def went_back(url: str) -> Halt:
    """Return the halt for a server that may lack changes that it has acknowledged."""
    return Halt(
        f"{url} was restored or replaced, so this directory may have the only copy of some files",
        {"--resolve merge": _MERGE, "--resolve server": _SERVER},
    )


def root_unavailable(root: str) -> Halt:
    """Return the halt for a remote directory that is missing or unreadable."""
    return Halt(
        f"{root} was moved or deleted, or is no longer shared with you; your local files are unchanged",
        {"": "continue once it is back", "--forget": "end this sync, or to start one with another directory"},
    )


def other_login(user: str, url: str) -> Halt:
    """Return the halt for another server or user than before."""
    return Halt(
        f"this directory is synced as {user} with {url}, and this login is another one",
        {"": "continue after logging in there", "--forget": "end that sync, so that another can start"},
    )


def state_missing(directory: str) -> Halt:
    """Return the halt for a known local directory without its state."""
    return Halt(
        f"{directory} was synced before, but its .callfs-sync is missing; its disk may not be mounted",
        {"": "continue after mounting it", "--resolve merge": "start anew, which deletes nothing"},
    )


def state_copied(directory: str) -> Halt:
    """Return the halt for a local directory that may be an incomplete copy."""
    return Halt(
        f"{directory} is a copy or was restored, so files that it lacks may not have been deleted on purpose",
        {"--resolve merge": _MERGE, "--resolve server": _SERVER},
    )


def state_unreadable(database: str, reason: str) -> Halt:
    """Return the halt for a state that is damaged, or that this version does not understand."""
    return Halt(f"{database} {reason}", {"--forget": "start anew with the next sync, which deletes nothing"})


def other_root(directory: str, root: str) -> Halt:
    """Return the halt for a local directory whose state describes another remote directory."""
    return Halt(f"{directory} is synced with {root}", {"--forget": "end that sync, so that another can start"})


def mass_change(remote: tuple[int, int] | None, local: tuple[int, int] | None) -> Halt:
    """Return the halt for too many deletions and overwrites, given the affected and total files of each side."""
    amounts, choices = [], {"--dry-run": "list them", "--resolve apply": "accept that"}
    if remote is not None:
        amounts.append(f"{remote[0]} of {remote[1]} files would be deleted or overwritten on the server")
        choices["--resolve server"] = _SERVER
    if local is not None:
        amounts.append(f"{local[0]} of {local[1]} files would be deleted or overwritten in this directory")
        choices["--resolve merge"] = _MERGE
    return Halt(f"{', and '.join(amounts)} within a day", choices)


def held() -> Halt:
    """Return the reason for not uploading a new local entry."""
    return Halt(
        "not uploaded, because it may be a copy of a private file; if it is, move it out of this directory",
        {"--resolve share": "upload all held entries"},
    )


def deletions_wait(count: int, failed: str) -> Halt:
    """Return the reason for not repeating local deletions on the server."""
    others = "" if count == 1 else f", nor {count - 1} more,"
    return Halt(
        f"not deleted on the server{others} because {failed} could not be uploaded and may be a new name",
        {"--resolve delete": "delete anyway"},
    )
