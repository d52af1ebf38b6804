"""The description of a refused request in the access log."""

from callfs.telemetry.audit import AuditDetails
from callfs.telemetry.redaction import MASK
from callfs.web.s3.errors import S3Error

_MAX_CHARACTERS = 2048
_LINKS = "/download/"
"""What precedes the token of a link that was sent to the wrong port."""


def note_refusal(audit: AuditDetails, error: S3Error, path: str, subject: str = "") -> None:
    """
    Add an error to a request's access event.

    :param path: the bucket or object in the URL. It is used unless the operation has named a path.
    :param subject: what precedes the error's message.
    """
    audit.path = (audit.path or path)[:_MAX_CHARACTERS]
    if error.s3_code == "NoSuchBucket" and audit.path.startswith(_LINKS):
        audit.path = _LINKS + MASK
    audit.s3_error = error.s3_code
    audit.note_error(error.s3_code, subject + error.message)
