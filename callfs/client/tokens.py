"""Signs tokens, with which a browser or a worker uses files without an API key."""

__lazy_modules__ = ["callfs.client.values.tokens", "hmac"]

import hmac
import json
import math
import os
import re
import time
from base64 import urlsafe_b64encode
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime

from callfs.client.arguments import ServerPath, path_text, time_text
from callfs.client.base import BaseClient, path_target
from callfs.client.errors import InvalidPath
from callfs.client.names import check_name
from callfs.client.values.tokens import Token

_STORED_KEY = re.compile(r"cfs_(?P<id>\w+)_[0-9a-f]{40}")
_OPERATIONS = ("read", "list", "create", "replace", "thumbnail", "delete")
_HOUR_SECONDS = 3600
_MAX_SECONDS = 7 * 24 * _HOUR_SECONDS
_MAX_LENGTH = 4096
_MAX_FILENAME_LENGTH = 255
_TYPE_NAME = r"[a-z0-9][a-z0-9!#$&^_.+-]*"
_MEDIA_TYPE = rf"\*/\*|{_TYPE_NAME}/(\*|{_TYPE_NAME})"


class TokenMethods(BaseClient):
    """The method of :class:`~callfs.client.Client` for tokens."""

    def token(
        self,
        path: ServerPath,
        ops: Iterable[str],
        *,
        seconds: int | None = None,
        expires_at: datetime | None = None,
        max_size: int | None = None,
        types: Iterable[str] | None = None,
        sub: str | None = None,
        max_age: int | None = None,
        filename: str | None = None,
    ) -> Token:
        """
        Sign a token with the client's key, without a request.

        The key must come from ``create_key(signing=True)``. Other stored keys look the same, but the server
        answers their tokens with 401.

        :param path: one file, or with a trailing slash a tree, such as ``safe_join("/app", customer) + "/"``.
        :param ops: any of ``read``, ``list``, ``create``, ``replace``, ``delete`` and ``thumbnail``, which ``read``
            includes.
        :param seconds: the lifetime, by default an hour. A lifetime of an hour or more ends at the next full hour,
            so that repeated calls return the same URL and browsers can use their caches. If that would exceed
            seven days, it ends an hour earlier. A lifetime below an hour is never extended.
        :param expires_at: an exact expiry time instead, at most seven days ahead.
        :param max_size: the maximum size of each uploaded file in bytes. ``create`` and ``replace`` require it.
        :param types: the media types that uploads may declare, such as ``["image/*"]``.
        :param sub: the application's user. It appears in the log, and separates users' resumable uploads.
        :param max_age: the number of seconds for which a browser may cache a file.
        :param filename: the name under which a browser saves the file. Add ``?download=true`` to the URL to save
            the file instead of displaying it.
        :raises InvalidPath: the path is not canonical.
        :raises ValueError: another claim is invalid, or the key cannot be a signing key.
        """
        key = _STORED_KEY.fullmatch(self._key)
        if key is None:
            raise ValueError("this API key cannot sign tokens; create one with 'callfs key create --signing'")
        path, operations = _canonical(path), _operations(ops)
        if max_size is None and {"create", "replace"}.intersection(operations):
            raise ValueError("a token that allows create or replace needs max_size")
        if sub is not None and not (isinstance(sub, str) and sub):
            raise ValueError(f"sub must be a string that is not empty, not {sub!r}")
        if filename is not None and not (isinstance(filename, str) and 0 < len(filename) <= _MAX_FILENAME_LENGTH):
            raise ValueError(
                f"filename must be a string of 1 to {_MAX_FILENAME_LENGTH} characters, not {filename!r}"
            )
        expiry = _expiry(int(time.time()), seconds, expires_at)
        claims = {
            "path": path,
            "ops": operations,
            "exp": expiry,
            "max_size": _count("max_size", max_size),
            "types": None if types is None else _media_types(types),
            "sub": sub,
            "max_age": _count("max_age", max_age),
            "filename": filename,
        }
        token = _sign({name: value for name, value in claims.items() if value is not None}, key["id"], self._key)
        if len(token) > _MAX_LENGTH:
            raise ValueError(f"the token would be longer than {_MAX_LENGTH} characters; shorten its path or types")
        return Token(token, datetime.fromtimestamp(expiry, UTC), f"{self.url}/t/{token}{path_target(path)}")


def _canonical(path: ServerPath) -> str:
    # Nothing is repaired: an empty customer name in "/app//" must not yield a token for all of "/app/".
    text = path_text(path)
    if text != os.fspath(path):
        raise InvalidPath(f"the token's path {os.fspath(path)!r} must start with one slash", status=400)
    for name in text.removesuffix("/").split("/")[1:]:
        check_name(name)
    return text


def _strings(name: str, values: Iterable[str]) -> list[str]:
    found = list(values)
    if isinstance(values, str) or not all(isinstance(each, str) for each in found):
        raise TypeError(f"{name} must be a list of strings, not {values!r}")
    if not found:
        raise ValueError(f"{name} must not be empty")
    return found


def _operations(ops: Iterable[str]) -> list[str]:
    """Return the operations in a fixed order, so that a set gives the same token in every process."""
    given = _strings("ops", ops)
    for each in given:
        if each not in _OPERATIONS:
            raise ValueError(f"ops can contain only {', '.join(_OPERATIONS)}, not {each!r}")
    return [each for each in _OPERATIONS if each in given]


def _media_types(types: Iterable[str]) -> list[str]:
    given = sorted({each.lower() for each in _strings("types", types)})
    for each in given:
        if re.fullmatch(_MEDIA_TYPE, each) is None:
            raise ValueError(f"types must contain media types such as image/png or image/*, not {each!r}")
    return given


def _count(name: str, value: int | None) -> int | None:
    if value is not None and (type(value) is not int or not 0 <= value <= 2**53):
        raise ValueError(f"{name} must be an integer from 0 to 2**53, not {value!r}")
    return value


def _expiry(now: int, seconds: int | None, expires_at: datetime | None) -> int:
    if expires_at is not None:
        if seconds is not None:
            raise ValueError("give either seconds or expires_at, not both")
        text = time_text(expires_at, "expires_at")
        expiry = int(expires_at.timestamp())
        if not now < expiry <= now + _MAX_SECONDS:
            raise ValueError(f"expires_at must be within the next seven days, not {text}")
        return expiry
    if seconds is None:
        seconds = _HOUR_SECONDS
    if type(seconds) is not int or not 0 < seconds <= _MAX_SECONDS:
        raise ValueError(f"seconds must be an integer from 1 to {_MAX_SECONDS} (seven days), not {seconds!r}")
    if seconds < _HOUR_SECONDS:
        return now + seconds
    return min(math.ceil((now + seconds) / _HOUR_SECONDS), (now + _MAX_SECONDS) // _HOUR_SECONDS) * _HOUR_SECONDS


def _sign(claims: Mapping[str, object], key_id: str, key: str) -> str:
    parts = ({"alg": "HS256", "kid": key_id, "typ": "JWT"}, claims)
    signed = ".".join(
        _base64(json.dumps(each, separators=(",", ":"), ensure_ascii=False).encode()) for each in parts
    )
    return f"{signed}.{_base64(hmac.digest(key.encode(), signed.encode(), 'sha256'))}"


def _base64(data: bytes) -> str:
    return urlsafe_b64encode(data).decode().rstrip("=")
