"""The progress of ``callfs sync`` into a directory: ``/v1/sync/{path}``."""

from typing import Annotated

from klein import Klein
from msgspec import Meta, Struct
from msgspec.structs import asdict

from callfs.fs.filesystem import Filesystem
from callfs.fs.sync_targets import SyncReport
from callfs.web.bodies import JsonBody, reject_body
from callfs.web.messages import Request
from callfs.web.routing import Operation, route

_SYNC = "/v1/sync/{path}"
_Id = Annotated[str, Meta(max_length=128)]
_Text = Annotated[str, Meta(max_length=1000)]


class SyncState(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """
    The progress of a sync into a directory.

    :param session: identifies the process that saves the state.
    :param source: the source, for display.
    :param store_id: the store_id of the source's change feed, if it has one.
    :param cursor: the position in that feed.
    :param checkpoint: the work that remains up to the cursor, in any format. Other users get an empty string.
    :param is_watching: whether the process follows the source, so that the status reports the lag.
    :param lag_seconds: the time since the directory had all changes of the source, or null if it is unknown.
    :param problem: why the sync is behind, if it is. Other users get an empty string.
    :param needs_action: whether the problem is more than an outage.
    :param excludes: the patterns of the entries that the sync leaves out. Other users get an empty list.
    :param has_hidden_excludes: whether there are patterns, but they are another user's. It is ignored when saving.
    """

    session: _Id
    source: _Text
    store_id: _Id | None
    cursor: _Id
    checkpoint: Annotated[str, Meta(max_length=12_000)] = ""
    is_watching: bool = False
    lag_seconds: Annotated[float, Meta(ge=0, le=1e9)] | None = None
    problem: _Text = ""
    needs_action: bool = False
    excludes: Annotated[list[_Text], Meta(max_length=1000)] = []
    has_hidden_excludes: bool = False


class SyncUpdate(JsonBody, frozen=True):
    """:param take_over: start a session. Otherwise 412 unless the saved state is from the same session."""

    max_bytes = 256 * 1024

    state: SyncState
    take_over: bool = False


class _SavedState(Struct):
    """The state, or null if the directory is not the target of a sync."""

    state: SyncState | None


class SyncResource:
    """The routes through which a sync saves its position on its target, and reports its lag."""

    router = Klein()
    runs_in_workers = True

    def __init__(self, filesystem: Filesystem) -> None:
        self._targets = filesystem.sync_targets

    @route(router, _SYNC)
    @Operation("readSyncState", "changes", errors=(400, 403, 404))
    async def read(self, request: Request) -> _SavedState:
        """Read the progress of the sync into a directory. This requires write."""
        report = await self._targets.read(request.principal, request.path)
        return _SavedState(None if report is None else SyncState(**asdict(report)))

    @route(router, _SYNC, methods=("PUT",))
    @Operation("saveSyncState", "changes", "The state was saved.", errors=(403, 404, 409, 412, 504, 507))
    async def save(self, request: Request, body: SyncUpdate) -> None:
        """Save the progress of the sync into a directory. This requires write."""
        await self._targets.save(request.principal, request.path, SyncReport(**asdict(body.state)), body.take_over)

    @route(router, _SYNC, methods=("DELETE",))
    @Operation("forgetSyncState", "changes", "The directory has no state.", errors=(400, 403, 404, 409, 504))
    async def forget(self, request: Request) -> None:
        """Delete the progress of the sync into a directory, but not its files. This requires write."""
        await reject_body(request)
        await self._targets.forget(request.principal, request.path)
