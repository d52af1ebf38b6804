"""The policies of directories: the values that describe them, and the client's methods."""

__lazy_modules__ = ["callfs.client.values.policies"]

import json
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import replace
from datetime import datetime
from typing import Any
from urllib.parse import quote, urlencode

from callfs.client.arguments import ServerPath, path_text
from callfs.client.base import BaseClient
from callfs.client.bodies import body_of
from callfs.client.connections import Request
from callfs.client.values.policies import Policy, PolicyPreview, PolicyValue, RecallBatch

_RECALL_SECONDS = 86_400.0
"""The time that a batch may take. It ends only after a whole file, which can be very large."""
_SUMS = ("files", "disk_bytes", "s3_bytes", "new_disk_bytes", "new_s3_bytes")


class PolicyMethods(BaseClient):
    """The methods of :class:`~callfs.client.Client` for policies."""

    def policy(self, path: ServerPath = "/") -> Policy:
        """Return the policy of a directory."""
        return _parse(self._json(Request(method="GET", target=_target(path), repeatable=True)))

    def set_policy(
        self,
        path: ServerPath,
        *,
        storage: Mapping[str, PolicyValue] | None = None,
        quota: Mapping[str, int | None] | None = None,
        history: Mapping[str, int | bool | None] | None = None,
        child_quota: Mapping[str, int | None] | None = None,
    ) -> Policy:
        """
        Change the policy of a directory. Only administrators can, except for the ordinary history.

        If the parent has a child quota, ``manage`` on the parent is enough to change ``quota``.

        :param storage: the fields to change, such as ``{"survive": 1, "shards": "4+2"}``. ``None`` unsets a field.
        :param quota: the limits to change, such as ``{"bytes": 2**30, "files": 1000}``. ``None`` removes a limit.
        :param history: the fields to change, such as ``{"keep": 86400, "overwrites": True}``. ``None`` unsets one.
        :param child_quota: like ``quota``, for the limits of each subdirectory that does not set them itself.
        """
        change = _change(_target(path), storage=storage, quota=quota, history=history, child_quota=child_quota)
        return _parse(self._json(change))

    def set_expire_after(self, path: ServerPath, seconds: int | None, *, dry_run: bool = False) -> Policy:
        """
        Have the files below a directory deleted some time after their last change. This needs ``manage``.

        Existing files get the full period from now. The result says how many they are.

        :param seconds: the period, 0 for never, or ``None`` to inherit it.
        :param dry_run: only return the result.
        """
        target = _target(path) + ("?dry_run=true" if dry_run else "")
        return _parse(self._json(_patch(target, {"expire_after": seconds})))

    def set_others_may_create(self, path: ServerPath, value: bool | None) -> Policy:
        """Set whether users without a grant may create entries in a directory. ``None`` inherits the value."""
        return _parse(self._json(_patch(_target(path), {"others_may_create": value})))

    def set_may_publish(self, path: ServerPath, value: str | None) -> Policy:
        """Set who may publish in a bucket: ``administrators``, ``managers``, ``writers`` or ``None``."""
        return _parse(self._json(_patch(_target(path), {"may_publish": value})))

    def set_sharing(self, path: ServerPath, value: str | None) -> Policy:
        """Confirm that sharing is ``explicit``, which it always is. The server refuses any other value."""
        return _parse(self._json(_patch(_target(path), {"sharing": value})))

    def preview_policy(
        self,
        path: ServerPath,
        *,
        storage: Mapping[str, PolicyValue] | None = None,
        quota: Mapping[str, int | None] | None = None,
        child_quota: Mapping[str, int | None] | None = None,
        max_seconds: float | None = None,
    ) -> PolicyPreview:
        """
        Return what :meth:`set_policy` would do, without changing anything.

        :param max_seconds: when to stop examining files. By default all are examined.
        """
        began_seconds, sums, query = time.monotonic(), Counter[str](), {"dry_run": "true"}
        while True:
            target = f"{_target(path)}?{urlencode(query)}"
            response = self._json(_change(target, storage=storage, quota=quota, child_quota=child_quota))
            page = response["estimate"]
            sums.update({name: page[name] for name in _SUMS})
            is_complete = "next_cursor" not in page
            if is_complete or (max_seconds is not None and time.monotonic() - began_seconds >= max_seconds):
                return PolicyPreview(
                    policy=_parse(response), free_bytes=page["free_bytes"], is_complete=is_complete, **sums
                )
            query["cursor"] = page["next_cursor"]

    def recall_batches(
        self, path: ServerPath, *, dry_run: bool = False, keep_old: int = 30 * 86_400
    ) -> Iterator[RecallBatch]:
        """
        Move a directory's content from S3 to the disks as you iterate. Only administrators can.

        The recall is complete after a whole iteration that has neither files nor failures.

        :param dry_run: change nothing, and report the files that would not fit.
        :param keep_old: how many seconds the objects stay in the bucket, for the backups that refer to them.
        """
        target, query = "/v1/recall" + quote(path_text(path), errors="surrogateescape"), ""
        order = {"dry_run": dry_run, "keep_old": keep_old}
        while True:
            request = replace(_patch(target + query, order), method="POST", wait_seconds=_RECALL_SECONDS)
            batch = self._json(request)
            failed = tuple((each["path"], each["reason"]) for each in batch["failed"])
            yield RecallBatch(files=batch["files"], bytes=batch["bytes"], failed=failed)
            if "next_cursor" not in batch:
                return
            order["planned"], query = batch["planned"], f"?cursor={batch['next_cursor']}"


def _target(path: ServerPath) -> str:
    return "/v1/policy" + quote(path_text(path), errors="surrogateescape")


def _change(target: str, **parts: Mapping[str, PolicyValue] | None) -> Request:
    return _patch(target, {name: dict(part) for name, part in parts.items() if part})


def _patch(target: str, fields: Mapping[str, Any]) -> Request:
    body = body_of(json.dumps(fields).encode())
    headers = {"Content-Type": "application/json"}
    return Request(method="PATCH", target=target, headers=headers, body=body, repeatable=True)


def _parse(response: Mapping[str, Any]) -> Policy:
    effective, history = response["effective"]["storage"], response["effective"]["history"]
    held = response["effective"]["held"]
    expiry, expiring = response["effective"].get("expire_after", {}), response.get("expiring", {})
    return Policy(
        path=response["path"],
        storage=response["storage"],
        effective_storage={name: each["value"] for name, each in effective.items()},
        storage_sources={name: each["source"] for name, each in effective.items()},
        warnings=tuple(response["warnings"]),
        quota=response["quota"],
        child_quota=response.get("child_quota", {}),
        effective_quotas={each.pop("source"): each for each in response["effective"]["quotas"]},
        others_may_create=response["effective"]["others_may_create"]["value"],
        others_may_create_source=response["effective"]["others_may_create"]["source"],
        history=response["history"],
        effective_history={name: each["value"] for name, each in history.items()},
        history_sources={name: each["source"] for name, each in history.items()},
        history_warnings=tuple(response["history_warnings"]),
        quota_warnings=tuple(response.get("quota_warnings", ())),
        held_keep=held and held["keep"],
        held_until=held and datetime.fromisoformat(held["until"]),
        expire_after=expiry.get("value", 0),
        expiry_source=expiry.get("source"),
        expiry_set_by=expiry.get("set_by"),
        expiry_set_at=datetime.fromisoformat(expiry["set_at"]) if expiry.get("set_at") else None,
        expiry_stopped=expiry.get("is_stopped", False),
        expiring_files=expiring.get("files"),
        expiring_is_complete=expiring.get("is_complete", True),
        s3=response["effective"].get("s3"),
        may_publish=response["effective"].get("may_publish", {}).get("value"),
        sharing=response["effective"].get("sharing", {}).get("value"),
        sharing_source=response["effective"].get("sharing", {}).get("source"),
    )
