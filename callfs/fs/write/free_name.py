"""A publisher that numbers its file's name if the name is in use, as in ``image (2).jpg``."""

from collections.abc import Iterator

from callfs import paths
from callfs.errors import CallFSError, FileAlreadyExists
from callfs.fs.context import FileContext
from callfs.fs.write.publisher import Admission, Publisher, Recheck, StoredContent
from callfs.fs.write.spec import WriteSpec
from callfs.metadata.commands import Written
from callfs.model import Principal

_MAX_NUMBER = 999


class FreeNamePublisher(Publisher):
    """
    A publisher that moves on to the next name whenever its own is taken, also after the content has been stored.

    The specification must have ``create_only``.
    """

    conflicts: tuple[type[CallFSError], ...] = (FileAlreadyExists,)
    """The errors after which the write takes the next name."""

    def __init__(
        self, context: FileContext, principal: Principal, path: str, spec: WriteSpec, recheck: Recheck | None
    ) -> None:
        super().__init__(context, principal, path, spec, recheck)
        self._other_paths = numbered(path)

    async def admit(self) -> Admission:
        """Admit the write under the first free name."""
        while True:
            try:
                return await super().admit()
            except self.conflicts as error:
                self.take_next_name(error)

    def may_have_left(self) -> bool:
        """Return false, because an earlier file of the same name may be anybody's."""
        return False

    async def apply(self, content: StoredContent) -> Written:
        """Apply the command under the first free name."""
        while True:
            try:
                return await super().apply(content)
            except self.conflicts as error:
                self.take_next_name(error)
            await self.admit()

    def start_over(self, path: str, spec: WriteSpec) -> None:
        """Aim at another path, with other options."""
        self.path, self.spec, self._other_paths = path, spec, numbered(path)

    def take_next_name(self, error: CallFSError) -> None:
        """Move on after a conflict, or raise it."""
        if (path := next(self._other_paths, None)) is None:
            raise error
        self.path = paths.canonical(path)


def numbered(path: str) -> Iterator[str]:
    """Return the alternatives to a path, in order."""
    parent, _, name = path.rpartition("/")
    stem, dot, extension = name.rpartition(".")
    if not stem:
        stem, dot, extension = name, "", ""
    return (f"{parent}/{stem} ({number}){dot}{extension}" for number in range(2, _MAX_NUMBER + 1))
