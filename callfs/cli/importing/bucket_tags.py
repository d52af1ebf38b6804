"""
Reads the tags of objects, with a request only for those that may have some.

A response without a count of tags proves nothing at first. Amazon omits the count for a client that may not read
tags, and other servers never send it.

If the server refuses the tags of the first 20 objects and has shown no others, tags are omitted with only a note.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from callfs.cli.files.failures import Skipped
from callfs.cli.importing.bucket_report import BucketReport, Failure, Response, attempt, server_name

_COUNTING_SERVERS = ("amazons3", "minio", "callfs")
"""The servers that send the number of an object's tags to every client that may read them."""


class TagReader:
    """
    The tags of a bucket's objects. Several threads may call :meth:`read`.

    :param sample: returns some keys of the source. They show whether a refusal concerns one object or the server.
    """

    def __init__(self, client: Any, bucket: str, report: BucketReport, sample: Callable[[], Iterable[str]]) -> None:
        self._client = client
        self._bucket = bucket
        self._report = report
        self._sample = sample
        self._counting_methods: set[str] = set()
        """The client's methods whose responses are known to count the object's tags."""
        self._has_answered = False
        """Whether the server has shown the tags of any object. After that, every failure is an error."""
        self._rejection: Failure | None = None
        """The reason to stop asking, unless the server has answered."""

    def read(self, key: str, method: str, response: Response) -> Mapping[str, str] | None:
        """
        Return the tags of an object, or ``None`` if the server refuses to show any.

        :param response: the response to GetObject or HeadObject, which the client's ``method`` has returned.
        :raises Skipped: the request for this object failed.
        """
        count = response["ResponseMetadata"]["HTTPHeaders"].get("x-amz-tagging-count")
        if count is not None:
            self._counting_methods.add(method)
        is_tagged = count not in (None, "0")
        if not is_tagged and (method in self._counting_methods or not self._report.has_subresources):
            return {}
        found = (None if is_tagged or self._has_answered else self._rejection) or self._ask(key)
        if isinstance(found, Failure):
            if is_tagged or not self._concerns_server(found):
                raise Skipped(f"the request for them failed ({found.reason})")
            if found.is_unsupported:
                return {}
            self._report.add_unchecked("the tags of objects", found.reason)
            return None
        if not is_tagged and found and server_name(response) in _COUNTING_SERVERS and not found.get("TagSet"):
            self._counting_methods.add(method)
        return {tag["Key"]: tag.get("Value", "") for tag in found.get("TagSet", ())}

    def _ask(self, key: str) -> Response | Failure:
        found = attempt(self._client.get_object_tagging, Bucket=self._bucket, Key=key)
        if isinstance(found, Failure) and found.status == 404 and found.reason != "NoSuchKey":
            found = {}  # some servers respond like this for an object without tags
        if not isinstance(found, Failure):
            self._has_answered = True
        return found

    def _concerns_server(self, failure: Failure) -> bool:
        """Return whether a failure shows that the server lacks tags or refuses all of them, and remember it."""
        if self._has_answered or not (failure.is_unsupported or failure.is_refusal):
            return False
        if self._rejection is None:
            if failure.is_refusal and any(not isinstance(self._ask(key), Failure) for key in self._sample()):
                return False
            self._rejection = failure
        return True
