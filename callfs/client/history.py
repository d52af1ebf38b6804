"""The history of deleted and overwritten entries: the values that describe it, and the client's methods."""

__lazy_modules__ = ["callfs.client.values.history", "callfs.client.values.retention"]

import json
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import datetime
from typing import Any
from urllib.parse import quote, urlencode

from callfs.client import calls
from callfs.client.arguments import ServerPath, path_text, time_text
from callfs.client.base import BaseClient
from callfs.client.bodies import body_of
from callfs.client.connections import Request
from callfs.client.errors import NotADirectory
from callfs.client.values import Entry, from_listing
from callfs.client.values.history import (
    Device,
    DeviceActivity,
    HistoryItem,
    Loss,
    Purged,
    Restored,
    Rollback,
    RollbackStep,
    WayIn,
)
from callfs.client.values.retention import Retention

HISTORY = "/v1/history"
_TRASH_ACCESS = "/v1/trash-access"
_ROLLBACK = "/v1/rollback"


class HistoryMethods(BaseClient, ABC):
    """The methods of :class:`~callfs.client.Client` for the history."""

    @abstractmethod
    def stat(self, path: ServerPath, *, version: str | None = None) -> Entry:
        """Return the metadata of a file or directory."""

    def history(
        self, path: ServerPath = "/", *, recursive: bool = False, kinds: Iterable[str] = ()
    ) -> Iterator[HistoryItem]:
        """
        Yield the items that were at a path, newest first. The path need not exist.

        :param recursive: whether to continue with the items that were below the path.
        :param kinds: the kinds of items to include. The default is all.
        """
        query = _query(recursive=recursive, kind=",".join(kinds) or None)
        return map(_parse_item, self._pages(_target(HISTORY, path), query, "items"))

    def losses(self, path: ServerPath = "/", *, recursive: bool = False) -> Iterator[Loss]:
        """Yield what :meth:`history` lacks because it was purged early, until it would have expired."""
        query = _query(recursive=recursive, limit="1")
        while True:
            target = f"{_target(HISTORY, path)}?{urlencode(query)}"
            page = self._json(Request(method="GET", target=target, repeatable=True))
            yield from map(_parse_loss, calls.page_items(page.get("purged", ())))
            if "next_purged_cursor" not in page:
                return
            query["purged_cursor"] = page["next_purged_cursor"]

    def list_version(self, path: ServerPath, version: str) -> Iterator[Entry]:
        """Yield the entries of a directory in the history, with their former paths."""
        if not self.stat(path, version=version).is_directory:
            raise NotADirectory(f"this version of {path_text(path)} is a file", code=NotADirectory.code)
        return map(from_listing, self._pages(_target(HISTORY, path), {"version": version}, "items"))

    def restore(
        self,
        path: ServerPath,
        version: str | None = None,
        *,
        destination: ServerPath | None = None,
        overwrite: bool = False,
    ) -> Restored:
        """
        Move an item out of the history. The request is not repeated if its response is lost.

        :param version: the item to restore. The default is the newest one at the path.
        :param destination: the path to restore it to, instead of its former path.
        :param overwrite: whether to replace an existing file, whose content then goes into the history.
        :raises FileAlreadyExists: the destination exists. Nothing was changed.
        """
        fields = {
            "version": version,
            "destination": None if destination is None else path_text(destination),
            "overwrite": overwrite,
        }
        body = body_of(json.dumps({name: value for name, value in fields.items() if value is not None}).encode())
        headers = {"Content-Type": "application/json"}
        response = self._json(Request(method="POST", target=_target(HISTORY, path), headers=headers, body=body))
        return Restored(
            entry=from_listing(response),
            is_partial=response["partial"],
            reopened=_parse_ways(response, "reopened"),
            lost=_parse_ways(response, "lost"),
        )

    def purge(self, path: ServerPath, version: str | None = None, *, recursive: bool = False) -> Purged:
        """
        Permanently delete the items that were at a path. This requires the level ``manage``.

        Without it, a deleted entry at the path itself becomes private if you wrote all of it and of its versions.

        :param version: the only item to delete.
        :param recursive: whether to also delete the items that were below the path.
        """
        counts = Counter[str]()
        for page in self._batches("DELETE", _target(HISTORY, path), _query(version=version, recursive=recursive)):
            counts.update({name: page.get(name, 0) for name in ("purged", "protected", "denied", "withdrawn")})
        return Purged(**counts)

    def rollback(
        self,
        path: ServerPath,
        to: datetime,
        *,
        dry_run: bool = False,
        renames: bool = False,
        user: str | None = None,
        key_id: str | None = None,
        trash_new: bool = False,
        on_step: Callable[[RollbackStep], object] | None = None,
    ) -> Rollback:
        """
        Restore the entries at and below a path that were deleted or overwritten after a time.

        Newer files stay, and replaced content goes into the history. After an interruption, call it again.

        :param to: a timezone-aware time in the past.
        :param dry_run: whether to only report the steps.
        :param renames: whether to also undo the renames and moves within the path. Otherwise they are problems.
        :param user: undo only this user's changes, including the renames. The later changes of others stay, and
            the path ``/`` stands for everything that you can write.
        :param key_id: likewise for one key or session, which may have been revoked.
        :param trash_new: whether the files that only this user or key wrote go to the trash.
        :param on_step: called with each step as soon as the server has reported it.
        """
        steps, newer, newer_changed, warnings = list[RollbackStep](), 0, 0, dict[str, None]()
        reopened, lost = dict[WayIn, None](), dict[WayIn, None]()
        query = _query(to=time_text(to, "to"), dry_run=dry_run, renames=renames)
        query |= _query(user=_limit(user, "user"), key=_limit(key_id, "key_id"), trash_new=trash_new)
        for page in self._batches("POST", _target(_ROLLBACK, path), query, repeatable=dry_run):
            for step in map(_parse_step, page["steps"]):
                steps.append(step)
                if on_step is not None:
                    on_step(step)
            newer += page["newer"]
            newer_changed += page.get("newer_changed", 0)
            warnings |= dict.fromkeys(page["warnings"])
            reopened |= dict.fromkeys(_parse_ways(page, "reopened"))
            lost |= dict.fromkeys(_parse_ways(page, "lost"))
        return Rollback(
            steps=tuple(steps),
            newer=newer,
            warnings=tuple(warnings),
            reopened=tuple(reopened),
            lost=tuple(lost),
            newer_changed=newer_changed,
        )

    def device_activity(self, path: ServerPath = "/", since: datetime | None = None) -> tuple[DeviceActivity, ...]:
        """Return the devices that have changed what you can write at and below a path, the busiest first."""
        found: dict[Device, DeviceActivity] = {}
        query = _query(to=None if since is None else time_text(since, "since"))
        for page in self._batches("GET", _target(_ROLLBACK, path), query, repeatable=True):
            for fields in page["devices"]:
                device, changes = _parse_device(fields), fields["changes"]
                times = [datetime.fromisoformat(fields[name]) for name in ("first_at", "last_at")]
                if (earlier := found.get(device)) is not None:
                    changes += earlier.changes
                    times += (earlier.first_at, earlier.last_at)
                found[device] = DeviceActivity(
                    device=device, changes=changes, first_at=min(times), last_at=max(times)
                )
        return tuple(sorted(found.values(), key=lambda each: -each.changes))

    def trash_access(self, path: ServerPath = "/", *, user: str | None = None) -> tuple[WayIn, ...]:
        """
        Return the grants and links of the deleted entries at and below a path that you can read.

        :param user: list only this user's grants and links. Only administrators can name another user.
        """
        target = f"{_target(_TRASH_ACCESS, path)}?{urlencode(_query(user=user))}"
        return _parse_ways(self._json(Request(method="GET", target=target, repeatable=True)), "items")

    def revoke_in_trash(self, path: ServerPath, subject: str) -> None:
        """Revoke the grant of a subject, such as ``user:bob``, on the deleted directories at a path."""
        target = f"{_target(_TRASH_ACCESS, path)}?{urlencode(_query(subject=subject), quote_via=quote)}"
        self._execute(Request(method="DELETE", target=target))

    def _batches(self, method: str, target: str, query: dict[str, str], repeatable: bool = False) -> Iterator[Any]:
        """Yield the responses of an operation that continues with a cursor."""
        while True:
            page = self._json(Request(method=method, target=f"{target}?{urlencode(query)}", repeatable=repeatable))
            yield page
            if "next_cursor" not in page:
                return
            query = query | {"cursor": page["next_cursor"]}


def parse_retention(headers: Mapping[str, str]) -> Retention | None:
    """Return what the response to a DELETE request says about the deleted entry, if it was retained."""
    if "X-CallFS-Version" not in headers:
        return None
    return Retention(
        version=headers["X-CallFS-Version"],
        retained_at=datetime.fromisoformat(headers["X-CallFS-Retained-At"]),
        expires_at=datetime.fromisoformat(headers["X-CallFS-Retained-Until"]),
        unless_full=tuple(headers.get("X-CallFS-Retained-Unless-Full", "").replace(",", " ").split()),
    )


def _target(route: str, path: ServerPath) -> str:
    return route + quote(path_text(path), errors="surrogateescape")


def _query(**values: str | bool | None) -> dict[str, str]:
    """Return the parameters that are set. An empty string is sent, so that the server rejects it."""
    given = {name: "true" if value is True else value for name, value in values.items()}
    return {name: value for name, value in given.items() if isinstance(value, str)}


def _limit(value: object, name: str) -> str | None:
    """Check the limit of a rollback. If it were dropped from the query, everybody's changes would be undone."""
    if value is not None and not isinstance(value, str):
        raise TypeError(f"{name} must be a string, not {type(value).__name__}")
    return value


def _parse_device(device: Mapping[str, Any]) -> Device:
    return Device(
        user=device["user"],
        kind=device["kind"],
        key_id=device.get("key_id"),
        label=device.get("label"),
        has_ended=device.get("ended", False),
    )


def _parse_item(item: Mapping[str, Any]) -> HistoryItem:
    return HistoryItem(
        entry=from_listing(item),
        version=item["version"],
        kind=item["kind"],
        retained_at=datetime.fromisoformat(item["retained_at"]),
        retained_by=item["retained_by"],
        expires_at=datetime.fromisoformat(item["expires_at"]),
        is_firm=item["firm"],
        is_stranded=item.get("stranded", False),
        is_partial=item["partial"],
        device=_parse_device(item["device"]) if "device" in item else None,
        written_by=_parse_device(item["written_by"]) if "written_by" in item else None,
        written_at=datetime.fromisoformat(item["written_at"]) if "written_at" in item else None,
        first_written_at=datetime.fromisoformat(item["first_written_at"]) if "first_written_at" in item else None,
    )


def _parse_ways(response: Mapping[str, Any], name: str) -> tuple[WayIn, ...]:
    return tuple(
        WayIn(
            kind=way["kind"],
            path=way["path"],
            description=way["description"],
            subject=way.get("subject"),
            level=way.get("level"),
        )
        for way in response.get(name, ())
    )


def _parse_loss(loss: Mapping[str, Any]) -> Loss:
    return Loss(
        path=loss["path"],
        is_directory=loss["type"] == "directory",
        size=loss["size"],
        kind=loss["kind"],
        retained_at=datetime.fromisoformat(loss["retained_at"]),
        purged_at=datetime.fromisoformat(loss["purged_at"]),
    )


def _parse_step(step: Mapping[str, Any]) -> RollbackStep:
    return RollbackStep(
        path=step["path"],
        is_directory=step["type"] == "directory",
        version=step["version"],
        problem=step["problem"],
        is_move=step.get("moved", False),
        displaced_to=step.get("displaced_to"),
        kept=step.get("kept"),
        is_trashed=step.get("trashed", False),
    )
