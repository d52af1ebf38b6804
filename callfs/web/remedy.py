"""
Completes the refusals that a minimal configuration causes.

Such a configuration has no administrator, no ``auth.key_secret`` and no S3 listener. Whichever of them the owner
misses first, the error names all that are missing, so that one edit and one restart are enough.
"""

import re

from callfs.auth.signing_secrets import SigningSecrets
from callfs.errors import CallFSError, Conflict, PermissionDenied
from callfs.fs.filesystem import Filesystem
from callfs.model import INTERNAL_USER

# Refusals are recognized by their wording, because only an error's code and text leave a decision on another node.
_NEEDS_ADMINISTRATOR = re.compile(r"\bonly (an administrator|administrators) (may|can)\b")
_NEEDS_KEY_SECRET = re.compile(r"keys need auth\.key_secret|^only a signing key ")


class Remedy:
    """
    The settings that a node lacks, as advice in its errors.

    :param serves_s3: whether the node has a listener for the S3 API.
    """

    def __init__(self, filesystem: Filesystem, signing: SigningSecrets, serves_s3: bool) -> None:
        self._users = filesystem.users
        self._signing = signing
        self._serves_s3 = serves_s3

    def complete(self, error: CallFSError, user: str) -> CallFSError:
        """Return an error with the remedy if the configuration has caused it, and otherwise unchanged."""
        if not isinstance(error, PermissionDenied | Conflict):
            return error
        candidate = self._first_administrator(user)
        lacks_administrator = candidate is not None and _NEEDS_ADMINISTRATOR.search(error.message)
        lacks_secret = not self._signing.masters and _NEEDS_KEY_SECRET.search(error.message)
        if not (lacks_administrator or lacks_secret):
            return error
        return type(error)(f"{error.message}. {self._steps(candidate)}", **error.details)

    def _first_administrator(self, user: str) -> str | None:
        """Return the user to promote, if the configuration defines the caller but no administrator."""
        configured = self._users.with_api_keys()
        if self._users.configured(user) is None or any(each.is_admin for each in configured):
            return None
        if user == INTERNAL_USER:  # a command on the node
            return configured[0].user if configured else None
        return user

    def _steps(self, candidate: str | None) -> str:
        lines = [] if candidate is None else [f'`admins: ["{candidate}"]`']
        note = ""
        if not self._signing.masters:
            # The caller may not be the owner, so the server must not suggest a value.
            lines.append('`key_secret: "SECRET"`')
            note = " Replace SECRET with the output of `openssl rand -hex 32`, the same on all nodes."
        text = f"In the server's configuration file, add {' and '.join(lines)} below `auth:`.{note}"
        if not self._serves_s3:
            text += ' For S3 clients, also add the line `s3: {listen_addr: ":9000"}`.'
        return f"{text} Then restart the server"
