"""Substitutes for the paths in an archive that Windows could not unpack, or would unpack over each other."""

from posixpath import splitext

from callfs import paths
from callfs.runtime.portable.windows_rules import substitute_name


class WindowsNames:
    """
    The paths of one archive's entries, which can arrive in any order.

    An archive is streamed, so the first entry gets a name, and later ones get a number: ``notes (2).txt``.
    """

    def __init__(self) -> None:
        self._directories = {paths.ROOT: paths.ROOT}
        """The substitute of each directory, by its own path."""
        self._last_numbers: dict[int, int] = {}
        """The last number that was tried for each path in use, by the hash of its folded form, to save memory."""

    def assign(self, path: str, is_directory: bool) -> str:
        """Return the substitute of an absolute path. Call this only once for a file."""
        if not is_directory:
            return self._unused(self.assign(paths.parent(path), True), paths.name(path), False)
        unnamed = []
        while path not in self._directories:
            unnamed.append(path)
            path = paths.parent(path)
        substitute = self._directories[path]
        for each in reversed(unnamed):
            substitute = self._directories[each] = self._unused(substitute, paths.name(each), True)
        return substitute

    def _unused(self, directory: str, name: str, is_directory: bool) -> str:
        name = substitute_name(name)
        stem, extension = (name, "") if is_directory else splitext(name)
        path = paths.join(directory, name)
        key = first = hash(paths.fold(path))
        while key in self._last_numbers:
            self._last_numbers[first] += 1
            path = paths.join(directory, f"{stem} ({self._last_numbers[first]}){extension}")
            key = hash(paths.fold(path))
        self._last_numbers[key] = 1
        return path
