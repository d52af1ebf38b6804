"""The response headers in the OpenAPI description, in groups for the ``sends`` of an operation."""

from typing import Literal

from callfs.web.query import Parameter
from callfs.web.schemas import Count, DateTime
from callfs.web.semantics.representation import STORED_HEADERS

REQUEST_ID = Parameter("X-Request-ID", "Identifies the request in the server's log.")
LOCATION = Parameter("Location", "The URL of the new resource, or the target of a redirect.")
COOKIE = Parameter("Set-Cookie", "Sets or deletes the cookie that authorizes further requests.")
WARNING = Parameter("X-CallFS-Warning", "A percent-encoded warning about the result.")

ETAG = Parameter("ETag", "The entity tag of the content, including its quotes.")
VALIDATORS = (ETAG, Parameter("Last-Modified", "The HTTP date for conditional requests."))
_DIGEST = Parameter("Repr-Digest", "The SHA-256 of the whole file. An S3 multipart upload gets it later.")
_TYPE = Parameter("X-CallFS-Type", "The type of the entry.", Literal["file", "directory"])
_MTIME = Parameter("X-CallFS-MTime", "The modification time.", DateTime)
_COUNT = Parameter("X-CallFS-Count", "The number of entries in the listing.", Count)
_TOLERANCE = Parameter("X-CallFS-Erasure-Tolerance", "How many nodes an erasure-coded file can lose.", Count)
READERS = Parameter("X-CallFS-Readers", "The outcome of the request header of the same name.")
_RANGE = Parameter("Content-Range", "The range in the body, unless there are several, and the file's size.")
_RETRY = Parameter("Retry-After", "The number of seconds to wait before a retry.", Count)

CONTENT = (
    *VALIDATORS,
    _DIGEST,
    Parameter("Accept-Ranges", "Whether Range is supported.", Literal["bytes", "none"]),
    *(Parameter(name, "As stored with the file, unless the route sets its own.") for name in STORED_HEADERS),
)
LINKED_CONTENT = (*CONTENT, _TYPE, _MTIME, Parameter("X-CallFS-Size", "The size in bytes.", Count))
ENTRY = (
    *LINKED_CONTENT,
    _COUNT,
    _TOLERANCE,
    Parameter("X-CallFS-Mode", "The mode, in octal digits."),
    Parameter("X-CallFS-Owner", "The percent-encoded name of the owner."),
    Parameter("X-CallFS-Backend", "The backend that stores the content."),
    Parameter("X-CallFS-Instance-ID", "The node that stores the content."),
    Parameter("X-CallFS-Tags", "The tags, as a query string. X-CallFS-Meta-* headers have the user metadata."),
    Parameter("X-CallFS-Lost", "Present if the file is known to have no intact content.", Literal["true"]),
)
LISTING = (_TYPE, _COUNT, Parameter("X-CallFS-Recursive", "Whether the listing is recursive.", bool))
WRITTEN = (LOCATION, *VALIDATORS, _MTIME, _TOLERANCE, READERS)
RETAINED = (
    Parameter("X-CallFS-Version", "The version under which the history keeps the entry."),
    Parameter("X-CallFS-Retained-At", "When the entry entered the history.", DateTime),
    Parameter("X-CallFS-Retained-Until", "When the entry expires.", DateTime),
    Parameter(
        "X-CallFS-Retained-Unless-Full", "The shortages that can purge it earlier: disk, and possibly quota."
    ),
)

BY_STATUS = {
    206: (_RANGE,),
    303: (LOCATION,),
    401: (Parameter("WWW-Authenticate", "The accepted authentication scheme."),),
    416: (_RANGE,),
    423: (_RETRY,),
    429: (_RETRY,),
    503: (_RETRY,),
}
"""The headers that accompany a status on every route."""
