"""The intents with which a request says who should read its result, and the lookups that go with them."""

import time
from collections.abc import Sequence
from contextlib import suppress

from callfs.client.errors import ApiError, BadRequest, FileNotFound, NotFound, PermissionDenied
from callfs.client.grants import GrantMethods
from callfs.client.policies import PolicyMethods

KEEP = "keep"
PRIVATE = "private"
LOCAL = "local"
SOURCE = "source"

# A response says PRIVATE or one of these.
DIRECTORY = "directory"
CLOSED = "closed"

EXPLICIT = "explicit"
OTHER_USERS = "other users"

_RECHECK_SECONDS = 60.0
"""The time after which a server that ignores intents is asked again, because its upgrade may be complete."""


class ReaderMethods(GrantMethods, PolicyMethods):
    """The lookups of :class:`~callfs.client.Client` for intents."""

    _has_intents = False
    _recheck_at = 0.0

    def _accepts_intents(self, path: str) -> bool:
        """Return whether the server is known to honor an intent. An older one would ignore the header."""
        return self._has_intents or self._sharing(directory_of(path)) is not None

    def _sharing(self, directory: str) -> str | None:
        """Return the sharing policy that a directory has or will inherit, or ``None`` if that is unknown."""
        if time.monotonic() < self._recheck_at:
            return None
        while True:
            try:
                sharing = self.policy(directory).sharing
            except FileNotFound:
                if directory == "/":
                    return None
                directory = directory_of(directory)
                continue
            except NotFound:  # a server without policies
                sharing = None
            except (
                PermissionDenied,
                BadRequest,
            ):  # a key for one file, or a path that the write itself will refuse
                return None
            self._has_intents = sharing is not None
            if sharing is None:
                self._recheck_at = time.monotonic() + _RECHECK_SECONDS
            return sharing

    def _copy_intent(self, source: str, path: str) -> str | None:
        """Return what the intent ``source`` means for a copy on this server, or ``None`` if that is unknown."""
        # An older server has no answer, and a directory that only leads to a grant has no report.
        with suppress(NotFound, PermissionDenied):
            found = self.access(source, links=False, copy_to=path)
            if found.copy_intent is not None or found.copy_is_private is None:
                return found.copy_intent
            return PRIVATE if found.copy_is_private else KEEP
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
