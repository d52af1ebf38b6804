"""The OpenAPI operations: their headers, bodies and responses. Query parameters are declared on the routes."""

from __future__ import annotations

from dataclasses import dataclass, field

from callfs.web.openapi.schemas import (
    BYTES,
    BYTES_BODY,
    JSON_LINES,
    Schema,
    boolean,
    header,
    integer,
    json_body,
    json_content,
    ref,
    text,
)


@dataclass(frozen=True, kw_only=True)
class Operation:
    """
    One HTTP method of one route.

    :param results: the description and content of each successful response, by status.
    :param errors: the error statuses that are specific to this operation.
    :param parameters: the request headers. Query parameters come from the route.
    """

    id: str
    tag: str
    summary: str
    description: str = ""
    results: dict[str, tuple[str, Schema]]
    errors: tuple[str, ...] = ()
    parameters: tuple[Schema, ...] = ()
    body: Schema | None = None
    path_description: str = field(default="The percent-encoded path. Slashes are not encoded.")


_ANY_JSON: Schema = {"description": "For a file: the uploaded content."}
_WRITE_ERRORS = ("409", "412", "423", "504")
_CONDITIONS = (
    header("If-Match", "Proceed only if the entity tag is one of these; * matches any."),
    header(
        "If-None-Match", "Proceed only if the entity tag is none of these; * requires that the path does not exist."
    ),
    header("If-Unmodified-Since", "Proceed only if the resource has not been modified since this HTTP date."),
)
_READ_CONDITIONS = (*_CONDITIONS, header("If-Modified-Since", "Return 304 if not modified since this HTTP date."))
_DIGESTS = (
    header("Content-Digest", "A digest of the body to verify: sha-256=:base64: or sha-512=:base64: (RFC 9530)."),
    header("Repr-Digest", "Treated the same as Content-Digest."),
    header("Content-MD5", "The base64-encoded MD5 of the body, which the server verifies."),
)
_PLACEMENT_HEADERS = (
    header("X-CallFS-Backend", "Overrides the backend parameter.", text(enum=["localfs", "s3"])),
    header("X-CallFS-Erasure", "Overrides the erasure parameter.", boolean()),
    header("X-CallFS-Erasure-Data-Shards", "Overrides the data_shards parameter.", integer(minimum=1)),
    header("X-CallFS-Erasure-Parity-Shards", "Overrides the parity_shards parameter.", integer(minimum=1)),
    header("X-CallFS-Erasure-Instances", "Overrides the instances parameter."),
)
_INITIAL = (
    header("X-CallFS-Create-Mode", "The mode of a new file or directory, such as 0600. An existing one keeps it."),
    header(
        "X-CallFS-Set-MTime",
        "The modification time of the written file, in RFC 3339. The response confirms it in X-CallFS-MTime.",
    ),
)
_IF_PRIVATE = header(
    "X-CallFS-If-Private", "The percent-encoded path of an ancestor. 412 unless it is still a private directory."
)
_TAGS = header("X-CallFS-Tags", "Tags, as a query string. X-CallFS-Meta-* headers set user metadata.")
_READ_ERRORS = ("400", "404", "412")

_FILES, _DIRECTORIES = "/v1/files/{path}", "/v1/directories/{path}"
_SHARDS = "/v1/shards/{path}/{index}"

OPERATIONS: dict[tuple[str, str], Operation] = {
    (_FILES, "GET"): Operation(
        id="readFile",
        tag="files",
        summary="Read a file, or list a directory",
        results={
            "200": (
                "The content or thumbnail of a file, or a JSON array of a directory's entries.",
                BYTES | json_content({"anyOf": [{"type": "array", "items": ref("Entry")}, _ANY_JSON]}),
            ),
            "206": ("The requested range or ranges.", BYTES),
            "304": ("Not modified.", {}),
        },
        errors=(*_READ_ERRORS, "415", "416"),
        parameters=(
            *_READ_CONDITIONS,
            header("Range", "bytes=first-last. Multiple ranges are returned as multipart/byteranges."),
            header("If-Range", "Apply Range only if this entity tag or date is current."),
        ),
    ),
    (_FILES, "HEAD"): Operation(
        id="headFile",
        tag="files",
        summary="Get the headers that GET would send",
        results={"200": ("The file or directory exists.", {}), "304": ("Not modified.", {})},
        errors=(*_READ_ERRORS, "415"),
        parameters=_READ_CONDITIONS,
    ),
    (_FILES, "POST"): Operation(
        id="createFile",
        tag="files",
        summary="Create a file, or a directory if the path has a trailing slash",
        description="Missing parents are created. If the path exists, the response is 409 and nothing changes.",
        results={
            "201": ("Created. Returns Location and, for a file, ETag.", {}),
            "200": ("The directory already exists.", {}),
        },
        errors=("400", *_WRITE_ERRORS, "413", "415", "507"),
        parameters=(*_PLACEMENT_HEADERS, *_DIGESTS, *_CONDITIONS, _IF_PRIVATE, _TAGS, *_INITIAL),
        body=BYTES_BODY,
    ),
    (_FILES, "PUT"): Operation(
        id="putFile",
        tag="files",
        summary="Create a file or replace its content",
        description="The replacement is atomic: readers see either the old or the new content.",
        results={
            "201": ("Created. Returns Location and ETag.", {}),
            "200": ("Replaced. Returns Location and ETag.", {}),
        },
        errors=("400", "403", *_WRITE_ERRORS, "413", "415", "507"),
        parameters=(*_PLACEMENT_HEADERS, *_DIGESTS, *_CONDITIONS, _IF_PRIVATE, _TAGS, *_INITIAL),
        body=BYTES_BODY,
    ),
    (_FILES, "PATCH"): Operation(
        id="changeFile",
        tag="files",
        summary="Rename, move, or change attributes",
        description="A directory and its whole subtree are renamed atomically.",
        results={"200": ("Done.", json_content(ref("Changed")))},
        errors=("400", "403", "404", *_WRITE_ERRORS, "413", "507"),
        parameters=_CONDITIONS,
        body=json_body(ref("Change"), "The changes to apply. At most 1 MiB."),
    ),
    (_FILES, "DELETE"): Operation(
        id="deleteFile",
        tag="files",
        summary="Delete a file or directory",
        results={"204": ("Deleted. If the entry is in the trash, X-CallFS-Version identifies it.", {})},
        errors=("400", "403", "404", *_WRITE_ERRORS),
        parameters=_CONDITIONS,
    ),
    (_DIRECTORIES, "GET"): Operation(
        id="listDirectory",
        tag="directories",
        summary="List a directory in pages",
        description="With Accept: application/x-ndjson, all entries are streamed, one per line.",
        results={"200": ("One page of entries.", json_content(ref("DirectoryPage")) | JSON_LINES)},
        errors=("400", "404"),
    ),
    (_DIRECTORIES, "HEAD"): Operation(
        id="headDirectory",
        tag="directories",
        summary="Get the headers that GET would send",
        results={"200": ("The directory exists.", {})},
        errors=("400", "404"),
    ),
    ("/v1/search/{path}", "GET"): Operation(
        id="search",
        tag="directories",
        summary="Search below a directory by name, size, date and tag",
        description="A request examines at most 10,000 entries. Follow next_cursor even if a page is empty.",
        results={"200": ("One page of matches.", json_content(ref("SearchPage")))},
        errors=("400", "403", "404"),
    ),
    (_SHARDS, "GET"): Operation(
        id="readShard",
        tag="files",
        summary="Read one shard of an erasure-coded file",
        description="A shard has the entity tag of its file. Use If-Match to avoid mixing shards of two versions.",
        results={
            "200": ("The shard.", BYTES),
            "206": ("The requested range or ranges.", BYTES),
            "304": ("Not modified.", {}),
        },
        errors=(*_READ_ERRORS, "416"),
        parameters=(*_READ_CONDITIONS, header("Range", "bytes=first-last, or multiple ranges.")),
    ),
    (_SHARDS, "HEAD"): Operation(
        id="headShard",
        tag="files",
        summary="Get the headers that GET would send",
        results={"200": ("The shard exists.", {}), "304": ("Not modified.", {})},
        errors=_READ_ERRORS,
        parameters=_READ_CONDITIONS,
    ),
}

_UPLOADS, _UPLOAD = "/v1/uploads", "/v1/uploads/{id}"
_UPLOAD_ID_DESCRIPTION = "The upload ID, as returned in Location."
_OFFSET = "Upload-Offset is the number of bytes received."
_APPEND_HEADERS = (
    header(
        "Upload-Offset", "The offset of the body; 409 if it is not the upload's current offset.", integer(minimum=0)
    ),
    header("Upload-Length", "The total size in bytes, if it was deferred at creation.", integer(minimum=0)),
    header(
        "Upload-Checksum",
        "sha1, sha256 or sha512, followed by a space and the base64-encoded checksum of the body.",
    ),
)

UPLOAD_OPERATIONS: dict[tuple[str, str], Operation] = {
    (_UPLOADS, "GET"): Operation(
        id="listUploads",
        tag="uploads",
        summary="List the caller's unfinished uploads on this node",
        results={"200": ("The uploads, oldest first.", json_content(ref("Uploads")))},
        errors=("400", "403"),
    ),
    (_UPLOADS, "POST"): Operation(
        id="beginUpload",
        tag="uploads",
        summary="Create a resumable upload (tus 1.0)",
        description="The request body, if any, is stored as the start of the file.",
        results={"201": ("Created. Location is the URL of the upload.", {})},
        errors=("400", "403", "404", "412", "413", "415", "423", "429", "460", "504", "507"),
        parameters=(
            header("Upload-Length", "The total size in bytes.", integer(minimum=0)),
            header("Upload-Defer-Length", "Send 1 instead of Upload-Length to declare the size in a later PATCH."),
            header(
                "Upload-Concat", "partial, or final; followed by the space-separated URLs of the partial uploads."
            ),
            header(
                "Upload-Metadata",
                "Base64-encoded values for path (or directory and filename), filetype, mtime and overwrite.",
            ),
            *_PLACEMENT_HEADERS,
            *_CONDITIONS,
            _TAGS,
            _IF_PRIVATE,
            *_INITIAL,
        ),
        body=BYTES_BODY,
    ),
    (_UPLOAD, "HEAD"): Operation(
        id="headUpload",
        tag="uploads",
        summary="Get the progress of an upload",
        description="Cancels any append in progress. The offset reaches the total size only once the file exists.",
        results={"200": (_OFFSET, {})},
        errors=("404", "412", "423"),
        path_description=_UPLOAD_ID_DESCRIPTION,
    ),
    (_UPLOAD, "PATCH"): Operation(
        id="addToUpload",
        tag="uploads",
        summary="Append to an upload",
        description="When the last byte arrives, the file is created, or rejected with the same errors as PUT.",
        results={"204": (_OFFSET, {})},
        errors=("400", "403", "404", "409", "412", "413", "415", "423", "460", "504", "507"),
        parameters=_APPEND_HEADERS,
        body=BYTES_BODY,
        path_description=_UPLOAD_ID_DESCRIPTION,
    ),
    (_UPLOAD, "DELETE"): Operation(
        id="endUpload",
        tag="uploads",
        summary="Terminate an upload and delete its data",
        results={"204": ("The upload was deleted.", {})},
        errors=("404", "412", "423"),
        path_description=_UPLOAD_ID_DESCRIPTION,
    ),
    (_UPLOAD, "POST"): Operation(
        id="useUpload",
        tag="uploads",
        summary="Send another method as POST, for clients that only support POST",
        results={"200": (_OFFSET, {}), "204": ("Done.", {})},
        errors=("400", "403", "404", "409", "412", "413", "415", "423", "460", "504", "507"),
        parameters=(
            header("X-HTTP-Method-Override", "The method to use.", text(enum=["PATCH", "HEAD", "DELETE"])),
        ),
        body=BYTES_BODY,
        path_description=_UPLOAD_ID_DESCRIPTION,
    ),
}


_METRICS: Schema = {"text/plain": {"schema": text()}}
_DESCRIPTION = json_content({"type": "object"})
_HEAD = "Get the headers that GET would send"


def _get_and_head(pattern: str, get: Operation, head_id: str) -> dict[tuple[str, str], Operation]:
    head = Operation(
        id=head_id,
        tag=get.tag,
        summary=_HEAD,
        results={status: (description, {}) for status, (description, _) in get.results.items()},
    )
    return {(pattern, "GET"): get, (pattern, "HEAD"): head}


SYSTEM_OPERATIONS: dict[tuple[str, str], Operation] = {
    ("/v1/whoami", "GET"): Operation(
        id="whoami",
        tag="system",
        summary="Get the user that the API key belongs to",
        results={"200": ("The user.", json_content(ref("User")))},
    ),
    ("/v1/users", "GET"): Operation(
        id="listUsers",
        tag="system",
        summary="List the names and roles of all users, for administrators only",
        results={"200": ("The users, sorted by ID.", json_content(ref("Users")))},
        errors=("403",),
    ),
    **_get_and_head(
        "/health",
        Operation(
            id="health",
            tag="system",
            summary="Check whether the process is alive",
            results={"200": ("The process is alive.", json_content(ref("Health")))},
        ),
        "headHealth",
    ),
    **_get_and_head(
        "/health/ready",
        Operation(
            id="ready",
            tag="system",
            summary="Check whether every component is ready",
            results={
                "200": ("Every component is ready.", json_content(ref("Readiness"))),
                "503": ("At least one component is not ready.", json_content(ref("Readiness"))),
            },
        ),
        "headReady",
    ),
    **_get_and_head(
        "/metrics",
        Operation(
            id="metrics",
            tag="system",
            summary="Get metrics in the Prometheus text format",
            results={"200": ("All metrics.", _METRICS)},
        ),
        "headMetrics",
    ),
    **_get_and_head(
        "/v1/openapi.json",
        Operation(
            id="description",
            tag="system",
            summary="Get this OpenAPI description",
            results={"200": ("The OpenAPI 3.1 document.", _DESCRIPTION)},
        ),
        "headDescription",
    ),
    ("/v1/session", "POST"): Operation(
        id="beginSession",
        tag="system",
        summary="Set a session cookie that lets a browser read files",
        description="The cookie is valid for at most 12 hours, and only for GET and HEAD under /v1/files.",
        results={"204": ("The cookie is set.", {})},
        errors=("403",),
    ),
    ("/v1/session", "DELETE"): Operation(
        id="endSession",
        tag="system",
        summary="Clear the session cookie",
        results={"204": ("The cookie is cleared.", {})},
    ),
    ("/v1/files/ws/{path}", "GET"): Operation(
        id="transferByWebSocket",
        tag="files",
        summary="Download or upload a file over a WebSocket",
        description="Requires a WebSocket upgrade. Any other request refers to an ordinary file below /ws.",
        results={"101": ("The WebSocket is open.", {})},
        errors=("400",),
    ),
}
