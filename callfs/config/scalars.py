"""
Scalar value types: numbers, durations, sizes, text, secrets, paths and addresses.

Durations and sizes are parsed with units, such as ``5m`` and ``10GiB``.
"""

import ipaddress
import math
import re
from collections.abc import Callable
from pathlib import Path

from callfs.config.addresses import base_url, is_listen_address, parse_host_port
from callfs.config.secret import MIN_SECRET_LENGTH, Secret
from callfs.config.sources import Origin, RawText
from callfs.config.types import ListOf, ValueType
from callfs.runtime.quantities import (
    bytes_from_text,
    doubt_about_duration,
    doubt_about_size,
    is_bare_number,
    seconds_from_text,
    text_from_bytes,
)

MAX_INTEGER = 2**63 - 1
_MAX_SMALL_BYTES = 1 << 20
"""The largest default of a size whose values are usually kilobytes."""
_INTEGER = re.compile(r"[+-]?[0-9]{1,20}")
_DECIMAL = re.compile(r"[+-]?[0-9]{1,20}(\.[0-9]{1,20})?")
_BOOLEANS = {
    "true": True,
    "yes": True,
    "on": True,
    "1": True,
    "false": False,
    "no": False,
    "off": False,
    "0": False,
}
_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f\ud800-\udfff]")
Network = ipaddress.IPv4Network | ipaddress.IPv6Network


class Boolean(ValueType):
    """A boolean."""

    allowed = "true or false"

    def from_text(self, key: str, raw: RawText, origin: Origin) -> object:
        return _BOOLEANS.get(raw.text.strip().lower(), raw.text)

    def check(self, key: str, value: object, origin: Origin) -> bool:
        if not isinstance(value, bool):
            hint = "; without quotes" if isinstance(value, str) and value.lower() in _BOOLEANS else ""
            self.reject(key, value, origin, self.allowed + hint)
        return value


class Integer(ValueType):
    """A whole number."""

    def __init__(self, minimum: int = 0, maximum: int = MAX_INTEGER) -> None:
        self._minimum = minimum
        self._maximum = maximum
        limits = f"from {minimum} to {maximum}" if maximum < MAX_INTEGER else f"of at least {minimum}"
        self.allowed = f"a whole number {limits}"

    def from_text(self, key: str, raw: RawText, origin: Origin) -> object:
        text = raw.text.strip()
        return int(text) if _INTEGER.fullmatch(text) else raw.text

    def check(self, key: str, value: object, origin: Origin) -> int:
        if isinstance(value, bool) or not isinstance(value, int) or not self._minimum <= value <= self._maximum:
            self.reject(key, value, origin)
        return value


class IntegerOr(Integer):
    """A whole number or a keyword."""

    def __init__(self, word: str, minimum: int = 0, maximum: int = MAX_INTEGER) -> None:
        super().__init__(minimum, maximum)
        self._word = word
        self.allowed += f"; or {word}"

    def check(self, key: str, value: object, origin: Origin) -> int | str:  # type: ignore[override]
        return self._word if value == self._word else super().check(key, value, origin)


class Rate(ValueType):
    """A rate per second."""

    allowed = "a number above 0"

    def from_text(self, key: str, raw: RawText, origin: Origin) -> object:
        text = raw.text.strip()
        return float(text) if _DECIMAL.fullmatch(text) else raw.text

    def check(self, key: str, value: object, origin: Origin) -> float:
        if isinstance(value, bool) or not isinstance(value, int | float) or not 0 < value < 1e9:
            self.reject(key, value, origin)
        return float(value)


class Duration(ValueType):
    """A duration, in seconds when parsed."""

    def __init__(self, allow_zero: bool = False, max_days: int = 366, is_long: bool = False) -> None:
        """
        Create the type.

        :param allow_zero: whether 0 is allowed.
        :param is_long: whether values are usually days or more, so that ``30`` or ``6m`` may be a mistake.
        """
        self._is_long = is_long
        self._allow_zero = allow_zero
        self._max_seconds = max_days * 86400
        limit = "at least 0" if allow_zero else "above 0"
        self.allowed = f"a number of seconds or text like 250ms, 30s, 5m, 1h; {limit}, at most {max_days}d"

    def check(self, key: str, value: object, origin: Origin) -> float:
        seconds = seconds_from_text(value) if isinstance(value, str) else value
        if (
            isinstance(seconds, bool)
            or not isinstance(seconds, int | float)
            or not math.isfinite(_bounded(seconds))
        ):
            self.reject(key, value, origin)
        if not 0 <= seconds <= self._max_seconds or (seconds == 0 and not self._allow_zero):
            self.reject(key, value, origin)
        return float(seconds)

    def doubt(self, text: str, default: object) -> str | None:
        return doubt_about_duration(text, self._is_long, default if isinstance(default, int | float) else 0)


def _bounded(number: int | float) -> float:
    # An integer may be too large for a float.
    return math.inf if isinstance(number, int) and number.bit_length() > 64 else float(number)


class Size(ValueType):
    """A number of bytes."""

    def __init__(self, minimum: int = 0) -> None:
        self._minimum = minimum
        self.allowed = f"a number of bytes or text like 64KiB, 10GiB; at least {minimum}"

    def check(self, key: str, value: object, origin: Origin) -> int:
        size = bytes_from_text(value) if isinstance(value, str) else value
        if isinstance(size, bool) or not isinstance(size, int) or not self._minimum <= size <= MAX_INTEGER:
            self.reject(key, value, origin)
        if isinstance(value, str) and is_bare_number(value) and float(value) % 1:
            self.reject(key, value, origin)
        return size

    def doubt(self, text: str, default: object) -> str | None:
        return doubt_about_size(text, is_large=not isinstance(default, int) or default > _MAX_SMALL_BYTES)


class SizeOr(Size):
    """A number of bytes or a keyword."""

    def __init__(self, word: str, minimum: int = 0) -> None:
        super().__init__(minimum=minimum)
        self._word = word
        if minimum:  # the usual examples may be below it
            self.allowed = f"a size with a unit, at least {text_from_bytes(minimum)}"
        self.allowed += f"; or {word}"

    def check(self, key: str, value: object, origin: Origin) -> int | str:  # type: ignore[override]
        return self._word if value == self._word else super().check(key, value, origin)

    def doubt(self, text: str, default: object) -> str | None:
        return super().doubt(text, self._minimum)  # the keyword says nothing about the usual size


class Text(ValueType):
    """Text without control characters."""

    def __init__(
        self,
        allowed: str = "text",
        accepts: Callable[[str], bool] = bool,
        secret: bool = False,
        empty: bool = False,
    ) -> None:
        """
        :param accepts: returns whether a non-empty text is valid.
        :param empty: whether empty text is allowed.
        """
        self.allowed = allowed
        self.secret = secret
        self.accepts = accepts
        self._empty = empty

    def check(self, key: str, value: object, origin: Origin) -> str:
        if not isinstance(value, str):
            self.reject(key, value, origin, self.allowed + _quoting_hint(value))
        if _CONTROL.search(value):
            self.reject(key, value, origin, f"{self.allowed}; the value contains control characters or isn't UTF-8")
        if not (self.accepts(value) if value else self._empty):
            self.reject(key, value, origin)
        return value


def _quoting_hint(value: object) -> str:
    if isinstance(value, bool):
        return "; YAML reads yes, no, on, off, true and false as booleans: put text in quotes"
    if isinstance(value, int | float):
        return "; numeric text must be in quotes"
    return "" if value is None or isinstance(value, dict | list) else "; put it in quotes"


class Matching(Text):
    """Text that matches a regular expression."""

    def __init__(self, pattern: str, allowed: str, secret: bool = False, empty: bool = False) -> None:
        compiled = re.compile(pattern)
        super().__init__(allowed, lambda text: compiled.fullmatch(text) is not None, secret, empty)


class Choice(Text):
    """One of a fixed set of words, matched case-insensitively."""

    def __init__(self, *words: str) -> None:
        self._words = {word.lower(): word for word in words}
        allowed = ", ".join(word or "empty" for word in words)
        super().__init__(allowed, lambda text: text.lower() in self._words, empty="" in words)

    def check(self, key: str, value: object, origin: Origin) -> str:
        return self._words[super().check(key, value, origin).lower()]


class SecretText(ValueType):
    """A secret."""

    secret = True

    def __init__(self, bearer: bool = False) -> None:
        """
        Create the type.

        :param bearer: whether the secret is sent as a bearer token, which allows only visible ASCII characters.
        """
        pattern = re.compile(r"[\x21-\x7e]+" if bearer else r"[^\x00-\x1f\x7f-\x9f\ud800-\udfff]+")
        token = f"at least {MIN_SECRET_LENGTH} visible ASCII characters without spaces"
        self.allowed = token if bearer else "text without control characters"
        self._text = Text(self.allowed, lambda text: pattern.fullmatch(text) is not None, secret=True)

    def check(self, key: str, value: object, origin: Origin) -> Secret:
        return Secret(self._text.check(key, value, origin))


class SecretUrl(ValueType):
    """A URL that contains credentials. ``schemes`` is a regular expression."""

    secret = True

    def __init__(self, schemes: str, allowed: str) -> None:
        self.allowed = allowed
        self._text = Matching(rf"(?:{schemes})://.*", allowed, secret=True)

    def check(self, key: str, value: object, origin: Origin) -> Secret:
        return Secret(self._text.check(key, value, origin))


class SecretUrls(ListOf):
    """One secret URL, or a list of them. A URL may contain commas, so only one before a scheme separates two."""

    _SCHEME = "[A-Za-z0-9]+"

    def __init__(self, allowed: str) -> None:
        super().__init__(SecretUrl(self._SCHEME, allowed))

    def from_text(self, key: str, raw: RawText, origin: Origin) -> object:
        if raw.text.lstrip().startswith("["):
            return super().from_text(key, raw, origin)
        return raw.text

    def check(self, key: str, value: object, origin: Origin) -> tuple[Secret, ...]:
        if isinstance(value, str):
            parts = re.split(rf"[,\s]+(?={self._SCHEME}://)|\n", value)
            value = [part.strip() for part in parts if part.strip()]
        return super().check(key, value, origin)


class FilePath(ValueType):
    """
    A file system path. A relative path is resolved against the directory of the file that contains it.

    :param must_exist: whether the path must be a readable file when the configuration is loaded.
    """

    def __init__(self, must_exist: bool = False) -> None:
        self.must_exist = must_exist
        self.allowed = "the path of a file that can be read" if must_exist else "a path"
        self._text = Text(self.allowed)

    def check(self, key: str, value: object, origin: Origin) -> Path:
        text = self._text.check(key, value, origin)
        if text.startswith("$"):
            self.reject(key, value, origin, "a full path: variables such as $HOME aren't expanded")
        try:
            return origin.base / Path(text).expanduser()
        except RuntimeError:
            self.reject(key, value, origin, "a full path: the home directory is unknown")


class ListenAddress(Text):
    """A listen address."""

    def __init__(self) -> None:
        super().__init__(
            "host:port, :port, [v6]:port, or a Twisted endpoint such as unix:/run/callfs.sock", is_listen_address
        )


class Address(Text):
    """A host and a port."""

    def __init__(self, host_needed: bool = True) -> None:
        def accepts(text: str) -> bool:
            parsed = parse_host_port(text)
            return parsed is not None and bool(parsed.host or not host_needed) and parsed.port > 0

        super().__init__("host:port" if host_needed else "host:port or :port", accepts)


class BaseUrl(ValueType):
    """A node's base URL. Parsing strips the trailing slash."""

    def __init__(self, scheme_needed: bool = True) -> None:
        example = "https://files.example.org" + ("" if scheme_needed else ", with or without scheme")
        self.allowed = f"a URL with a host and without a user name or query, like {example}"
        self._text = Text(self.allowed, lambda text: base_url(text, "" if scheme_needed else "http") is not None)

    def check(self, key: str, value: object, origin: Origin) -> str:
        return self._text.check(key, value, origin).rstrip("/")


class NetworkAddress(ValueType):
    """An IP address or network."""

    allowed = "an IP address, or a network like 10.0.0.0/8 with no host bits set"

    def check(self, key: str, value: object, origin: Origin) -> Network:
        try:
            # ip_network would accept a bare integer as an address.
            return ipaddress.ip_network(value) if isinstance(value, str) else self.reject(key, value, origin)
        except ValueError:
            self.reject(key, value, origin)
