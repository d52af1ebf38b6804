"""Decides which content a file has after a limited rollback."""

from bisect import bisect_right
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass

from callfs.fs.history.limited.entries import Entries, Entry
from callfs.fs.history.limited.selection import Selection
from callfs.metadata.history.authors import Actor, Edit, edits_of, is_supplanted, last_edit, last_move, origin_of
from callfs.metadata.history.lineage import known_paths, lineage_of
from callfs.metadata.history.periods import NEVER, current_since, end_of_period, first_since, was_in_history
from callfs.metadata.history.traces import Cause
from callfs.model import Inode

UNKNOWN_KEY = "it was changed after that time with a key that was not recorded; check it with 'callfs versions'"
PURGED = "its content from before these changes was purged before it expired; restore it from a backup"
_NO_VERSION = "the history has no version from before these changes that you may restore"

_Timeline = list[tuple[Edit, Inode, int]]
"""The edits of a file in their order, each with its content and the time at which that last ended."""


@dataclass(frozen=True)
class Content:
    """
    The verdict on a file's content. By default, the selected changes have not touched it.

    :param source_id: the version, or the editor's backup, whose content returns.
    :param is_new: whether the selected changes created the file, and nobody else has written it.
    :param was_repaired: whether a rollback has restored a version of that new file.
    :param kept: why a selected change stays.
    :param since: when the resulting content became current.
    """

    source_id: str | None = None
    is_new: bool = False
    was_repaired: bool = False
    kept: str | None = None
    problem: str | None = None
    since: int = NEVER


def known_edits(file: Inode) -> Sequence[Edit]:
    """Return a content's edits. One that was not recorded has no user."""
    if edits := edits_of(file):
        return edits
    was_restored = lineage_of(file).overwritten_at
    return [Edit(Actor(""), at) for at in (first_since(file), *([current_since(file)] if was_restored else ()))]


class Contents:
    """The verdicts of one request."""

    def __init__(self, entries: Entries, selection: Selection) -> None:
        self._entries = entries
        self._selection = selection

    def is_own_backup(self, file: Inode) -> bool:
        """Return whether a selected save has left a file behind as its backup. It then counts as a version."""
        backup, move = lineage_of(file).backup, last_move(file)
        if backup is None or backup.content_id != file.content_id or is_supplanted(file):
            return False
        return move is not None and self._selection.includes(move)

    async def is_new(self, entry: Entry) -> bool:
        """Return whether a file or directory is only the work of the selected changes."""
        if entry.inode.is_directory:
            return self._selection.has_made(entry.inode)
        edit = last_edit(entry.inode)
        return edit is not None and edit.origin > self._selection.after and (await self.judge(entry)).is_new

    async def judge(self, file: Entry) -> Content:
        """Return the verdict on a file."""
        selection, content = self._selection, file.inode
        edit = self._behind_rollbacks(content, known_edits(content)[-1])
        if self.is_own_backup(content):
            return Content(is_new=all(map(selection.includes, known_edits(content))))
        if not selection.may_include(edit):
            return await self._judge_foreign(file, edit)
        timelines: dict[str, _Timeline] = {}
        was_repaired = False
        while selection.includes(edit):
            was_repaired |= any(each.is_undo for each in edits_of(content))
            began_at = edit.at - edit.run
            if edit.is_sole and began_at > selection.after:
                return Content(is_new=selection.includes(known_edits(file.inode)[0]), was_repaired=was_repaired)
            at = max(began_at - 1, selection.after)
            if (earlier := await self._content_at(file, at, timelines)) is None:
                return Content(problem=await self._why_missing(file, at))
            edit, content = earlier
            edit = self._behind_rollbacks(content, edit)
        return Content(
            source_id=None if content.id == file.inode.id else content.id,
            problem=UNKNOWN_KEY if selection.may_include(edit) else None,
            since=edit.at,
        )

    def _behind_rollbacks(self, content: Inode, edit: Edit) -> Edit:
        """Return the selected edit that an earlier rollback has only reinstated, or else the edit itself."""
        for each in reversed(known_edits(content)):
            if each.at <= edit.at and self._selection.includes(each):
                return each
            if each.at <= edit.at and not each.is_undo:
                break
        return edit

    async def _judge_foreign(self, file: Entry, edit: Edit) -> Content:
        """Judge a file whose last edit stays."""
        selection, write = self._selection, known_edits(file.inode)[0]
        if selection.includes(write):
            return Content(kept=f"{edit.actor.user} restored this version later")
        if selection.may_include(write):
            return Content(problem=UNKNOWN_KEY)
        if edit == write and not edit.is_sole and edit.at - edit.run > selection.after:
            async for path in self._paths_of(file):
                async for version, _ in self._versions(file, path, selection.after):
                    if any(map(selection.includes, edits_of(version))):
                        return Content(kept=f"{edit.actor.user} changed it later", since=edit.at)
        return Content(since=edit.at)

    async def _content_at(self, file: Entry, at: int, timelines: dict[str, _Timeline]) -> tuple[Edit, Inode] | None:
        """Return the content that a file had at a time, with the edit that had put it there."""
        async for path in self._paths_of(file):
            if path not in timelines:
                versions = self._versions(file, path, self._selection.after)
                edits = [(edit, *each) async for each in versions for edit in known_edits(each[0])]
                timelines[path] = sorted(edits, key=lambda each: each[0].at)
            for index in reversed(range(bisect_right(timelines[path], at, key=lambda each: each[0].at))):
                edit, version, ended_at = timelines[path][index]
                if _was_current(version, ended_at, at):
                    return edit, version
        return None

    async def _paths_of(self, file: Entry) -> AsyncIterator[str]:
        """Yield a file's path, and then its former ones. A move over it leaves its versions there."""
        yield file.path
        former = known_paths(file.chain, file.path)[:-1]
        for _, departure in await self._entries.moves(file.inode, self._selection.after):
            former += (departure.retained.path, *known_paths(departure.place.slot, departure.place.slot_path))
        for path in dict.fromkeys(former):
            yield path

    async def _versions(self, file: Entry, path: str, after: int) -> AsyncIterator[tuple[Inode, int]]:
        """Yield the contents that a file has had after a time, each with the time at which it last ended."""
        yield file.inode, NEVER
        origin, former = origin_of(file.inode), known_paths(file.chain, file.path)
        former += file.item.place.former_paths if file.item else ()
        async for item in self._entries.reader.versions_since(path, after, former):
            is_version = item.place.file is not None and item.place.file[-1].id == file.inode.id
            if origin_of(item.inode) == origin or (is_version and not last_edit(item.inode)):
                yield item.inode, item.retained.at
        for _, departure in await self._entries.moves(file.inode, self._selection.after):
            other = None if departure.inode.id == file.inode.id else await self._entries.get(departure.inode.id)
            if other and (backup := lineage_of(other.inode).backup) and self.is_own_backup(other.inode):
                yield other.inode, backup.at

    async def _why_missing(self, file: Entry, at: int) -> str:
        async for _, found in self._entries.reader.traces(file.path, False, since=at, cause=Cause.PURGED):
            if found and end_of_period(found[1].inode, found[1].retained.at, at):
                return PURGED
        return _NO_VERSION


def _was_current(version: Inode, ended_at: int, at: int) -> bool:
    if ended_at == at + 1 or was_in_history(version, at):
        return True
    # The first period is rounded to milliseconds, so it can begin just after its edit.
    return end_of_period(version, ended_at, max(at, first_since(version))) is not None
