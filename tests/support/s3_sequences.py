"""
Seeded sequences of raw S3 requests, and their results in a form that can be compared between servers.

A sequence depends only on its seed. It names versions and uploads as ``@N@``, after the step that created them, and
each :class:`Server` translates these names to and from its own IDs.
"""

import base64
import hashlib
import json
import random
import re
from contextlib import closing
from dataclasses import dataclass, field
from urllib.parse import quote, unquote_plus, urlencode
from xml.etree import ElementTree

from botocore.auth import S3SigV4Auth, S3SigV4QueryAuth, SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from tests.support.http import Client

KEYS = ("a", "a.b", "a b+c", "d/1", "d/2.png", "d/e/3", "é/語%&=")
"""No key is the parent of another."""
PREFIXES = ("", "", "a", "d", "d/", "d/e/", "/d", "/", "é", "missing/")
ATTRIBUTES = (
    ("Content-Disposition", 'attachment; filename="Grüße 10.15\u202fAM à.pdf"'),
    ("Cache-Control", "max-age=60"),
    ("Content-Language", "de"),
    ("x-amz-meta-color", "dark  red"),
    ("x-amz-tagging", "a=b&c=d+e"),
    ("x-amz-storage-class", "REDUCED_REDUNDANCY"),
    ("x-amz-storage-class", ""),
    ("x-amz-acl", "private"),
    ("x-amz-acl", ""),
)
VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
HEADERS = re.compile(
    "etag|content-(type|range|disposition|language)|cache-control"
    "|x-amz-(meta-.*|version-id|delete-marker|tagging-count)"
)
"""The response headers that are compared."""
ELEMENTS = re.compile(
    ".*(Key|Prefix|ETag|Size|VersionId|IsLatest|IsTruncated|KeyCount|Value|Status|Code|DeleteMarker|PartNumber)"
    "|UploadId|.*/X-Amz-Meta-.*|.*/content-disposition"
)
"""The paths of the response elements that are compared."""


@dataclass
class Step:
    """
    A request to the sequence's bucket.

    :param signing: ``header``, ``url``, ``curl`` for a signature without a payload header, or ``anonymous``.
    """

    name: str
    method: str
    key: str = ""
    query: dict = field(default_factory=dict)
    headers: dict = field(default_factory=dict)
    body: bytes = b""
    signing: str = "header"
    region: str = "us-east-1"


class Server:
    """One server's side of a sequence."""

    def __init__(self, address, credentials, bucket):
        self.address, self.credentials, self.bucket = address, Credentials(*credentials), bucket
        self.ids = {}

    def run(self, number, step):
        """Send a step, and return its normalized result by field."""
        with closing(Client(self.address, None)) as client:
            answer = client.request(step.method, *self._signed(step))
        is_xml = answer.get("content-type") == "application/xml" and bool(answer.body)
        root = ElementTree.fromstring(answer.body) if is_xml else None
        if answer.status >= 400:
            return {"status": f"{answer.status} {'' if root is None else root.findtext('Code')}".strip()}
        created = answer.get("x-amz-version-id") or (None if root is None else root.findtext("{*}UploadId"))
        if created not in (None, "null", *self.ids.values()):
            self.ids[f"@{number}@"] = created
        result = {"status": str(answer.status)}
        if answer.status != 304:
            result |= {name: value for name, value in answer.headers if HEADERS.fullmatch(name) and not is_xml}
            if result.get("cache-control") == "private":
                del result["cache-control"]  # CallFS sends it with every response that is not an object
            result |= {"body": answer.body.decode()} if root is None else _elements(root, step)
        return {name: self._to_names(value) for name, value in result.items()}

    def _to_ids(self, text):
        unknown = "00000000-0000-4000-8000-000000000000"
        return re.sub("@[0-9]+@", lambda name: self.ids.get(name[0], unknown), text).replace(
            "@bucket@", self.bucket
        )

    def _to_names(self, text):
        for name, own in self.ids.items():
            text = text.replace(own, name)
        return text

    def _signed(self, step):
        query = urlencode({name: self._to_ids(value) for name, value in step.query.items()}, quote_via=quote)
        origin = "http://{}:{}".format(*self.address)
        url = f"{origin}/{self.bucket}{'/' * bool(step.key)}{quote(step.key)}{'?' * bool(query)}{query}"
        headers = {name: self._to_ids(value) for name, value in step.headers.items()}
        body = self._to_ids(step.body.decode()).encode()
        if step.query.keys() & {"delete", "lifecycle"}:
            headers["Content-MD5"] = base64.b64encode(hashlib.md5(body).digest()).decode()
        request = AWSRequest(step.method, url, headers, None if step.signing == "url" else body)
        signer = {"header": S3SigV4Auth, "url": S3SigV4QueryAuth, "curl": _CurlAuth}.get(step.signing)
        if signer is not None:
            signer(self.credentials, "s3", step.region).add_auth(request)
        has_body = step.method in ("PUT", "POST")
        return request.url.removeprefix(origin), body if has_body else None, dict(request.headers)


class _CurlAuth(SigV4Auth):
    def _normalize_url_path(self, path):
        return path


def _elements(root, step):
    """Return the texts of the compared elements, in their order and by path."""
    found = {}

    def visit(node, path):
        for child in node:
            visit(child, f"{path}/{child.tag.rpartition('}')[2]}".lstrip("/"))
        if node.text and ELEMENTS.fullmatch(path):
            found.setdefault(path, []).append(
                unquote_plus(node.text) if "encoding-type" in step.query else node.text
            )

    visit(root, "")
    return {path: " | ".join(sorted(texts) if "Tag" in path else texts) for path, texts in found.items()}


class Sequence:
    """The generator of one seed's steps."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.steps = []
        self.versions = []
        self.is_versioned = False

    def build(self, length):
        """Return the creation of a bucket, followed by at least ``length`` random steps and a listing."""
        region = self.pick("us-east-1", "eu-west-1", "auto")
        location = f"<LocationConstraint>{region}</LocationConstraint>"
        body = f"<CreateBucketConfiguration>{location}</CreateBucketConfiguration>"
        self.add("CreateBucket", "PUT", body=body.encode(), region=region)
        common = (self.put, self.put, self.get, self.get, self.list, self.copy, self.delete, self.tag)
        rare = (self.delete_several, self.multipart, self.versioning, self.setting, self.policy, self.anonymous)
        while len(self.steps) < length:
            self.pick(*common, *common, *rare, self.anonymous)()
        self.add("ListObjects", "GET")
        return self.steps

    def pick(self, *choices):
        return self.random.choice(choices)

    def some(self, *pairs):
        return {name: value for name, value in pairs if self.random.random() < 0.25}

    def key(self):
        return self.pick("", "", "", "/", "//") + self.pick(*KEYS)

    def add(self, name, method, key="", query=None, headers=None, body=b"", **options):
        signings = ("header", "header", "url", "header" if body else "curl")
        options = {"signing": self.pick(*signings), "region": self.pick("us-east-1", "auto")} | options
        self.steps.append(Step(name, method, key, query or {}, headers or {}, body, **options))
        return f"@{len(self.steps) - 1}@"

    def add_version(self, name, method, key, *arguments):
        version = self.add(name, method, key, *arguments)
        if self.is_versioned and name != "CopyObject":  # a copy may fail
            self.versions.append((key, version))

    def content(self):
        return self.random.randbytes(self.pick(0, 3, 10, 40_000)).hex().encode()

    def attributes(self):
        return {"Content-Type": self.pick("text/plain", "image/png")} | self.some(*ATTRIBUTES)

    def put(self):
        query = self.some(("x-id", "PutObject"), ("Cache-Control", "no-store"), ("response-content-type", "a/b"))
        self.add_version("PutObject", "PUT", self.key(), query, self.attributes(), self.content())

    def get(self):
        key, query = self.key(), self.some(("v", "2"), ("response-content-disposition", "inline; filename=é"))
        if self.versions and self.pick(True, False):
            key, query["versionId"] = self.pick(*self.versions)
        headers = self.pick(
            {}, {}, {}, {"Range": self.pick("bytes=1-4", "bytes=2-", "bytes=99999-")}, {"If-Match": '"a"'}
        )
        method = self.pick("GET", "GET", "HEAD")
        self.add(f"{method.title()}Object", method, key, query, headers)

    def list(self):
        name, query = self.pick(
            ("ListObjects", {}), ("ListObjectsV2", {"list-type": "2"}), ("ListObjectVersions", {"versions": ""})
        )
        query |= self.some(("delimiter", "/"), ("encoding-type", "url"), ("unknown", "1"), ("max-keys", "2"))
        query = self.some(("max-keys", "")) | query
        if self.is_versioned and name != "ListObjectVersions":
            query.pop("delimiter", None)  # MinIO also lists the prefixes of deleted keys
        if name == "ListObjectsV2":
            query |= self.some(("metadata", "true"), ("start-after", "a.b"))
        self.add(name, "GET", "", query | {"prefix": "" if "start-after" in query else self.pick(*PREFIXES)})

    def copy(self):
        source, key = (self.pick("", "/") + each for each in self.random.sample(KEYS, 2))
        headers = {"x-amz-copy-source": f"{self.pick('', '/')}@bucket@/{quote(source)}"}
        if self.pick(True, False):
            headers |= {
                "x-amz-metadata-directive": "REPLACE",
                "x-amz-tagging-directive": "REPLACE",
            } | self.attributes()
        self.add_version("CopyObject", "PUT", key, {}, headers)

    def delete(self):
        if self.versions and self.pick(True, False):
            key, version = self.versions.pop(self.random.randrange(len(self.versions)))
            self.add("DeleteObject", "DELETE", key, {"versionId": version})
            return
        key = self.key()
        if self.is_versioned:  # MinIO adds no marker to a key without versions
            self.add_version("PutObject", "PUT", key, {}, self.attributes(), b"")
        self.add_version("DeleteObject", "DELETE", key)

    def delete_several(self):
        if not self.is_versioned:
            keys = (self.pick("", "/") + key.replace("&", "&amp;") for key in self.random.sample(KEYS, 3))
            objects = "".join(f"<Object><Key>{key}</Key></Object>" for key in keys)
            self.add("DeleteObjects", "POST", "", {"delete": ""}, {}, f"<Delete>{objects}</Delete>".encode())

    def tag(self):
        method = self.pick("GET", "GET", "PUT", "DELETE")
        body = b"<Tagging><TagSet><Tag><Key>k</Key><Value>v w</Value></Tag></TagSet></Tagging>" * (method == "PUT")
        self.add(f"{method.title()}ObjectTagging", method, self.key(), {"tagging": ""}, {}, body)

    def multipart(self):
        key, content = self.key(), self.content()
        upload = {"uploadId": self.add("CreateMultipartUpload", "POST", key, {"uploads": ""}, self.attributes())}
        self.add("UploadPart", "PUT", key, upload | {"partNumber": "1"}, {}, content)
        self.add("ListParts", "GET", key.lstrip("/"), upload | self.some(("_", "1")))
        etag = self.pick(*[hashlib.md5(content).hexdigest()] * 3, "0" * 32)
        part = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
        parts = f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>"
        self.add("CompleteMultipartUpload", "POST", key, upload, {}, parts.encode())
        if etag == "0" * 32:
            self.add("AbortMultipartUpload", "DELETE", key, upload)
        self.add("ListParts", "GET", key, upload)

    def versioning(self):
        if self.pick(True, False):
            self.add("PutBucketVersioning", "PUT", "", {"versioning": ""}, {}, VERSIONING)
            self.is_versioned = True
        self.add("GetBucketVersioning", "GET", "", {"versioning": ""})

    def setting(self):
        if self.pick(True, False):
            rule = "<Rule><ID>a</ID><Status>Enabled</Status><Expiration><Days>900</Days></Expiration></Rule>"
            body = f"<LifecycleConfiguration>{rule}</LifecycleConfiguration>".encode()
            self.add("PutBucketLifecycle", "PUT", "", {"lifecycle": ""}, {}, body)
        name = self.pick("lifecycle", "location", "tagging", "encryption", "inventory", "object-lock")
        self.add(f"Get?{name}", "GET", "", {name: ""} | self.some(("withUpdatedAt", "false")))

    def policy(self):
        if self.pick(True, False, False, False):
            self.add("DeleteBucketPolicy", "DELETE", "", {"policy": ""})
            return
        allowed = {"s3:GetObject": "/" + self.pick("*", "d/*", "*.png", "d/*/3", "a")} | self.some(
            ("s3:ListBucket", "")
        )
        statements = [
            {
                "Effect": "Allow",
                "Principal": self.pick("*", {"AWS": ["*"]}),
                "Action": [action],
                "Resource": [f"arn:aws:s3:::@bucket@{rest}"],
            }
            for action, rest in allowed.items()
        ]
        body = json.dumps({"Version": "2012-10-17", "Statement": statements}).encode()
        self.add("PutBucketPolicy", "PUT", "", {"policy": ""}, {}, body)

    def anonymous(self):
        for _ in range(3):
            name, method, key, query = self.pick(
                *[("GetObject", "GET", self.key(), {})] * 3,
                ("HeadObject", "HEAD", self.key(), {}),
                ("ListObjectsV2", "GET", "", {"list-type": "2", "prefix": self.pick(*PREFIXES)}),
                ("GetObjectTagging", "GET", self.key(), {"tagging": ""}),
                ("PutObject", "PUT", self.key(), {}),
                ("DeleteObject", "DELETE", self.key(), {}),
            )
            self.add(f"anonymous {name}", method, key, query, signing="anonymous")
