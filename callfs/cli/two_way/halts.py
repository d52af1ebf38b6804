"""The conditions in which a sync stops, because going on would need a guess."""

from enum import StrEnum
from typing import NamedTuple

from callfs.client import ContentChanged


class Resolution(StrEnum):
    """The values of ``--resolve``."""

    MERGE = "merge"
    SERVER = "server"
    APPLY = "apply"
    SHARE = "share"
    DELETE = "delete"


class Commands(NamedTuple):
    """The command lines that advice is made of: a single pass, and a rollback of the remote directory."""

    sync: str
    rollback: str

    def with_option(self, option: str) -> str:
        """Return the command for a key of :attr:`Halt.choices`."""
        if option.startswith("rollback "):
            return self.rollback + option.removeprefix("rollback")
        return f"{self.sync} {option}".rstrip()


class Halt(ContentChanged):
    """
    A condition that needs the user's decision. If it is raised, the sync stops; otherwise one entry waits.

    :param choices: the effect of each option that resolves it. An empty option stands for the plain command, and
        one that starts with ``rollback`` for that command.
    """

    def __init__(self, reason: str, choices: dict[str, str]) -> None:
        super().__init__(reason)
        self.choices = choices

    def advice(self, commands: Commands) -> dict[str, str]:
        """Return the effect of each command that resolves it."""
        return {commands.with_option(option): effect for option, effect in self.choices.items()}

    def explained(self, commands: Commands, prefix: str = "") -> ContentChanged:
        """Return the error to report."""
        advice = (f"To {effect}, run: {command}" for command, effect in self.advice(commands).items())
        return ContentChanged(". ".join((f"{prefix}{self}", *advice)))


UNDOES_ROLLBACK = "which undoes any rollback on the server, because the local files are uploaded again"
MERGE = f"keep what either side has and delete nothing, {UNDOES_ROLLBACK}"
SERVER = "take the server's files, and move all local differences, including unsent work, to the local trash"


def went_back(url: str) -> Halt:
    """Return the halt for a server that may lack changes that it has acknowledged."""
    return Halt(
        f"{url} was restored or replaced, so this directory may have the only copy of some files",
        {"--resolve merge": MERGE, "--resolve server": SERVER},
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
        {"": "continue after mounting it", "--resolve merge": f"start anew and delete nothing, {UNDOES_ROLLBACK}"},
    )


def state_copied(directory: str) -> Halt:
    """Return the halt for a local directory that may be an incomplete copy."""
    return Halt(
        f"{directory} is a copy or was restored, so files that it lacks may not have been deleted on purpose",
        {"--resolve merge": MERGE, "--resolve server": SERVER},
    )


def state_unreadable(database: str, reason: str) -> Halt:
    """Return the halt for a state that is damaged, or that this version does not understand."""
    return Halt(f"{database} {reason}", {"--forget": "start anew with the next sync, which deletes nothing"})


def other_root(directory: str, root: str) -> Halt:
    """Return the halt for a local directory whose state describes another remote directory."""
    return Halt(f"{directory} is synced with {root}", {"--forget": "end that sync, so that another can start"})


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


def key_limited(root: str, limit: str, url: str) -> Halt:
    """Return the halt for a login whose key does not reach the remote directory."""
    return Halt(
        f"this login's key is limited to {limit}, so it cannot read {root}; your local files are unchanged. "
        f"A second login replaces the first unless it has another name. Log in again with a key for {root}, and "
        f"save the key for {limit} with 'callfs login {url} --name NAME', to use it as NAME:{limit}",
        {"": "continue after that"},
    )
