"""
Converts the commands of an old log whose result depended on the *sharing policy* of their directory.

Up to format 7, that policy was ``explicit`` or ``modes``, which was the default. Each command is rewritten so that
today's rules give the readers that its own release gave. That depends on the tree, so it happens just before the
command is applied.

Under ``modes``, a save or a restore gave a document the owner of its new content, who could then close it. No
command can express that, so its principal is marked with ``takes_over``.
"""

from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from callfs.errors import CallFSError, PermissionDenied
from callfs.metadata.commands import (
    Command,
    CreateDirectory,
    CreateFile,
    Move,
    PutFile,
    Remove,
    Restore,
    SetDirectory,
)
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.namespace.grants import SetAccess
from callfs.metadata.decisions.namespace.members import shares_as_owner
from callfs.metadata.decisions.namespace.rename import move
from callfs.metadata.decisions.namespace.replacing import succession_of_move
from callfs.metadata.decisions.tree.charges import charge_mover
from callfs.metadata.decisions.tree.lookup import resolve_path
from callfs.metadata.system_attributes import SHARING
from callfs.model import Inode, Level
from callfs.permissions import Access
from callfs.sharing import Intent, closed, is_private

_CLOSED_SOURCES = (Intent.LOCAL, Intent.SOURCE)


def depends_on_policy(command: Command[Any]) -> bool:
    """Return whether :meth:`SharingPolicies.convert` must see a command."""
    if isinstance(command, CreateFile | PutFile | CreateDirectory) and command.readers in _CLOSED_SOURCES:
        return True
    return _succession_path(command) is not None or isinstance(command, SetAccess | SetDirectory)


def _succession_path(command: Command[Any]) -> str | None:
    """Return the path at which a command may make one file the successor of another."""
    match command:
        case CreateFile() | PutFile() if command.save_began is not None:
            return command.path
        case Remove() if command.is_save is True:
            return command.path
        case Move():
            return command.destination
        case Restore():
            return command.destination or command.path
    return None


class SharingPolicies:
    """The sharing policies of one state, while its old log is applied."""

    def __init__(self) -> None:
        self._changed: dict[str, str] = {}
        """The policies that the log has set, by inode ID. An empty one is inherited."""

    def convert(self, command: Command[Any], new_policy: str | None, facts: Facts) -> Command[Any]:
        """
        Return the equivalent of the next command.

        :param new_policy: the policy that the command sets, if any.
        """
        if (path := _succession_path(command)) is not None and not self._is_explicit(facts.chain(path)):
            assert isinstance(command, CreateFile | PutFile | Remove | Move | Restore)
            command = replace(command, principal=replace(command.principal, takes_over=True))
        match command:
            case CreateFile() | PutFile() | CreateDirectory() if command.readers in _CLOSED_SOURCES:
                return replace(command, readers=self._intent(command, facts.chain(command.path)))
            case Move():
                return self._move(command, facts)
            case SetAccess():
                chain = facts.chain(command.path)
                if not self._is_explicit(chain) and shares_as_owner(Access.along(command.principal, chain)):
                    return replace(command, principal=replace(command.principal, level=Level.WRITE))
            case SetDirectory() if new_policy is not None and command.principal.is_admin:
                directory = facts.chain(command.path)[-1]
                if directory.path == command.path and directory.is_directory:
                    self._changed[directory.id] = new_policy
        return command

    def _is_explicit(self, chain: Sequence[Inode]) -> bool:
        for inode in reversed(chain):
            if policy := self._changed.get(inode.id, (inode.headers or {}).get(SHARING)):
                return policy == "explicit"
        return False

    def _intent(self, write: CreateFile | PutFile | CreateDirectory, chain: Sequence[Inode]) -> Intent:
        exists = chain[-1].path == write.path
        if self._is_explicit(chain) or (exists and chain[-1].is_directory):
            return Intent.KEEP
        is_returning = exists and write.readers is Intent.LOCAL and any(is_private(up.mode) for up in chain[:-1])
        return Intent.KEEP if is_returning else Intent.PRIVATE

    def _move(self, command: Move, facts: Facts) -> Move:
        source, destination = facts.chain(command.source), facts.chain(command.destination)
        if command.source == command.destination:
            is_chmod = command.readers is Intent.LOCAL and not self._is_explicit(source)
            return replace(command, readers=Intent.KEEP) if is_chmod else command
        exists = destination[-1].path == command.destination
        ancestors = destination[:-1] if exists else destination
        if command.readers in _CLOSED_SOURCES and not self._is_explicit(ancestors):
            command = replace(command, readers=Intent.PRIVATE)
        is_manager_needed = not self._is_explicit(source) and _lacks_only_manage(command, facts)
        if (
            exists
            and not self._is_explicit(ancestors)
            and command.readers is not None
            and command.save_began is None
        ):
            command, closes = _without_inheritance(command, source[-1], destination)
            is_manager_needed |= closes and _is_permitted(command, facts)
        if is_manager_needed and _fits(command, source, ancestors, facts):
            return replace(command, principal=replace(command.principal, is_admin=True))
        return command


def _without_inheritance(command: Move, source: Inode, destination: Sequence[Inode]) -> tuple[Move, bool]:
    """Return a move that passes on privacy but no links, and whether it closes its source unasked."""
    mode, replaced = command.attributes.mode, destination[-1]
    may_write = Access.along(command.principal, destination).level_at(replaced.path) >= Level.WRITE
    could_overwrite = may_write and not (source.is_directory or replaced.is_directory)
    inherits_privacy = mode is None and is_private(replaced.mode) and could_overwrite
    if (inherits_privacy or command.readers is Intent.PRIVATE) and not is_private(mode or source.mode):
        mode = closed(mode or source.mode)
    owner = command.attributes.owner
    passes_owner = inherits_privacy and command.readers is Intent.KEEP and not is_private(source.mode)
    if passes_owner and owner is None:
        owner = replaced.owner
    changed = replace(command, readers=None, attributes=replace(command.attributes, mode=mode, owner=owner))
    return changed, mode != command.attributes.mode and command.readers is Intent.KEEP


def _lacks_only_manage(command: Move, facts: Facts) -> bool:
    """Return whether a move is refused because it takes another user's entry out of a share."""
    try:
        move(command, facts)
    except CallFSError as error:
        return isinstance(error, PermissionDenied) and "needs" in error.details and _may_set_mode(command, facts)
    return False


def _may_set_mode(command: Move, facts: Facts) -> bool:
    """Return whether a move's user may give its source the resulting mode. A plain move needed no permission."""
    if command.readers is None or (command.readers is Intent.KEEP and command.save_began is None):
        return True
    source = Access.along(command.principal, facts.chain(command.source))
    lookup = resolve_path(facts, command.destination, command.principal)
    mode = succession_of_move(command, source.inode, lookup, facts).readers.mode
    return mode == source.inode.mode or source.may_change_mode()


def _fits(command: Move, source: Sequence[Inode], destination: Sequence[Inode], facts: Facts) -> bool:
    """Return whether a move is within its user's quota, which an administrator's would not count against."""
    try:
        charge_mover(command, source[-1], source[:-1], destination, facts)
    except CallFSError:
        return False
    return True


def _is_permitted(command: Move, facts: Facts) -> bool:
    """Return whether a move succeeds without its change of mode and owner."""
    try:
        move(replace(command, attributes=replace(command.attributes, mode=None, owner=None)), facts)
    except CallFSError:
        return False
    return True
