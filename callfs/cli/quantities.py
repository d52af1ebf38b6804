"""The types of options that take a duration, a size or a time. :mod:`callfs.runtime.quantities` has the syntax."""

from datetime import UTC, datetime, timedelta

import click

from callfs.runtime.quantities import (
    bytes_from_text,
    doubt_about_duration,
    doubt_about_size,
    is_bare_number,
    seconds_from_text,
)


def _refuse(doubt: str | None, param: click.Parameter | None, ctx: click.Context | None) -> None:
    """Refuse a value that probably lacks or mistakes its unit."""
    if doubt is not None:
        raise click.BadParameter(doubt, ctx, param)


class Duration(click.ParamType):  # type: ignore[type-arg]  # not generic in click 8.2
    """
    A duration, converted to whole seconds.

    :param minimum: the shortest duration, as text.
    :param maximum: the longest duration, as text.
    :param off: a word that is converted to 0.
    :param needs_unit: whether a bare number is refused. Otherwise it is a number of seconds.
    :param is_long: whether values are usually days or more, so that ``6m`` may be a mistake for six months.
    """

    name = "duration"

    def __init__(
        self, minimum: str, maximum: str, *, off: str | None = None, needs_unit: bool = False, is_long: bool = False
    ) -> None:
        self._limits = [seconds_from_text(each) or 0 for each in (minimum, maximum)]
        examples = "90m, 1h30m or 30d" if self._limits[1] >= 30 * 86_400 else "90s or 1m30s"
        self._allowed = f"a duration from {minimum} to {maximum}, such as {examples}" + f", or {off}" * bool(off)
        self._off, self._needs_unit, self._is_long = off, needs_unit, is_long

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> int:
        """Return the seconds."""
        text = str(value)
        if text == self._off:
            return 0
        seconds = None if self._needs_unit and is_bare_number(text) else seconds_from_text(text)
        if seconds is None or not self._limits[0] <= seconds <= self._limits[1]:
            self.fail(f"{text!r} is not {self._allowed}", param, ctx)
        _refuse(doubt_about_duration(text, self._is_long), param, ctx)
        return int(seconds)


class Size(click.ParamType):  # type: ignore[type-arg]  # not generic in click 8.2
    """
    A size, converted to bytes.

    :param off: a word that is returned unchanged.
    :param limit: a size that values must stay below, as text.
    :param is_large: whether values are usually megabytes or more, so that a small bare number may be a mistake.
    """

    name = "size"

    def __init__(self, *, off: str | None = None, limit: str | None = None, is_large: bool = False) -> None:
        self._off, self._limit, self._is_large = off, limit and bytes_from_text(limit), is_large
        self._allowed = (
            f"a size{f' below {limit}' * bool(limit)}, such as 10k, 1.5GiB or 2TB" + f", or {off}" * bool(off)
        )

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> int | str:
        """Return the bytes."""
        text = str(value)
        if text == self._off:
            return text
        size = bytes_from_text(text)
        if size is None or (isinstance(self._limit, int) and size >= self._limit):
            self.fail(f"{text!r} is not {self._allowed}", param, ctx)
        _refuse(doubt_about_size(text) if self._is_large else None, param, ctx)
        return size


class Time(click.ParamType):  # type: ignore[type-arg]  # not generic in click 8.2
    """
    A date, a time or an age, converted to UTC. Without a time zone, it is local.

    :param is_long: as for :class:`Duration`.
    """

    name = "time"

    def __init__(self, *, is_long: bool = False) -> None:
        self._is_long = is_long

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> datetime:
        """Return the time."""
        text = str(value)
        try:
            # A bare number can be a date, such as 20260131.
            if is_bare_number(text) or (age := seconds_from_text(text)) is None:
                return datetime.fromisoformat(text.upper()).astimezone(UTC)
            _refuse(doubt_about_duration(text, self._is_long), param, ctx)
            return datetime.now(UTC) - timedelta(seconds=age)
        except ValueError, OverflowError:
            self.fail(
                f"{text!r} is not a time; use 2026-01-31, '2026-01-31 08:15', or an age such as 7d", param, ctx
            )
