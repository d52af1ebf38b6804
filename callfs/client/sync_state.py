"""The progress that ``callfs sync`` saves on its target: the value, and the client's methods."""

from dataclasses import asdict, dataclass, field, fields, replace

from callfs.client.arguments import ServerPath
from callfs.client.base import BaseClient, json_request, path_target
from callfs.client.connections import Request

_SYNC = "/v1/sync"


@dataclass(frozen=True, slots=True, kw_only=True)
class SyncState:
    """
    The progress of a sync into a directory.

    :ivar session: identifies the process that saved the state.
    :ivar source: the source, for display.
    :ivar store_id: the ID of the source's store, if it reports one.
    :ivar cursor: the position in the source's change feed.
    :ivar checkpoint: the work that remains up to the cursor. Other users get an empty string, because it has names.
    :ivar is_watching: whether the process follows the source, so that the server's status reports the lag.
    :ivar lag_seconds: the time since the directory had all changes of the source, or ``None`` if it is unknown.
    :ivar problem: why the sync is behind, if it is.
    :ivar needs_action: whether the problem is more than an outage.
    :ivar excludes: the patterns of the entries that the sync leaves out. Other users get an empty list.
    :ivar has_hidden_excludes: whether there are patterns, but they are another user's. It is ignored when saving.
    """

    session: str
    source: str
    store_id: str | None
    cursor: str
    checkpoint: str = ""
    is_watching: bool = False
    lag_seconds: float | None = None
    problem: str = ""
    needs_action: bool = False
    excludes: list[str] = field(default_factory=list)
    has_hidden_excludes: bool = False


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
