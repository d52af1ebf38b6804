"""Has the server copy a directory to a new path, for ``callfs cp`` and the fsspec file system."""

import json
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass

from callfs.client import calls
from callfs.client.base import BaseClient, json_request
from callfs.client.connections import Request
from callfs.client.errors import (
    ApiError,
    BadRequest,
    CallFSError,
    Conflict,
    FileAlreadyExists,
    PermissionDenied,
    parse_error_response,
)
from callfs.client.readers import directory_of
from callfs.client.retries import GATEWAY_STATUSES
from callfs.client.values import READERS_HEADER

COPIES = "/v1/copies"
_MAX_JOBS = 16
_MIN_POLL_SECONDS = 0.01
_MAX_POLL_SECONDS = 1.0


@dataclass(frozen=True)
class Result:
    """
    The result of a copy that has ended.

    :ivar problems: the first of the ``skipped`` entries, each with its error.
    :ivar private: the first of the ``private_count`` private copies that are not inside another one.
    :ivar is_unfinished: whether an outage or a new entry got in the way. The caller then continues file by file.
    """

    skipped: int
    problems: Sequence[tuple[str, ApiError]]
    private_count: int
    private: Sequence[str]
    is_unfinished: bool


class TreeCopy:
    """One copy. As with a copy file by file, the entries appear at once, and stay after a failure."""

    def __init__(self, client: BaseClient, source: str, path: str) -> None:
        self._client = client
        self._source = source
        self._path = path
        self._id = ""

    def start(self, readers: str, *, stop_on_error: bool, jobs: int | None) -> bool:
        """
        Start the copy. Return false if the server does not take it, so that the caller must copy file by file.

        :raises callfs.client.FileNotFound: the parent of the new path does not exist.
        """
        order = {
            "directory": directory_of(self._path),
            "entries": [{"source": self._source, "name": self._path.rstrip("/").rpartition("/")[2]}],
            "in_place": True,
            "stop_on_error": stop_on_error,
            **({} if jobs is None else {"jobs": min(jobs, _MAX_JOBS)}),
        }
        try:
            self._id = self._client._json(json_request("POST", COPIES, order, {READERS_HEADER: readers}))["id"]
        except Conflict, PermissionDenied, BadRequest:  # for example too many copies, or an unreadable parent
            return False
        return True

    def wait(self, progress: Callable[[int, int], object] | None = None) -> Result:
        """
        Wait until the copy has ended. If this method raises, it stops the copy.

        :param progress: called with the numbers of files and of bytes that have just been copied.
        """
        began_seconds, files, size = time.monotonic(), 0, 0
        try:
            while True:
                time.sleep(min(_MIN_POLL_SECONDS + (time.monotonic() - began_seconds) / 10, _MAX_POLL_SECONDS))
                items = self._client._json(Request(method="GET", target=COPIES, repeatable=True))["items"]
                copy = next((each for each in items if each["id"] == self._id), None)
                if copy is None:
                    raise CallFSError(f"the copy was canceled on the server; {self._path} may be incomplete")
                if progress is not None:
                    progress(copy["files"] - files, copy["bytes"] - size)
                files, size = copy["files"], copy["bytes"]
                if copy["state"] != "running":
                    break
        finally:
            self.remove()
        problems = [
            (each["path"], parse_error_response(each["status"], "", {}, json.dumps(each).encode()))
            for each in copy["problems"]
        ]
        is_unfinished = copy["state"] == "interrupted" or any(
            error.status in GATEWAY_STATUSES or isinstance(error, FileAlreadyExists) for _, error in problems
        )
        return Result(
            copy["skipped"],
            problems,
            copy["private_count"],
            [each["path"] for each in copy["private"]],
            is_unfinished,
        )

    def remove(self) -> None:
        """Stop the copy if it is running, and remove it from the user's list. A failure is ignored."""
        with calls.shielded(), suppress(CallFSError):
            self._client._send_once(Request(method="DELETE", target=f"{COPIES}/{self._id}")).read()
