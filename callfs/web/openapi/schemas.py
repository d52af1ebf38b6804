"""JSON schemas and reusable components of the OpenAPI description."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from callfs.web.semantics.representation import JSON, NDJSON, Entry

Schema = dict[str, Any]


def text(description: str = "", **keywords: Any) -> Schema:
    """Return the schema of a string."""
    return {"type": "string"} | ({"description": description} if description else {}) | keywords


def integer(description: str = "", **keywords: Any) -> Schema:
    """Return the schema of an integer."""
    return {"type": "integer"} | ({"description": description} if description else {}) | keywords


def boolean(description: str = "") -> Schema:
    """Return the schema of a boolean."""
    return {"type": "boolean"} | ({"description": description} if description else {})


def object_schema(
    properties: Mapping[str, Schema], required: tuple[str, ...] | None = None, **keywords: Any
) -> Schema:
    """Return the schema of an object. All properties are required unless ``required`` lists the required ones."""
    names = list(properties if required is None else required)
    return {"type": "object", "properties": dict(properties)} | ({"required": names} if names else {}) | keywords


def ref(name: str) -> Schema:
    """Return a reference to one of :data:`SCHEMAS`."""
    return {"$ref": f"#/components/schemas/{name}"}


_NULLABLE = ["string", "null"]
_TIME = text(format="date-time")

_TEXT_BY_KEY = {"type": "object", "additionalProperties": text()}
_CHANGES_BY_KEY = {
    "type": "object",
    "description": "New values by key. null removes a key, and other keys are unchanged. Files only.",
    "additionalProperties": {"type": _NULLABLE},
}

_ACTIONS = {
    "type": "array",
    "description": "The actions that the caller's permissions allow. Present only with actions=true.",
    "items": text(enum=["read", "create", "write", "delete", "manage"]),
}

_LINK_KINDS = ["download", "upload"]


def _or_null(schema: Schema) -> Schema:
    """Return a schema that also accepts null, which is equivalent to omitting the value."""
    return {"anyOf": [schema, {"type": "null"}]}


SCHEMAS: dict[str, Schema] = {
    "Error": object_schema(
        {"code": text("A stable, machine-readable error code."), "message": text("A human-readable description.")},
        additionalProperties=True,
    ),
    "Entry": object_schema(
        {
            "name": text("The last segment of the path."),
            "path": text("The canonical path."),
            "type": text(enum=["file", "directory"]),
            "size": integer("The size in bytes; 0 for a directory.", minimum=0),
            "mode": text("Four octal digits.", examples=["0644"]),
            "owner": text(),
            "mtime": _TIME,
            "etag": {"type": _NULLABLE, "description": "The value of the ETag header, including its quotes."},
            "content_type": {"type": _NULLABLE},
            "backend": {"type": _NULLABLE, "description": "The backend that stores the content."},
            "instance_id": {"type": _NULLABLE, "description": "The node that stores the content."},
            "actions": _ACTIONS,
        },
        Entry.__struct_fields__[:-1],
    ),
    "DirectoryPage": object_schema(
        {
            "path": text(),
            "type": text(const="directory"),
            "recursive": boolean(),
            "max_depth": integer("Present only in a recursive listing."),
            "actions": _ACTIONS,
            "count": integer("The number of items in this page."),
            "items": {"type": "array", "items": ref("Entry")},
            "next_cursor": text("Present only if there are more entries.", pattern="^[A-Za-z0-9_-]+$"),
        },
        ("path", "type", "recursive", "count", "items"),
    ),
    "SearchPage": object_schema(
        {
            "path": text(),
            "count": integer("The number of items in this page."),
            "items": {
                "type": "array",
                "items": {"allOf": [ref("Entry"), object_schema({"tags": _TEXT_BY_KEY, "metadata": _TEXT_BY_KEY})]},
            },
            "next_cursor": text("Present until the whole tree has been examined.", pattern="^[A-Za-z0-9_-]+$"),
        },
        ("path", "count", "items"),
    ),
    "Change": object_schema(
        {
            "name": text("The new name within the same directory: one path segment."),
            "destination": text("The absolute path to move to. Mutually exclusive with name."),
            "overwrite": boolean("Replace a file, or an empty directory, at the destination."),
            "create_parents": boolean("Create missing parent directories of the destination."),
            "backend": text("Relocate the content to this backend.", enum=["localfs", "s3", "erasure"]),
            "instance": text("Relocate the content to this node."),
            "mode": text("Octal digits.", pattern="^[0-7]{3,4}$", examples=["0644"]),
            "mtime": _TIME,
            "content_type": text("A media type.", maxLength=255),
            "headers": {
                "type": "object",
                "description": "Stored headers such as Content-Encoding, by name. An empty string removes one.",
                "additionalProperties": text(),
            },
            "tags": _CHANGES_BY_KEY,
            "metadata": _CHANGES_BY_KEY,
            "owner": text("Administrators only.", pattern="^[A-Za-z0-9._@-]{1,64}$"),
        },
        (),
        additionalProperties=False,
        minProperties=1,
    ),
    "Changed": object_schema({"path": text("The new canonical path.")}),
    "LinkOrder": object_schema(
        {
            "path": text("The path of a file, or of a directory if kind is set."),
            "expiry_seconds": integer("At most limits.max_link_expiry.", minimum=1, maximum=31_536_000),
            "max_uses": _or_null(
                integer("0 means unlimited. Defaults to 1, or to 10,000 for uploads.", minimum=0, maximum=10_000)
            ),
            "password": _or_null(
                text("Required before anything about the target is revealed.", minLength=1, maxLength=1000)
            ),
            "kind": _or_null(
                text("For a directory: download its contents, or upload files into it.", enum=_LINK_KINDS)
            ),
        },
        ("path", "expiry_seconds"),
        additionalProperties=False,
    ),
    "OwnLinks": object_schema(
        {"links": {"type": "array", "items": ref("OwnLink")}, "next_cursor": text("Present if there are more.")},
        required=("links",),
    ),
    "OwnLink": object_schema(
        {
            "id": text("Identifies the link for DELETE. It does not grant access to the link."),
            "path": _or_null(text("The current path of the target, or null if the caller cannot read it.")),
            "created_by": text(),
            "type": text(enum=["file", "directory"]),
            "kind": text(enum=_LINK_KINDS),
            "created_at": _TIME,
            "expires_at": _TIME,
            "max_uses": integer("0 means unlimited."),
            "uses": integer("The number of completed transfers. It stays 0 if they are unlimited."),
            "has_password": boolean(),
        }
    ),
    "Link": object_schema({"url": text(format="uri"), "token": text(), "expires": _TIME, "expires_at": _TIME}),
    "Uploads": object_schema({"uploads": {"type": "array", "items": ref("Upload")}}),
    "Upload": object_schema(
        {
            "id": text("The last segment of the upload's URL."),
            "path": _or_null(text("The path of the file, or null for a partial upload.")),
            "user": text(),
            "offset": integer("The number of bytes received."),
            "length": _or_null(integer("The total size in bytes, or null if it is not declared yet.")),
            "expires": _TIME,
        }
    ),
    "User": object_schema({"user": text(), "is_admin": boolean()}),
    "Users": object_schema({"users": {"type": "array", "items": ref("User")}}),
    "Health": object_schema({"status": text(const="ok")}),
    "Readiness": object_schema(
        {
            "status": text(enum=["ready", "unavailable"]),
            "parts": {"type": "object", "additionalProperties": object_schema({"ok": boolean()})},
        }
    ),
}


def parameter(location: str, name: str, description: str, schema: Schema | None = None) -> Schema:
    """Describe a parameter of an operation. Path parameters are marked as required."""
    found = {"name": name, "in": location, "description": description, "schema": schema or text()}
    return found | ({"required": True} if location == "path" else {})


def query(name: str, description: str, schema: Schema | None = None) -> Schema:
    """Describe a query parameter."""
    return parameter("query", name, description, schema)


def header(name: str, description: str, schema: Schema | None = None) -> Schema:
    """Describe a request header."""
    return parameter("header", name, description, schema)


def json_body(schema: Schema, description: str) -> Schema:
    """Describe a JSON request body."""
    return {"required": True, "description": description, "content": {JSON: {"schema": schema}}}


BYTES_BODY: Schema = {
    "description": "Content of any length, with Content-Length or chunked. Empty for a directory or copy_from.",
    "content": {"*/*": {"schema": {}}},
}

BYTES: Schema = {"*/*": {"schema": {}}}
JSON_LINES: Schema = {NDJSON: {"schema": ref("Entry")}}


def json_content(schema: Schema) -> Schema:
    """Describe the content of a JSON response."""
    return {JSON: {"schema": schema}}


ERRORS: dict[str, str] = {
    "400": "BAD_REQUEST, INVALID_PATH, CHECKSUM_MISMATCH, NOT_A_FILE, NOT_A_DIRECTORY: the message has details.",
    "401": "AUTHENTICATION_FAILED: the credentials are missing or invalid.",
    "403": "PERMISSION_DENIED: the resource belongs to another user.",
    "404": "FILE_NOT_FOUND, LINK_NOT_FOUND or SHARD_NOT_FOUND: the resource does not exist.",
    "409": "FILE_ALREADY_EXISTS, DIRECTORY_NOT_EMPTY, PARENT_NOT_A_DIRECTORY, CONFLICT: the request conflicts with "
    "the current state.",
    "410": "LINK_EXPIRED, LINK_USED or CURSOR_EXPIRED.",
    "412": "PRECONDITION_FAILED: a precondition of the request is not met.",
    "413": "PAYLOAD_TOO_LARGE.",
    "415": "UNSUPPORTED_MEDIA_TYPE: the body is a form instead of raw content, or the file has no thumbnail.",
    "416": "RANGE_NOT_SATISFIABLE: none of the requested ranges overlaps the file.",
    "423": "RESOURCE_LOCKED: timed out waiting for another change; retry after the Retry-After delay.",
    "429": "RATE_LIMITED: retry after the Retry-After delay.",
    "460": "CHECKSUM_MISMATCH: the body does not match Upload-Checksum and was discarded.",
    "503": "METADATA_UNAVAILABLE, PEER_UNAVAILABLE, INSUFFICIENT_SHARDS or SERVICE_UNAVAILABLE: nothing was "
    "changed; retry later. CONTENT_LOST, without Retry-After: the file's content is lost.",
    "504": "OUTCOME_UNKNOWN: the change may or may not have been applied; check before retrying.",
    "507": "INSUFFICIENT_STORAGE: not enough free space; QUOTA_EXCEEDED: over a quota. Nothing was stored.",
}
