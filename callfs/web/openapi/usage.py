"""The OpenAPI operations and schemas of usage."""

from __future__ import annotations

from callfs.web.openapi.operations import Operation
from callfs.web.openapi.policy import QUOTA_LIMITS
from callfs.web.openapi.schemas import Schema, boolean, integer, json_content, object_schema, ref, text

_ACCURACY = text(
    "current if the totals include every acknowledged change, behind if recent changes are missing, or recounting "
    "if a part of the tree has not been counted yet.",
    enum=["current", "behind", "recounting"],
)
_HISTORY = object_schema(
    {
        "files": integer("The number of deleted files and old versions."),
        "bytes": integer("The sum of their sizes."),
        "firm_files": integer("The number of those that are under firm retention."),
        "firm_bytes": integer("The sum of their sizes."),
        "complete": boolean("false if not all items were added up, so that the figures are lower bounds."),
    }
)
_USAGE: dict[str, Schema] = {
    "files": integer("The number of files, without the history."),
    "bytes": integer("The sum of their sizes, without replicas or parity."),
    "quota": object_schema(QUOTA_LIMITS, description="Its own quota. null means no limit."),
    "accuracy": _ACCURACY,
    "history": {
        "anyOf": [_HISTORY, {"type": "null"}],
        "description": "null with history=false, and for a path if the key is below write.",
    },
}

USAGE_SCHEMAS: dict[str, Schema] = {
    "PathUsage": object_schema({"path": text(), "type": text(enum=["file", "directory"]), **_USAGE}),
    "UserUsage": object_schema({"user": text(), **_USAGE}),
    "UserUsageList": object_schema({"users": {"type": "array", "items": ref("UserUsage")}, "accuracy": _ACCURACY}),
}

_OF_USER = {"200": ("The files that are charged to the user.", json_content(ref("UserUsage")))}

USAGE_OPERATIONS: dict[tuple[str, str], Operation] = {
    ("/v1/usage/{path}", "GET"): Operation(
        id="readUsage",
        tag="directories",
        summary="Read the number and total size of the files at or below a path",
        description="Private subdirectories are included. The history comprises the items that you may see, and "
        "only their number affects the time. For an administrator, that of the root is that of the whole store.",
        results={"200": ("The totals.", json_content(ref("PathUsage")))},
        errors=("400", "403", "404"),
    ),
    ("/v1/me/usage", "GET"): Operation(
        id="readOwnUsage", tag="system", summary="Read your usage and quota", results=_OF_USER
    ),
    ("/v1/users/{name}/usage", "GET"): Operation(
        id="readUserUsage",
        tag="system",
        summary="Read the usage and quota of a user",
        description="Only administrators can read those of other users.",
        results=_OF_USER,
        errors=("400", "403", "404"),
        path_description="The name of the user.",
    ),
    ("/v1/user-usage", "GET"): Operation(
        id="listUserUsage",
        tag="system",
        summary="List the usage of all users who have files, for administrators only",
        results={"200": ("The users, sorted by name.", json_content(ref("UserUsageList")))},
        errors=("403",),
    ),
}
