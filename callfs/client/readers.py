"""The intents with which a request says who should read its result, and the lookups that go with them."""

from collections.abc import Sequence
from contextlib import suppress

from callfs.client.errors import ApiError, FileNotFound, PermissionDenied
from callfs.client.grants import GrantMethods
from callfs.client.policies import PolicyMethods

KEEP = "keep"
PRIVATE = "private"
LOCAL = "local"
SOURCE = "source"

# A response says PRIVATE or one of these.
DIRECTORY = "directory"
CLOSED = "closed"

ANYONE = "anyone"
OTHER_USERS = "other users"


class ReaderMethods(GrantMethods, PolicyMethods):
    """The lookups of :class:`~callfs.client.Client` for intents."""

    def _copy_intent(self, source: str, path: str) -> str | None:
        """Return what the intent ``source`` means for a copy on this server, or ``None`` if that is unknown."""
        with suppress(FileNotFound, PermissionDenied):  # a directory that only leads to a grant has no report
            return self.access(source, links=False, copy_to=path).copy_intent
        return None

    def _other_readers(self, directory: str) -> Sequence[str]:
        """Name those who can read a new file in a directory, apart from the caller and administrators."""
        try:
            found = self.access(directory, links=False)
        except ApiError:  # the write that is being reported has succeeded
            return [OTHER_USERS]
        subjects = {each.subject for each in found.grants if each.covers_new_files and not each.blocked_by}
        subjects.discard(f"user:{found.user}")
        if found.others_level != "none":
            return [*sorted(subjects), OTHER_USERS]
        return sorted(subjects) or [f"user:{each.owner}" for each in found.private[-1:] if each.owner != found.user]


def directory_of(path: str) -> str:
    """Return the path of an entry's directory."""
    return path.rstrip("/").rpartition("/")[0] or "/"


def check_intent(readers: str | None, *allowed: str) -> None:
    """Raise :class:`ValueError` unless an optional intent is one of those allowed."""
    if readers is not None and readers not in allowed:
        raise ValueError(f"readers must be one of {', '.join(allowed)}, not {readers!r}")
