"""The most recent files below a directory, ``/v1/recent/{path}``."""

from typing import Annotated

from klein import Klein
from msgspec import UNSET, Meta, Struct
from msgspec.structs import asdict, replace

from callfs.fs.filesystem import Filesystem
from callfs.fs.recent import MAX_FILES
from callfs.web.messages import Request
from callfs.web.query import Parameter
from callfs.web.rest.files.directories import ACTIONS
from callfs.web.routing import Operation, route
from callfs.web.schemas import DateTime
from callfs.web.semantics.dates import rfc3339
from callfs.web.semantics.representation import Entry, entry

_LIMIT = Parameter("limit", "The maximum number of files.", Annotated[int, Meta(ge=1, le=MAX_FILES)], default=50)
_OTHER_HOMES = Parameter(
    "other_homes",
    "false: omit the files in other users' homes that you can read only as an administrator.",
    bool,
    default=True,
)


class _RecentFile(Entry, frozen=True, kw_only=True):
    """
    :param changed_at: when the file was added to the server or its content was changed, whatever its mtime.
    """

    changed_at: DateTime


class RecentFiles(Struct):
    """
    The files, the most recently added or changed first.

    :param incomplete: whether there may be older files that the server did not look for, to limit its work.
    """

    items: list[_RecentFile]
    incomplete: bool


class RecentResource:
    """
    The list of recent files.

    :param instance_id: the ID of this node.
    """

    router = Klein()
    runs_in_workers = True

    def __init__(self, filesystem: Filesystem, instance_id: str) -> None:
        self._filesystem = filesystem
        self._instance_id = instance_id

    @route(router, "/v1/recent/{path}", parameters=(_LIMIT, _OTHER_HOMES, ACTIONS), is_listing=True)
    @Operation("listRecent", "directories", errors=(400, 403, 404))
    async def recent(self, request: Request) -> RecentFiles:
        """
        List the readable files below a directory that were most recently added or changed.

        A restore counts as a change, but a rename does not. The files come from the change feed. If that has too
        few and the directory is small, older files are added by their creation and modification times.
        """
        session, with_actions = self._filesystem.session(request.principal), ACTIONS.of(request)
        found = await session.recent(request.path, _LIMIT.of(request), _OTHER_HOMES.of(request))
        actions = await session.actions(found.page) if with_actions else {}
        items = [
            _RecentFile(
                **asdict(replace(entry(file, self._instance_id), actions=actions.get(file.path, UNSET))),
                changed_at=rfc3339(found.changed_at[file.id]),
            )
            for file in found.page.entries
        ]
        return RecentFiles(items, found.is_incomplete)
