"""The OpenAPI operations and schemas of the history and of rollbacks."""

from __future__ import annotations

from dataclasses import replace

from callfs.web.openapi.operations import OPERATIONS, Operation
from callfs.web.openapi.schemas import (
    BYTES,
    Schema,
    boolean,
    integer,
    json_body,
    json_content,
    object_schema,
    ref,
    text,
)

_HISTORY, _ROLLBACK = "/v1/history/{path}", "/v1/rollback/{path}"
_FORMER_PATH = "The percent-encoded path that the entry had. Slashes are not encoded."
_NEXT_CURSOR = text("Present if more follows, even after an empty page.", pattern="^[A-Za-z0-9_-]+$")
_PARTIAL = boolean("Whether a part of the deleted tree has been purged.")
_READ_FILE = OPERATIONS["/v1/files/{path}", "GET"]


def _entry_with(fields: dict[str, Schema]) -> Schema:
    return {"allOf": [ref("Entry"), object_schema(fields)]}


HISTORY_SCHEMAS: dict[str, Schema] = {
    "HistoryItem": _entry_with(
        {
            "version": text("Identifies the item, together with its path."),
            "kind": text(enum=["deleted", "replaced", "overwritten"]),
            "retained_at": text("When the entry was deleted, replaced or overwritten.", format="date-time"),
            "retained_by": text("The user who made that change."),
            "expires_at": text(format="date-time"),
            "firm": boolean("Whether the item cannot be purged before it expires."),
            "partial": _PARTIAL,
        }
    ),
    "HistoryPage": object_schema(
        {
            "path": text(),
            "count": integer("The number of items in this page."),
            "items": {"type": "array", "items": {"anyOf": [ref("HistoryItem"), ref("Entry")]}},
            "next_cursor": _NEXT_CURSOR,
        },
        ("path", "count", "items"),
    ),
    "Restore": object_schema(
        {
            "version": text("The item to restore. The default is the newest.", type=["string", "null"]),
            "destination": text(
                "The absolute path to restore to. The default is the former path.", type=["string", "null"]
            ),
            "overwrite": boolean("Replace an existing file, whose content then goes into the history."),
        },
        (),
        additionalProperties=False,
    ),
    "Restored": _entry_with({"partial": _PARTIAL}),
    "Purged": object_schema(
        {
            "purged": integer("The number of items that were destroyed.", minimum=0),
            "protected": integer("The number left because of firm retention.", minimum=0),
            "denied": integer("The number left because the caller lacks manage.", minimum=0),
            "next_cursor": _NEXT_CURSOR,
        },
        ("purged", "protected", "denied"),
    ),
    "RollbackPage": object_schema(
        {
            "steps": {
                "type": "array",
                "items": object_schema(
                    {
                        "path": text(),
                        "type": text(enum=["file", "directory"]),
                        "version": {"type": ["string", "null"]},
                        "problem": {"type": ["string", "null"], "description": "Why the entry is not as it was."},
                    }
                ),
            },
            "newer": integer("The number of files created after the time that were left in place.", minimum=0),
            "warnings": {"type": "array", "items": text("A reason why the history may lack changes.")},
            "next_cursor": _NEXT_CURSOR,
        },
        ("steps", "newer", "warnings"),
    ),
}

_READ = replace(
    _READ_FILE,
    id="readHistory",
    tag="history",
    summary="List the history of a path, or read one version",
    description="Without version, the items are listed. With it, the response is a file's content or a page of a "
    "directory's entries. Items are visible only to users who could change them if they were still in place.",
    results=_READ_FILE.results
    | {
        "200": (
            "A page of items or entries, or the content of a file.",
            BYTES | json_content({"anyOf": [ref("HistoryPage"), {"description": "For a file: its content."}]}),
        )
    },
    errors=(*_READ_FILE.errors, "403"),
    path_description=_FORMER_PATH,
)

HISTORY_OPERATIONS: dict[tuple[str, str], Operation] = {
    (_HISTORY, "GET"): _READ,
    (_HISTORY, "HEAD"): replace(
        _READ,
        id="headHistory",
        summary="Get the headers that GET would send",
        description="",
        results={"200": ("The listing or version exists.", {}), "304": ("Not modified.", {})},
    ),
    (_HISTORY, "POST"): Operation(
        id="restore",
        tag="history",
        summary="Restore a deleted entry or an earlier version",
        description="If the destination exists, the response is 409 and nothing changes. Repeat a request only if "
        "it has a version: without one, it would restore the next item.",
        results={"200": ("The restored entry.", json_content(ref("Restored")))},
        errors=("400", "403", "404", "409", "413", "423", "504", "507"),
        body=json_body(ref("Restore"), "Optional. At most 32 KiB.") | {"required": False},
        path_description=_FORMER_PATH,
    ),
    (_HISTORY, "DELETE"): Operation(
        id="purgeHistory",
        tag="history",
        summary="Permanently delete the history of a path",
        description="It requires manage. Repeat the request with next_cursor until there is none.",
        results={"200": ("The counts for this page.", json_content(ref("Purged")))},
        errors=("400", "403", "404", "409", "504"),
        path_description=_FORMER_PATH,
    ),
    (_ROLLBACK, "POST"): Operation(
        id="rollback",
        tag="history",
        summary="Restore a directory to a point in time",
        description="Repeat the request with next_cursor until there is none. If a step has a problem or there is "
        "a warning, the result may differ from the state at that time.",
        results={"200": ("The steps of this page.", json_content(ref("RollbackPage")))},
        errors=("400", "403", "404", "409", "504", "507"),
    ),
}
