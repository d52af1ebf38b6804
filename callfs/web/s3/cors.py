"""The CORS rules of a bucket, which let web pages on other origins use it."""

import re
from collections.abc import Mapping, Sequence

import msgspec

from callfs.errors import FileNotFound
from callfs.metadata.buckets.settings import BUCKET_SETTINGS, record_name, setting_names
from callfs.metadata.interfaces import ImmediateReads
from callfs.metadata.records import key_range
from callfs.model import Inode, Level
from callfs.publishing import VISITOR
from callfs.web.messages import Response
from callfs.web.s3 import keys
from callfs.web.s3.content import read_xml
from callfs.web.s3.errors import S3Error
from callfs.web.s3.operations import BUCKET, Operations
from callfs.web.s3.request import S3Request, S3Services
from callfs.web.s3.xml import Node, Xml, element, malformed, xml_response
from callfs.web.server.http.request_head import MAX_HEADERS, TOKEN, tokens

OPERATIONS = Operations()

MAX_RULES = 100

_SETTING = "cors"
_METHODS = ("GET", "PUT", "POST", "DELETE", "HEAD")
_VARY = {"Vary": "Origin, Access-Control-Request-Headers, Access-Control-Request-Method"}
_HEADER_NAME = re.compile(TOKEN.decode())
_MAX_ID_LENGTH = 255


class Rule(msgspec.Struct, frozen=True, omit_defaults=True):
    """A stored rule. An origin or an allowed header may contain one ``*``, which matches any text."""

    origins: list[str]
    methods: list[str]
    allowed_headers: list[str] = []
    exposed_headers: list[str] = []
    max_age_seconds: int | None = None
    id: str | None = None

    def allows(self, origin: str, method: str, headers: Sequence[str]) -> bool:
        """Return whether the rule covers a request with these lowercase header names."""
        return (
            method in self.methods
            and any(_matches(each, origin) for each in self.origins)
            and all(any(_matches(each.lower(), name) for each in self.allowed_headers) for name in headers)
        )

    def response_headers(self, origin: str, headers: Sequence[str]) -> dict[str, str]:
        """Return the headers for a request that the rule allows."""
        is_public = "*" in self.origins
        fields = {
            "Access-Control-Allow-Origin": "*" if is_public else origin,
            "Access-Control-Allow-Credentials": "" if is_public else "true",
            "Access-Control-Allow-Methods": ", ".join(self.methods),
            "Access-Control-Allow-Headers": ", ".join(headers),
            "Access-Control-Expose-Headers": ", ".join(self.exposed_headers),
            "Access-Control-Max-Age": "" if self.max_age_seconds is None else str(self.max_age_seconds),
        }
        return {name: value for name, value in fields.items() if value} | _VARY


class _DefaultRule(Rule, frozen=True):
    """The rule of buckets without rules. The pages that it allows can never send cookies or other credentials."""

    def response_headers(self, origin: str, headers: Sequence[str]) -> dict[str, str]:
        found = super().response_headers(origin, headers)
        found.pop("Access-Control-Allow-Credentials", None)
        return found


_DECODER = msgspec.json.Decoder(list[Rule])


def _matches(pattern: str, text: str) -> bool:
    prefix, wildcard, suffix = pattern.partition("*")
    return text.startswith(prefix) and text[len(prefix) :].endswith(suffix) if wildcard else text == pattern


async def _rules(services: S3Services, name: str) -> list[Rule]:
    """Return the rules of a bucket, or else the default rule. Browsers apply them before anyone signs in."""
    filesystem = services.filesystem
    try:
        stored = keys.is_bucket_name(name) and await filesystem.buckets.setting(
            await filesystem.buckets.find(VISITOR, "/" + name), _SETTING
        )
    except FileNotFound:
        stored = None
    return _rules_in(services, stored or None)


def _rules_in(services: S3Services, stored: bytes | None) -> list[Rule]:
    if stored:
        return _DECODER.decode(stored)
    origins = services.settings.default_cors_origins
    # ETag is named because some libraries look for it, although the wildcard covers it.
    return [_DefaultRule(list(origins), list(_METHODS), ["*"], ["ETag", "*"])] if origins else []


def _first_match(rules: list[Rule], origin: str, method: str, headers: Sequence[str] = ()) -> dict[str, str]:
    return next(
        (each.response_headers(origin, headers) for each in rules if each.allows(origin, method, headers)), {}
    )


async def response_headers(
    services: S3Services, bucket: str, method: str, headers: Mapping[str, str]
) -> dict[str, str]:
    """Return the CORS headers for the response to a request that has an ``Origin``."""
    return _response_headers(await _rules(services, bucket), method, headers)


def cached_response_headers(request: S3Request, store: ImmediateReads, bucket: Inode) -> dict[str, str] | None:
    """Return the result of :func:`response_headers`, or ``None`` if that needs a wait."""
    stored = None
    if _SETTING in setting_names(bucket):
        rows = store.records_now(*key_range(BUCKET_SETTINGS.prefix + record_name(_SETTING, bucket.id)), 1)
        if not rows:
            return None
        stored = BUCKET_SETTINGS.decode(rows)[0].value
    return _response_headers(_rules_in(request.services, stored), request.method, request.headers)


def _response_headers(rules: list[Rule], method: str, headers: Mapping[str, str]) -> dict[str, str]:
    found = _first_match(rules, headers["origin"], headers.get("access-control-request-method", method))
    return found or (_VARY if rules else {})


async def preflight(services: S3Services, bucket: str, headers: Mapping[str, str]) -> Response:
    """Respond to OPTIONS. A signature in the URL is not checked, because it is that of the actual request."""
    origin, method = headers.get("origin"), headers.get("access-control-request-method")
    if not origin:
        raise S3Error("BadRequest", "Insufficient information. Origin request header needed.")
    if not method:
        raise S3Error("BadRequest", "Insufficient information. Access-Control-Request-Method header needed.")
    requested = [name for name in tokens(headers.get("access-control-request-headers")) if name]
    if len(requested) > MAX_HEADERS:
        raise S3Error("BadRequest", f"a request cannot have more than {MAX_HEADERS} headers")
    rules = await _rules(services, bucket)
    if found := _first_match(rules, origin, method, requested):
        return Response(headers=found)
    problem = (
        "no CORS rule allows this origin, method and headers" if rules else "CORS is not enabled for this bucket"
    )
    raise S3Error("AccessForbidden", f"CORSResponse: {problem}", Method=method)


def _parse_rule(node: Node) -> Rule:
    lists = ("AllowedOrigin", "AllowedMethod", "AllowedHeader", "ExposeHeader")
    node.only(*lists, "MaxAgeSeconds", "ID")
    origins, methods, allowed, exposed = (
        [each.only().value.strip() for each in node.children(name)] for name in lists
    )
    rule = Rule(origins, methods, allowed, exposed, node.integer("MaxAgeSeconds"), node.text("ID"))
    if not origins or not methods:
        raise malformed("a CORSRule needs an AllowedOrigin and an AllowedMethod")
    if (rule.max_age_seconds or 0) < 0 or len(rule.id or "") > _MAX_ID_LENGTH:
        raise malformed(f"MaxAgeSeconds must not be negative, and an ID can have {_MAX_ID_LENGTH} characters")
    if not set(methods) <= set(_METHODS):
        raise S3Error("InvalidRequest", f"an AllowedMethod must be one of {', '.join(_METHODS)}")
    if any(each.count("*") > 1 for each in (*origins, *allowed)):
        raise S3Error("InvalidRequest", "an AllowedOrigin or AllowedHeader cannot have more than one wildcard")
    if any("*" in each or not _HEADER_NAME.fullmatch(each) for each in exposed):
        raise S3Error("InvalidRequest", "an ExposeHeader must be the name of a header, without a wildcard")
    return rule


def _rule_element(rule: Rule) -> Xml:
    return element(
        "CORSRule",
        element("ID", rule.id),
        *(element("AllowedOrigin", each) for each in rule.origins),
        *(element("AllowedMethod", each) for each in rule.methods),
        *(element("AllowedHeader", each) for each in rule.allowed_headers),
        *(element("ExposeHeader", each) for each in rule.exposed_headers),
        element("MaxAgeSeconds", rule.max_age_seconds),
    )


@OPERATIONS.add("PutBucketCors", "PUT", BUCKET, _SETTING)
async def put_cors(request: S3Request) -> Response:
    """Replace the rules."""
    await request.fs.buckets.find(request.principal, request.bucket_path, Level.MANAGE)
    nodes = (await read_xml(request, "CORSConfiguration", max_elements=2000)).only("CORSRule").nodes
    if not 1 <= len(nodes) <= MAX_RULES:
        raise malformed(f"a CORSConfiguration needs 1 to {MAX_RULES} rules")
    stored = msgspec.json.encode([_parse_rule(node) for node in nodes])
    await request.fs.buckets.set_setting(request.principal, request.bucket_path, _SETTING, stored)
    return Response()


@OPERATIONS.add("GetBucketCors", "GET", BUCKET, _SETTING)
async def get_cors(request: S3Request) -> Response:
    """Return the rules."""
    bucket = await request.fs.buckets.find(request.principal, request.bucket_path, Level.READ)
    stored = await request.fs.buckets.setting(bucket, _SETTING)
    if stored is None:
        raise S3Error("NoSuchCORSConfiguration", "the bucket has no CORS rules", BucketName=request.bucket)
    return xml_response("CORSConfiguration", *map(_rule_element, _DECODER.decode(stored)))


@OPERATIONS.add("DeleteBucketCors", "DELETE", BUCKET, _SETTING)
async def delete_cors(request: S3Request) -> Response:
    """Remove the rules."""
    await request.fs.buckets.find(request.principal, request.bucket_path, Level.MANAGE)
    await request.fs.buckets.set_setting(request.principal, request.bucket_path, _SETTING, None)
    return Response(status=204)
