"""Masking of secrets in text, detected by field name, by known value, or by a prefix that precedes secrets."""

import json
import re
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from urllib.parse import quote, unquote

MASK = "********"
MIN_SECRET_LENGTH = 6
"""Shorter secrets are not searched for, because they would match ordinary words and make the log useless."""

_SECRET_FIELD_NAME = re.compile(
    r"authorization|token|secret|passw(or)?d|passphrase|cookie|credential|signature|api_?keys?|(^|[_-])keys?$|(^|[_-])dsn$",
    re.IGNORECASE,
)
_PREFIXED_SECRET = re.compile(
    r"((?:/|%2f)download(?:/|%2f)|callfs\.bearer\.|\b(?:bearer|basic)\s+|\bpassword\s*=\s*|://[^/\s:@]*:(?=[^/\s@]*@))"
    r"(?!\{token\})[^\s\"'<>,;?#&/@]+",
    re.IGNORECASE,
)
# Matches the whole password in a database connection string, even if it contains characters that would end other
# secrets. Without percent-encoding, the password ends at the last @.
_DSN_SECRET = re.compile(
    r"""(postgres(?:ql)?://[^/\s:@]*:)[^\s"'<>]+(?=@)"""
    r"""|(\b(?:(?:ssl)?password|scram_(?:client|server)_key|oauth_client_secret)\s*=\s*)"""
    r"""('(?:[^'\\]|\\.)*'|[^\s"'<>&]+)""",
    re.IGNORECASE,
)
_CREDENTIAL = re.compile(
    r"((?i:signature|security-token)(?:=|%(?:25)*3[dD]))[^&\s]+"  # a presigned URL
    r"|(://[^/\s:@]*:)[^/\s]*(?=@)"  # the password in a URL
    r"|(?<![\w-])(?:eyJ[\w-]+\.[\w-]+\.[\w-]*|cfs_\w+_[0-9a-f]{40}|[\w-]{22}\.[\w-]{43}(?![\w-]))",
    re.ASCII,
)
"""Matches credentials by their form. The last line has tokens, stored keys and the tokens of links."""
# Most strings recur: methods, routes, users and addresses.
_CACHE_SIZE = 1000
MAX_CACHED_LENGTH = 64


@lru_cache(1000)
def is_secret_field(name: str) -> bool:
    """Return whether a field with this name holds a secret."""
    return _SECRET_FIELD_NAME.search(name) is not None


def mask_credentials(text: str) -> str:
    """Mask the credentials that a client may have misplaced in a path, or that an error message may quote."""
    return _CREDENTIAL.sub(lambda found: (found[1] or found[2] or "") + MASK, text)


class Redactor:
    """
    A masker for a set of secrets.

    :param secrets: the values to mask. Each is matched verbatim, percent-encoded, JSON-escaped and Python-escaped.
    """

    def __init__(self, secrets: Iterable[str] = ()) -> None:
        variants = {form for secret in secrets for form in _encodings(secret)}
        words = sorted(word for word in variants if len(word) >= MIN_SECRET_LENGTH)
        self._pattern = re.compile(_alternatives(words)) if words else None
        self._shortest = min(map(len, words), default=0)
        self.short_text = lru_cache(_CACHE_SIZE)(self._mask_all)
        """A cached version of :meth:`text` for strings of up to :data:`MAX_CACHED_LENGTH` characters."""

    def text(self, text: str) -> str:
        """Return ``text`` with every secret masked."""
        return self.short_text(text) if len(text) <= MAX_CACHED_LENGTH else self._mask_all(text)

    def mask_known(self, text: str) -> str:
        """Return ``text`` with the known secrets masked, leaving text that merely looks like a secret."""
        return text if self._pattern is None or len(text) < self._shortest else self._pattern.sub(MASK, text)

    def _mask_all(self, text: str) -> str:
        text = self.mask_known(text)
        # Substring checks cost a tenth as much as the regular expressions, and most strings match none of them.
        lowered = text.lower()
        if (
            "download" in lowered
            or "bearer" in lowered
            or "://" in lowered
            or "password" in lowered
            or "basic" in lowered
            or "scram_" in lowered
            or "oauth_" in lowered
        ):
            text = _DSN_SECRET.sub(lambda found: (found[1] or found[2]) + MASK, text)
            text = _PREFIXED_SECRET.sub(rf"\g<1>{MASK}", text)
        return text


def secrets_in_dsn(dsn: str) -> Iterator[str]:
    """
    Yield the secrets in a database connection string (URL or keyword form), as the client library reports them.
    """
    for found in _DSN_SECRET.finditer(dsn):
        value = found[3]
        if value is not None:
            yield re.sub(r"\\(.)", r"\1", value[1:-1]) if value[0] == "'" else unquote(value)
    _, separator, rest = dsn.partition("://")
    _, _, password = rest.partition(":")
    # The password ends at an @, but parsers disagree about which one.
    for end in [found.start() for found in re.finditer("@", password)] if separator else []:
        yield password[:end]
        yield unquote(password[:end])


def _encodings(secret: str) -> tuple[str, ...]:
    return secret, quote(secret, safe=""), json.dumps(secret)[1:-1], repr(secret)[1:-1]


def _common_prefix(one: str, other: str) -> str:
    length = next(
        (i for i, (a, b) in enumerate(zip(one, other, strict=False)) if a != b), min(len(one), len(other))
    )
    return one[:length]


def _alternatives(words: Sequence[str]) -> str:
    """
    Return a pattern that matches any of the sorted ``words``, preferring the longest match.

    The pattern is a trie, so matching a thousand keys costs little more than matching one.
    """
    shared = _common_prefix(words[0], words[-1])
    if shared:
        return re.escape(shared) + _alternatives([word[len(shared) :] for word in words])
    if len(words) == 1:
        return ""
    branches = []
    for first in sorted({word[0] for word in words if word}):
        rest = [word[1:] for word in words if word[:1] == first]
        branches.append(re.escape(first) + _alternatives(rest))
    pattern = f"(?:{'|'.join(branches)})"
    return f"{pattern}?" if "" in words else pattern
