"""The front end for tus, which advertises its capabilities and reports transient errors in its own way."""

from msgspec.structs import replace

from callfs.errors import (
    CallFSError,
    InternalError,
    OutcomeUnknown,
    ResourceLocked,
    RetryableError,
    ServerBusy,
    TokenExpired,
)
from callfs.web.cors import Vocabulary
from callfs.web.errors import error_response
from callfs.web.front_end import RestFrontEnd
from callfs.web.messages import Response
from callfs.web.semantics import tus
from callfs.web.server.http.request_head import RequestHead
from callfs.web.tus.local import COLLECTION

_PREFIX = f"{COLLECTION}/"


class TusFrontEnd(RestFrontEnd):
    """
    The front end for the routes of :class:`callfs.web.tus.routes.UploadResource`.

    :param max_upload_bytes: the maximum upload size.
    """

    vocabulary = Vocabulary(
        request_headers=(
            "Tus-Resumable",
            "Upload-Checksum",
            "Upload-Concat",
            "Upload-Defer-Length",
            "Upload-Length",
            "Upload-Metadata",
            "Upload-Offset",
            "X-HTTP-Method-Override",
        ),
        response_headers=(
            "Tus-Checksum-Algorithm",
            "Tus-Extension",
            "Tus-Max-Size",
            "Tus-Resumable",
            "Tus-Version",
            "Upload-Concat",
            "Upload-Defer-Length",
            "Upload-Expires",
            "Upload-Length",
            "Upload-Metadata",
            "Upload-Offset",
        ),
    )

    def __init__(self, max_upload_bytes: int) -> None:
        self.options = {**RestFrontEnd.options, **tus.capabilities(max_upload_bytes)}

    def claims(self, head: RequestHead) -> bool:
        """Claim the collection and its uploads."""
        return head.path.startswith(_PREFIX) or head.path == COLLECTION

    def error_response(self, error: CallFSError, head: RequestHead, request_id: str) -> Response:
        """Return a response with the tus version, even if the request never reached its route."""
        is_upload = head.path not in (COLLECTION, _PREFIX)
        response = error_response(to_tus_error(head.method, error) if is_upload else error)
        if is_upload and isinstance(error, TokenExpired):
            response = replace(response, status=423)  # see to_tus_error
        return replace(response, headers={**response.headers, "Tus-Resumable": tus.VERSION})


def to_tus_error(method: str, error: CallFSError) -> CallFSError:
    """
    Return the error to report for a request to an existing upload.

    After any error status other than 423, tus clients discard their progress and restart from the first byte. They
    therefore receive 423 in place of 429 and 503, and for any possibly transient failure of a HEAD request.
    """
    if isinstance(error, RetryableError):
        details = {"busy": True} if isinstance(error, ServerBusy) else {}
        return ResourceLocked(error.message, error.retry_after_seconds, **details)
    if method == "HEAD" and isinstance(error, InternalError | OutcomeUnknown):
        return ResourceLocked(error.message, 5)
    return error
