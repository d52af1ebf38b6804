"""The client's method that sets up a directory for a team."""

import posixpath
from collections.abc import Mapping
from contextlib import suppress
from http import HTTPStatus

from callfs.client import calls
from callfs.client.arguments import ServerPath, path_text
from callfs.client.base import path_target
from callfs.client.connections import Request
from callfs.client.errors import CallFSError, FileAlreadyExists, FileNotFound, PermissionDenied
from callfs.client.files import CREATE_MODE, FileMethods
from callfs.client.grants import GrantMethods
from callfs.client.policies import PolicyMethods

_KEEP_SECONDS = 7 * 86400


class ShareMethods(FileMethods, GrantMethods, PolicyMethods):
    """The methods of :class:`~callfs.client.Client` for shared directories."""

    def create_share(self, path: ServerPath, grants: Mapping[str, str]) -> bool:
        """
        Create a private directory that has grants and keeps overwritten files. Return whether it was created.

        The history lasts as long as in the parent directory, or for a week if the parent has none. If a step fails,
        the new directories are removed again. A note on the error says so if that fails too.

        :param grants: the level of each subject, such as ``{"group:team": "write"}``.
        :raises FileAlreadyExists: the path exists, and is not such a directory already.
        """
        path = "/" + path_text(path).strip("/")
        missing = self._missing(path)
        request = Request(method="POST", target=path_target(path) + "/", headers={CREATE_MODE: "0700"})
        if not missing or self._execute(request).status != HTTPStatus.CREATED:
            if self._is_share(path, grants):
                return False
            raise FileAlreadyExists(
                f"{path} already exists and was left unchanged; use 'callfs chmod o-r', 'callfs grant' and "
                "'callfs policy set' to share it",
                code=FileAlreadyExists.code,
            )
        try:
            # The grants come last, so that nobody else can write before versions are kept.
            self._keep_versions(path)
            self.set_grants(path, grants)
        except BaseException as error:
            with calls.shielded():
                error.add_note(self._undo(missing))
            raise
        return True

    def _keep_versions(self, path: str) -> None:
        inherited = self.policy(path).effective_history
        keep = {} if inherited["keep"] else {"keep": _KEEP_SECONDS}
        protection = {"purgeable": False} if inherited["purgeable"] else {}
        try:
            self.set_policy(path, history={"overwrites": True, **keep, **protection})
        except PermissionDenied:  # a member can share a private directory, but cannot set its policy
            if keep or not inherited["overwrites"]:
                raise

    def _missing(self, path: str) -> list[str]:
        """Return the path and its ancestors as far as they do not exist, deepest first."""
        missing = []
        while path != "/":
            try:
                with suppress(PermissionDenied):
                    self.stat(path)
                break
            except FileNotFound:
                missing.append(path)
                path = posixpath.dirname(path)
        return missing

    def _is_share(self, path: str, grants: Mapping[str, str]) -> bool:
        entry = self.stat(path)
        if not (entry.is_directory and entry.is_private):
            return False
        access = self.access(path, links=False)
        own = {
            each.subject: each.level
            for each in access.grants
            if (each.directory, each.source) == (access.path, "grant")
        }
        if (owner := f"user:{access.owner}") not in grants:
            own.pop(owner, None)
        return own == grants and all(self.policy(path).effective_history[each] for each in ("keep", "overwrites"))

    def _undo(self, created: list[str]) -> str:
        """Remove new directories while they are empty, and describe the result."""
        for path in created:
            try:
                try:
                    self.remove(path + "/", permanent=True)
                except PermissionDenied:
                    self.remove(path + "/")
            except CallFSError:
                return f"{path} was created but is not set up; remove it with 'callfs rm'"
        return "nothing was created"
