"""The result of a copy so far: what it has written, skipped and made private."""

import msgspec

from callfs.errors import CallFSError
from callfs.model import Inode

# The progress is stored in one record.
_MAX_PROBLEM_BYTES = 40_000
_MAX_DESCENDANT_BYTES = 32_000  # leaves room for the error that ends the copy of their directory
_MAX_PRIVATE_BYTES = 8_000


class Progress(msgspec.Struct):
    """
    The progress of a copy. It is stored.

    :param current: the destination of the first selected entry that is being copied.
    :param copied: the number of selected entries that have been copied without any problem.
    :param problems: the path, error code and message of the first entries that were skipped.
    :param private_count: the number of private copies, without those inside another one.
    :param private: the paths of the first of those, each with whether others could read the file that it replaced.
    """

    current: str = ""
    copied: int = 0
    files: int = 0
    bytes: int = 0
    skipped: int = 0
    problems: list[tuple[str, str, str]] = []
    private_count: int = 0
    private: list[tuple[str, bool]] = []

    def add_file(self, file: Inode) -> None:
        """Count a file that has been copied."""
        self.files += 1
        self.bytes += file.size

    def add_private(self, path: str, was_closed: bool = False) -> None:
        """Count a private copy, and name it if there is room."""
        self.private_count += 1
        private = [*self.private, (path, was_closed)]
        if len(msgspec.msgpack.encode(private)) <= _MAX_PRIVATE_BYTES:
            self.private = private

    def add(self, other: Progress) -> None:
        """Add the results of a selected entry that was copied alongside others."""
        self.files += other.files
        self.bytes += other.bytes
        for path, was_closed in other.private:
            self.add_private(path, was_closed)
        self.private_count += other.private_count - len(other.private)
        self.skipped += other.skipped
        for problem in other.problems:
            self._name(problem, _MAX_DESCENDANT_BYTES)

    def skip(self, path: str, error: CallFSError, is_selected: bool = False) -> None:
        """Count an entry that was not copied, and name it if there is room. A selected entry has extra room."""
        self.skipped += 1
        self._name((path, error.code, error.message), _MAX_PROBLEM_BYTES if is_selected else _MAX_DESCENDANT_BYTES)

    def _name(self, problem: tuple[str, str, str], max_bytes: int) -> None:
        problems = [*self.problems, problem]
        if len(msgspec.msgpack.encode(problems)) <= max_bytes:
            self.problems = problems
