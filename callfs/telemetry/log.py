"""Formatting of log events as JSON lines or human-readable text, with secrets redacted."""

import json
import re
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from functools import lru_cache
from typing import Any

import msgspec
from twisted.logger import ILogObserver, LogEvent, LogLevel, formatEvent
from twisted.python.failure import Failure
from zope.interface import implementer

from callfs.telemetry.log_relay import LogRelay, StartThread
from callfs.telemetry.redaction import MASK, MAX_CACHED_LENGTH, Redactor, is_secret_field

ACCESS_EVENT = "request"
"""The event that is logged at the end of every HTTP request."""
PATH_FIELDS = ("path", "source", "destination")
"""The fields of an access event that hold paths."""
MORE_FOLLOW = "log_more_follow"
"""Set on an access event if another one follows immediately, so that their lines can share a write."""

IS_AUDITED = "log_is_audited"
"""Set on an access event whose path belongs in the audit log."""

LEVELS = {"debug": LogLevel.debug, "info": LogLevel.info, "warn": LogLevel.warn, "error": LogLevel.error}
FORMATS = ("json", "console")

_ORDER = {level: position for position, level in enumerate(LogLevel.iterconstants())}
_INFO = _ORDER[LogLevel.info]
# Fields that the legacy twisted.python.log system adds to an event.
_LEGACY_FIELDS = frozenset(("message", "time", "system", "format", "isError", "failure", "why"))
_STANDARD_FIELDS = frozenset(("time", "level", "namespace", "message", "error", "traceback"))
_ENCODER = json.JSONEncoder(ensure_ascii=True, allow_nan=False, separators=(",", ":"))
_CONTAINERS = (dict, list, tuple, set, frozenset)
_NOISY_NAMESPACES = ("twisted.", "log_legacy")
_TWISTED_FIELDS = ("log_logger", "log_level", "log_namespace", "log_source", "log_format", "log_time")
"""Fields that :meth:`twisted.logger.Logger.emit` adds to an event."""

_UNTRUSTED_FIELDS = frozenset(("link_of", "subject", "origin_request_id", "origin_user"))
"""Optional fields of an access event whose values can be influenced from outside this server."""
_MASKED_FIELDS = frozenset((*PATH_FIELDS, "reason", "client_request_id"))
_SPECIAL_FIELDS = frozenset((*_UNTRUSTED_FIELDS, *_MASKED_FIELDS, IS_AUDITED)) - {"path"}

_MAX_TEXT = 16 * 1024
_MAX_DEPTH = 6
_MAX_ENTRIES = 100


@implementer(ILogObserver)
class LogObserver:
    """
    An observer that writes ``twisted.logger`` events as text, one write each. It is thread-safe and never raises.

    :param write: receives all lines of one event, including the final newline. JSON output is pure ASCII. It must
        not log. :meth:`callfs.telemetry.log_stream.LogStream.write` is an implementation.
    :param format: ``json`` or ``console``.
    :param level: the minimum level: ``debug``, ``info``, ``warn`` or ``error``.
    :param secrets: strings that must never be written.
    :param lost_events: returns the number of events that ``write`` has dropped so far.
    :param write_fields: replaces ``write`` for structured outputs. It receives the fields as well as the line.
    :param hold: buffers the line of an access event, to be written together with the one that follows immediately.
    :ivar descriptor: the file descriptor of the output.
    :ivar start_relay: starts forwarding the lines of workers. It is ``None`` if they can write directly, because
        the kernel keeps concurrent writes to a regular file or the journal apart.
    """

    descriptor = 1
    start_relay: Callable[[StartThread], LogRelay] | None = None

    def __init__(
        self,
        write: Callable[[str], object],
        format: str = "json",
        level: str = "info",
        secrets: Iterable[str] = (),
        lost_events: Callable[[], int] = lambda: 0,
        write_fields: Callable[[Mapping[str, Any], str], object] | None = None,
        hold: Callable[[str], object] | None = None,
    ) -> None:
        self._write = write
        self._write_fields = write_fields or (lambda _fields, line: write(line))
        self._hold = hold
        self.lost_events = lost_events
        self.set_format(format)
        self.set_level(level)
        self.set_secrets(secrets)

    def set_level(self, level: str) -> None:
        """Set the minimum level of the events that are written."""
        self._min_level = _ORDER[LEVELS[level]]

    def set_format(self, format: str) -> None:
        """Set the output format."""
        if format not in FORMATS:
            raise ValueError("unknown log format")
        self._render = json_line if format == "json" else console_lines
        self._render_access = fast_json_line if format == "json" else console_lines

    def set_secrets(self, secrets: Iterable[str]) -> None:
        """Replace the set of secrets that are redacted."""
        self._redaction = Redactor(secrets)

    def redacted(self, text: str) -> str:
        """Redact the secrets in text that is sent somewhere other than the log."""
        return self._redaction.text(text)

    def mask_known_secrets(self, path: str) -> str:
        """Mask the known secrets in a path, but not text that merely looks like a secret."""
        return self._redaction.mask_known(path)

    def __call__(self, event: LogEvent) -> None:
        """Write one event, unless it is below the minimum level."""
        if event.get("event") == ACCESS_EVENT:
            if self._min_level <= _INFO:
                self._write_access(event)
            return
        if _ORDER.get(_level(event), self._min_level) < self._min_level:
            return
        try:
            fields = record(event, self._redaction)
            self._write_fields(fields, self._render(fields))
        except Exception as error:
            self._write_unloggable(error)

    def _write_access(self, event: LogEvent) -> None:
        try:
            fields = access_record(event, self._redaction)
            if fields.pop(MORE_FOLLOW, False) and self._hold is not None:
                self._hold(self._render_access(fields))
            else:
                self._write_fields(fields, self._render_access(fields))
        except Exception as error:
            self._write_unloggable(error)

    def _write_unloggable(self, error: Exception) -> None:
        """Log a placeholder for an event that cannot be formatted, without raising into the code that logged it."""
        with suppress(Exception):
            self._write(json_line({"level": "error", "message": f"unloggable event: {type(error).__name__}"}))


def _level(event: LogEvent) -> Any:
    """Return an event's level. Twisted's own info events, such as connection retries, are demoted to debug."""
    level = event.get("log_level", LogLevel.info)
    if level is LogLevel.info and str(event.get("log_namespace", "")).startswith(_NOISY_NAMESPACES):
        return LogLevel.debug
    return level


def record(event: LogEvent, redaction: Redactor) -> dict[str, Any]:
    """
    Convert an event to a record of redacted, JSON-compatible values, with the standard fields first.

    If a caller's field has the same name as a standard field, an underscore is appended to its name.
    """
    level = event.get("log_level", LogLevel.info)
    result: dict[str, Any] = {
        "time": timestamp(event.get("log_time")),
        "level": level.name,
        "namespace": redaction.text(str(event.get("log_namespace") or "-")),
        "message": _truncate(redaction.text(_message(event, redaction))),
    }
    failure = event.get("log_failure")
    if isinstance(failure, Failure):
        result["error"] = _truncate(
            redaction.text(_safe_str(lambda: f"{type(failure.value).__name__}: {failure.value}"))
        )
        result["traceback"] = _truncate(redaction.text(_safe_str(failure.getTraceback)))
    for name, value in event.items():
        output_name = _output_name(name)
        if output_name:
            if is_secret_field(name):
                result[output_name] = MASK
            elif type(value) is str and len(value) <= MAX_CACHED_LENGTH:  # common case, inlined for speed
                result[output_name] = redaction.short_text(value)
            else:
                result[output_name] = _to_json_value(value, redaction, _MAX_DEPTH)
    return result


def access_record(event: LogEvent, redaction: Redactor) -> dict[str, Any]:
    """
    Convert an access event like :func:`record`, but three times faster, because its fields are known and simple.

    Only known secrets are masked in the path: a directory may be named "download", but a path never contains a link
    token.
    """
    second, fraction = divmod(round(event["log_time"] * 1_000_000), 1_000_000)
    result: dict[str, Any] = {
        "time": f"{_format_second(second)}.{str(fraction).zfill(6)}Z",
        "level": "info",
        "namespace": event["log_namespace"],
        "message": event["log_format"],
        **event,
    }
    for name in _TWISTED_FIELDS:
        result.pop(name, None)
    for name in ("user", "client_address"):
        if value := result.get(name):
            result[name] = redaction.text(value)
    if "path" in result:
        result["path"] = redaction.mask_known(result["path"])
    for name in _SPECIAL_FIELDS.intersection(result):
        if name == IS_AUDITED:
            del result[name]
        elif value := result[name]:
            result[name] = redaction.text(value) if name in _UNTRUSTED_FIELDS else redaction.mask_known(value)
    return result


@lru_cache(1000)
def _output_name(name: str) -> str:
    """Return the name of a field in the log, or an empty string if the field is omitted."""
    if name.startswith("log_") or name in _LEGACY_FIELDS:
        return ""
    return name + "_" if name in _STANDARD_FIELDS else name


def timestamp(seconds: float | None) -> str | None:
    """Format a Unix time as RFC 3339 in UTC with microseconds. Return ``None`` if the value is not a valid time."""
    try:
        moment = None if seconds is None else datetime.fromtimestamp(seconds, UTC)
    except ValueError, TypeError, OverflowError, OSError:
        return None
    return None if moment is None else moment.isoformat(timespec="microseconds").removesuffix("+00:00") + "Z"


@lru_cache(1)
def _format_second(unix_second: int) -> str:
    """
    Format a second as RFC 3339 without the zone. It is cached, as most events share a second with the last one.
    """
    return datetime.fromtimestamp(unix_second, UTC).isoformat()[:19]


def _message(event: LogEvent, redaction: Redactor) -> str:
    text = event.get("log_format")
    if isinstance(text, str) and "{" not in text and "}" not in text:
        return text
    if any(is_secret_field(name) or isinstance(value, _CONTAINERS) for name, value in event.items()):
        event = {name: _redact_field(name, value, redaction) for name, value in event.items()}
    return _safe_str(lambda: formatEvent(event))


def _redact_field(name: str, value: object, redaction: Redactor) -> object:
    if is_secret_field(name):
        return MASK
    return _to_json_value(value, redaction, _MAX_DEPTH) if isinstance(value, _CONTAINERS) else value


def _safe_str(text: Callable[[], object]) -> str:
    try:
        return str(text())
    except Exception as error:
        return f"<unprintable: {type(error).__name__}>"


def _truncate(text: str) -> str:
    return text if len(text) <= _MAX_TEXT else f"{text[:_MAX_TEXT]}... ({len(text)} characters)"


def _to_json_value(value: object, redaction: Redactor, depth: int) -> Any:
    """Convert a value to a redacted, JSON-compatible value of bounded size."""
    if isinstance(value, str):
        return _truncate(redaction.text(value))
    if value is None or isinstance(value, bool):
        return value
    if isinstance(value, int):
        number = int.__int__(value)
        return number if number.bit_length() <= 64 else f"<integer of {number.bit_length()} bits>"
    if type(value) is float and abs(value) < float("inf"):
        return value
    if isinstance(value, bytes):
        return _truncate(redaction.text(value.decode("utf-8", "backslashreplace")))
    if depth and isinstance(value, Mapping):
        return _to_json_object(value, redaction, depth)
    if depth and isinstance(value, list | tuple | set | frozenset):
        entries = [
            _to_json_value(entry, redaction, depth - 1)
            for _, entry in zip(range(_MAX_ENTRIES), value, strict=False)
        ]
        return [*entries, "..."] if len(value) > _MAX_ENTRIES else entries
    return _truncate(redaction.text(_safe_str(lambda: repr(value))))


def _to_json_object(value: Mapping[Any, Any], redaction: Redactor, depth: int) -> dict[str, Any]:
    result: dict[str, Any] = {}
    for _, (name, entry) in zip(range(_MAX_ENTRIES), value.items(), strict=False):
        text = redaction.text(_safe_str(name.__str__))
        result[text] = MASK if is_secret_field(text) else _to_json_value(entry, redaction, depth - 1)
    return result


def json_line(record: Mapping[str, Any]) -> str:
    """Format a record as one line of ASCII JSON, which cannot inject lines or terminal control sequences."""
    with suppress(UnicodeEncodeError):
        line = msgspec.json.encode(record)  # five times faster than json, but emits UTF-8
        if line.isascii():
            return line.decode("ascii") + "\n"
    return _ENCODER.encode(record) + "\n"


def fast_json_line(record: Mapping[str, Any]) -> str:
    """Format a record like :func:`json_line`, but faster. Values must be strings, numbers or booleans."""
    line = msgspec.json.encode(record)
    return line.decode("ascii") + "\n" if line.isascii() else json_line(record)


def console_lines(record: Mapping[str, Any]) -> str:
    """
    Format a record for humans: time, level, namespace, message and fields, then any traceback, prefixed with ``|``.
    """
    head = f"{record.get('time') or '-'} {str(record['level']).upper():<5} {record.get('namespace') or '-'}"
    details = [
        f"{name}={value if _is_bare(value) else json.dumps(value, ensure_ascii=True)}"
        for name, value in record.items()
        if name not in ("time", "level", "namespace", "message", "traceback")
    ]
    line = " ".join([head, str(record["message"]), *details])
    trace = str(record.get("traceback", "")).splitlines()
    return "".join(f"{printable(text)}\n" for text in [line, *(f"    | {text}" for text in trace)])


_BARE = re.compile(r"[A-Za-z0-9_./:@+*-]+")


def _is_bare(value: object) -> bool:
    return isinstance(value, str) and _BARE.fullmatch(value) is not None


def printable(text: str) -> str:
    """Return ``text`` with line breaks, terminal control characters and invisible characters escaped."""
    if text.isprintable():
        return text
    return "".join(
        character if character.isprintable() else character.encode("unicode_escape").decode("ascii")
        for character in text
    )
