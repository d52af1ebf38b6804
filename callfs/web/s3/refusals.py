"""The description of a refused request in the access log."""

import re

from callfs.telemetry.audit import AuditDetails
from callfs.telemetry.log import printable
from callfs.telemetry.redaction import MASK
from callfs.web.s3.errors import S3Error

_MAX_CHARACTERS = 2048
_LINKS = "/download/"
"""What precedes the token of a link that was sent to the wrong port."""
_SIGNATURE = re.compile(r"((?:signature|security-token)(?:=|%(?:25)*3d))[^&\s]+", re.IGNORECASE)
"""A client that percent-encodes a presigned URL again moves its query into the key or into a parameter's name."""


def note_refusal(audit: AuditDetails, error: S3Error, path: str, subject: str = "") -> None:
    """
    Add an error to a request's access event.

    :param path: the bucket or object in the URL. It is used unless the operation has named a path.
    :param subject: what precedes the error's message.
    """
    audit.path = _masked(audit.path or path)
    if error.s3_code == "NoSuchBucket" and audit.path.startswith(_LINKS):
        audit.path = _LINKS + MASK
    audit.s3_error, audit.reason = error.s3_code, printable(_masked(subject + error.message))


def _masked(text: str) -> str:
    return _SIGNATURE.sub(rf"\1{MASK}", text[:_MAX_CHARACTERS])
