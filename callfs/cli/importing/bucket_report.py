"""
Finds what a bucket has besides its current objects: settings, old versions, and the protection of objects.

An import copies none of these, so they are notes and do not change the exit status. A note names only what the
source has shown, and a check that fails is reported as such.
"""

from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

import botocore.exceptions
import botocore.parsers

from callfs.cli.output import count_text

Response = Mapping[str, Any]

MAX_CHECKED_ACLS = 100
"""The number of objects whose ACLs are read. Each takes a request."""
_UNSUPPORTED = (405, 501)
_REFUSED = (400, 401, 403)
_TARGETS = ("Topic", "Queue", "LambdaFunction")


def _has_grants(acl: Response) -> bool:
    """Return whether an ACL names anyone but the owner. MinIO's constant ACL has no IDs."""
    own = (None, "", acl.get("Owner", {}).get("ID"))
    grantees = [grant.get("Grantee", {}) for grant in acl.get("Grants", ())]
    return any(each.get("URI") or each.get("EmailAddress") or each.get("ID") not in own for each in grantees)


def _has(name: str, *path: str) -> Callable[[Response], object]:
    """Return a function that finds a nested field of a response."""
    return lambda response: _has(*path)(response.get(name) or {}) if path else response.get(name)


_SETTINGS: Mapping[str, tuple[str, Callable[[Response], object]]] = {
    "policy": ("get_bucket_policy", lambda found: found.get("Policy", "").lstrip().startswith("{")),
    "ACL": ("get_bucket_acl", _has_grants),
    "public access block": (
        "get_public_access_block",
        lambda found: any(found.get("PublicAccessBlockConfiguration", {}).values()),
    ),
    "CORS rules": ("get_bucket_cors", _has("CORSRules")),
    "lifecycle rules": ("get_bucket_lifecycle_configuration", _has("Rules")),
    "versioning": ("get_bucket_versioning", _has("Status")),
    "object lock": ("get_object_lock_configuration", _has("ObjectLockConfiguration", "ObjectLockEnabled")),
    "tags": ("get_bucket_tagging", _has("TagSet")),
    "default encryption": ("get_bucket_encryption", _has("ServerSideEncryptionConfiguration", "Rules")),
    "event notifications": (
        "get_bucket_notification_configuration",
        lambda found: "EventBridgeConfiguration" in found or any(found.get(f"{x}Configurations") for x in _TARGETS),
    ),
    "replication rules": ("get_bucket_replication", _has("ReplicationConfiguration", "Rules")),
    "website": ("get_bucket_website", lambda found: "IndexDocument" in found or "RedirectAllRequestsTo" in found),
    "access logging": ("get_bucket_logging", _has("LoggingEnabled")),
}
"""Each setting, with the client's method that reads it and the test of whether it is set."""

_OF_OBJECTS: Mapping[str, Callable[[Response], object]] = {
    "retention periods": _has("ObjectLockMode"),
    "legal holds": lambda found: found.get("ObjectLockLegalHoldStatus") == "ON",
    "server-side encryption": _has("ServerSideEncryption"),
    "website redirects": _has("WebsiteRedirectLocation"),
}
"""The properties that the response to GetObject or HeadObject shows."""


def server_name(response: Response) -> str:
    """Return the product in a response's ``Server`` header, in lower case."""
    return str(response["ResponseMetadata"]["HTTPHeaders"].get("server", "")).partition("/")[0].lower()


class Failure(NamedTuple):
    """
    A request that failed.

    :param status: the HTTP status, or ``None`` if there was no usable response.
    :param reason: the error code, or a description if there is none.
    """

    status: int | None
    reason: str

    @property
    def is_unsupported(self) -> bool:
        """Whether the server does not implement the operation."""
        return self.status in _UNSUPPORTED or self.reason == "NotImplemented"

    @property
    def is_refusal(self) -> bool:
        """Whether the server has rejected the request itself, so that a repeat would fail too."""
        return self.status in _REFUSED and self.reason not in ("RequestTimeout", "ExpiredToken")


def attempt(method: Callable[..., Response], **arguments: Any) -> Response | Failure:
    """Call a method of the client, and return the response or the failure."""
    try:
        return method(**arguments)
    except botocore.exceptions.ClientError as error:
        status = error.response.get("ResponseMetadata", {}).get("HTTPStatusCode")
        return Failure(status, error.response.get("Error", {}).get("Code") or f"status {status}")
    except botocore.exceptions.BotoCoreError, botocore.parsers.ResponseParserError, ValueError:
        return Failure(None, "no usable response")


class BucketReport:
    """
    The things that an import of a bucket leaves behind. Several threads may call :meth:`add_object`.

    :ivar has_subresources: false if the server ignores queries such as ``?tagging``, and would send the object.
    """

    def __init__(self, client: Any, bucket: str) -> None:
        self._client = client
        self._bucket = bucket
        self.has_subresources = True
        self._settings: list[str] = []
        self._examples: dict[str, str] = {}
        """The key of one object for each property that objects have."""
        self._unchecked: dict[str, str] = {}
        """The reason for each check that failed."""
        self._may_have_versions = False
        self._has_object_acls = False
        self._acls_left: int | None = None
        """The number of object ACLs still to read, or ``None`` if there is no reason to read more."""

    def ask(self, subject: str, method: str, **arguments: Any) -> Response | None:
        """Return a response, which is empty if the subject is not set. Return ``None`` if the check failed."""
        found = attempt(getattr(self._client, method), Bucket=self._bucket, **arguments)
        if not isinstance(found, Failure):
            return found
        if found.status == 404 or found.is_unsupported:
            return {}
        self.add_unchecked(subject, found.reason)
        return None

    def add_unchecked(self, subject: str, reason: str) -> None:
        """Record a check that failed."""
        self._unchecked[subject] = reason

    def read_settings(self) -> None:
        """Check the settings of the bucket."""
        for name, (method, is_set) in _SETTINGS.items():
            answer = self.ask(f"the bucket's {name}", method)
            response = answer or {}
            if "<ListBucketResult" in response.get("Policy", ""):
                self.has_subresources = False
            if is_set(response):
                self._settings.append(name)
            if method == "get_bucket_versioning":
                self._may_have_versions = answer is None or bool(is_set(response))
            if method == "get_bucket_acl" and response.get("Grants") and server_name(response) != "minio":
                self._acls_left = MAX_CHECKED_ACLS
        if self._acls_left and self._ignores_acls():
            self._acls_left = None

    def _ignores_acls(self) -> bool:
        controls = self.ask("", "get_bucket_ownership_controls") or {}
        self._unchecked.pop("", None)  # the ACLs are read instead
        return {"ObjectOwnership": "BucketOwnerEnforced"} in controls.get("OwnershipControls", {}).get("Rules", ())

    def add_object(self, key: str, response: Response) -> None:
        """Check an object, given the response to GetObject or HeadObject."""
        for name, is_set in _OF_OBJECTS.items():
            if is_set(response):
                self._examples.setdefault(name, key)
        if (left := self._acls_left) is None or self._has_object_acls:
            return
        if left <= 0:
            self._unchecked.setdefault("the ACLs of further objects", f"the first {MAX_CHECKED_ACLS} are private")
            return
        self._acls_left = left - 1
        if not (acl := self.ask("the ACLs of objects", "get_object_acl", Key=key)):
            self._acls_left = None
        elif _has_grants(acl):
            self._has_object_acls = True
            self._examples.setdefault("ACLs", key)

    def notes(self, prefix: str, is_selected: Callable[[str], bool]) -> Iterator[str]:
        """Yield the report. It counts the old versions of the selected keys that start with a prefix."""
        if self._may_have_versions and (history := self._count_history(prefix, is_selected)):
            yield f"not imported: {history}"
        if self._settings:
            yield f"not imported: the bucket's {', '.join(self._settings)}"
        for name, key in sorted(self._examples.items()):
            yield f"not imported: the {name} of objects such as s3://{self._bucket}/{key}"
        for reason in dict.fromkeys(self._unchecked.values()):
            subjects = ", ".join(subject for subject, each in self._unchecked.items() if each == reason)
            subjects = subjects.replace(", the bucket's ", ", ")
            yield f"not imported, and could not be checked: {subjects} ({reason})"

    def _count_history(self, prefix: str, is_selected: Callable[[str], bool]) -> str:
        versions = markers = 0
        is_complete = True
        position: dict[str, str] = {}
        while page := self.ask("old versions", "list_object_versions", Prefix=prefix, **position):
            versions += sum(
                not each.get("IsLatest") and is_selected(each["Key"]) for each in page.get("Versions", ())
            )
            markers += sum(is_selected(each["Key"]) for each in page.get("DeleteMarkers", ()))
            if not page.get("IsTruncated"):
                break
            following = {
                name: page[f"Next{name}"] for name in ("KeyMarker", "VersionIdMarker") if page.get(f"Next{name}")
            }
            if following in ({}, position):
                self._unchecked["old versions"] = "incomplete listing"
                is_complete = False
                break
            position = following
        counts = ((versions, "old version"), (markers, "delete marker"))
        text = " and ".join(count_text(count, noun) for count, noun in counts if count)
        return f"at least {text}" if text and (page is None or not is_complete) else text
