"""The progress that ``callfs sync`` saves on its target: the value, and the client's methods."""

__lazy_modules__ = ["callfs.client.values.sync_state"]

from dataclasses import asdict, fields, replace

from callfs.client.arguments import ServerPath
from callfs.client.base import BaseClient, json_request, path_target
from callfs.client.connections import Request
from callfs.client.values.sync_state import SyncState

_SYNC = "/v1/sync"


class SyncMethods(BaseClient):
    """The methods of :class:`~callfs.client.Client` for the targets of a sync. They need the level ``write``."""

    def sync_state(self, path: ServerPath) -> SyncState | None:
        """Return the state of the sync into a directory, if there is one."""
        state = self._json(Request(method="GET", target=path_target(path, route=_SYNC), repeatable=True))["state"]
        return state and SyncState(**{each.name: state[each.name] for each in fields(SyncState)})

    def save_sync_state(self, path: ServerPath, state: SyncState, *, take_over: bool = False) -> None:
        """
        Save the state of the sync into a directory.

        :param take_over: whether to start a session. Otherwise the saved state must be from the same session, or
            :class:`~callfs.client.PreconditionFailed` is raised.
        """
        body = {"state": asdict(state), "take_over": take_over}
        self._execute(replace(json_request("PUT", path_target(path, route=_SYNC), body), repeatable=True))

    def forget_sync_state(self, path: ServerPath) -> None:
        """Delete the state of the sync into a directory. Its files stay."""
        self._execute(Request(method="DELETE", target=path_target(path, route=_SYNC), repeatable=True))
