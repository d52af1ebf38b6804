"""A bounded set of paths in a tree, which limits a run of the synchronizer to the entries that have changed."""

import unicodedata
from bisect import bisect_right
from collections.abc import Iterator, Mapping

from callfs.cli.files.trees import join, lineage

MAX_PATHS = 10_000


class Selection(Mapping[str, bool]):
    """
    Relative paths, each with whether it is *recursive*, that is, whether its descendants are selected too.

    Beyond ``MAX_PATHS``, paths are replaced by recursive ancestors, so a selection grows but never loses an entry.
    """

    def __init__(self, paths: Mapping[str, bool] | None = None) -> None:
        self._paths: dict[str, bool] = {}
        self._names: dict[str, set[str]] = {}
        """The names in each directory that are selected, or lead to a selected path."""
        self.update(paths or {})

    def __getitem__(self, path: str) -> bool:
        return self._paths[path]

    def __iter__(self) -> Iterator[str]:
        return iter(self._paths)

    def __len__(self) -> int:
        return len(self._paths)

    def add(self, path: str, recursive: bool) -> None:
        """Select a path."""
        self._paths[path] = recursive or self._paths.get(path, False)
        while path:
            path, _, name = path.rpartition("/")
            if name in (names := self._names.setdefault(path, set())):
                break
            names.add(name)
        if len(self._paths) > MAX_PATHS:
            paths, self._paths, self._names = self.summary(MAX_PATHS // 2), {}, {}
            self.update(paths)

    def update(self, paths: Mapping[str, bool]) -> None:
        """Select several paths."""
        for path, recursive in paths.items():
            self.add(path, recursive)

    def discard(self, top: str) -> None:
        """Remove a path and those below it."""
        for path in list(self._subtree(top)):
            self._paths.pop(path, None)
            self._names.pop(path, None)
        directory, _, name = top.rpartition("/")
        self._names.get(directory, set()).discard(name)

    def summary(self, limit: int) -> dict[str, bool]:
        """Return at most ``limit`` paths that cover the selection, by cutting all paths at one depth."""
        if len(self._paths) <= limit:
            return dict(self._paths)

        def cut(depth: int) -> dict[str, bool]:
            result: dict[str, bool] = {}
            for path, recursive in self._paths.items():
                top = "/".join(path.split("/", depth)[:depth])
                result[top] = recursive or top != path or result.get(top, False)
            return result

        depths = range(max(path.count("/") for path in self._paths) + 1)
        return cut(max(0, bisect_right(depths, limit, key=lambda depth: len(cut(depth))) - 1))

    def moved(self, old: str, new: str) -> dict[str, bool]:
        """Return what the selection holds at and below ``old``, as it is after a move to ``new``."""
        found = {new + path[len(old) :]: self._paths[path] for path in self._subtree(old) if path in self._paths}
        return found | {new: True} if self.covers(old) else found

    def covers(self, path: str) -> bool:
        """Return whether a path is selected with all its descendants."""
        return any(self._paths.get(each) for each in lineage(path))

    def overlaps(self, path: str) -> bool:
        """Return whether a path or any of its descendants is selected."""
        return self.covers(path) or any(each in self._paths for each in self._subtree(path))

    def names_in(self, directory: str) -> set[str] | None:
        """Return the names to look up in a directory, in all Unicode spellings, or ``None`` to list it."""
        if self.covers(directory):
            return None
        names = self.exact_names_in(directory)
        return names | {unicodedata.normalize(form, name) for name in names for form in ("NFC", "NFD")}

    def exact_names_in(self, directory: str) -> set[str]:
        """Return the names in a directory that are selected, or lead to a selected path."""
        return self._names.get(directory, set())

    def lookups(self) -> list[str]:
        """Return the paths that a walk of the selection looks up by name."""
        return [join(directory, name) for directory in self._names for name in self.names_in(directory) or ()]

    def _subtree(self, top: str) -> Iterator[str]:
        pending = [top]
        while pending:
            yield (path := pending.pop())
            pending += (join(path, name) for name in self._names.get(path, ()))
