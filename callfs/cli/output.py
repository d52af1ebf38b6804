"""Formatting of tables, sizes and progress. Progress is a bar on a terminal, and otherwise a periodic line."""

import sys
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import click

from callfs.runtime.quantities import count_text, size_text

__all__ = ["Progress", "count_text", "optional_size", "os_error_text", "show_progress", "size_text", "table"]

LINE_INTERVAL_SECONDS = 5.0
"""The interval between progress lines when the output is not a terminal."""


def table(headers: Sequence[str], rows: Sequence[Sequence[str]], right: Collection[int] = ()) -> list[str]:
    """
    Align rows in columns, one line per row. Unprintable characters are replaced, so a cell cannot break its line.

    :param right: the zero-based indexes of the right-aligned columns.
    """
    cells = [[_printable(cell) for cell in row] for row in (headers, *rows)]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    return [
        "  ".join(
            cell.rjust(width) if number in right else cell.ljust(width)
            for number, (cell, width) in enumerate(zip(row, widths, strict=True))
        ).rstrip()
        for row in cells
    ]


def optional_size(size: int | None) -> str:
    """Format a size that may be unknown."""
    return "-" if size is None else size_text(size)


def os_error_text(error: OSError) -> str:
    """Format an error on a file or on the command's own output."""
    return f"{error.filename or 'the output'}: {error.strerror}"


def _printable(text: str) -> str:
    return "".join(character if character.isprintable() else "?" for character in text)


class Progress:
    """
    A progress display on standard error for a known number of steps.

    :param bar: a click progress bar, which is hidden if there is no terminal.
    :param lines: whether to print lines instead of updating the bar.
    :param seconds: a monotonic clock.
    """

    def __init__(self, bar: Any, label: str, total: int, lines: bool, seconds: Callable[[], float]) -> None:
        self._bar = bar
        self._label = label
        self._total = total
        self._lines = lines
        self._seconds = seconds
        self._done = 0
        self._printed_at = seconds()

    def step(self, count: int, detail: str = "") -> None:
        """
        Record completed steps.

        :param detail: additional status text for the progress line.
        """
        self._done += count
        if not self._lines:
            self._bar.update(count)
        elif self._seconds() - self._printed_at >= LINE_INTERVAL_SECONDS:
            self._printed_at = self._seconds()
            line = f"{self._label}: {self._done} of {max(self._total, self._done)}"
            click.echo(f"{line}, {detail}" if detail else line, err=True)


@contextmanager
def show_progress(label: str, total: int, seconds: Callable[[], float]) -> Iterator[Progress]:
    """
    Show progress for the duration of a block.

    :param total: the expected number of steps. The actual number may differ.
    """
    lines = not sys.stderr.isatty()
    with click.progressbar(length=max(total, 1), label=label, file=sys.stderr, show_pos=True, hidden=lines) as bar:
        yield Progress(bar, label, total, lines, seconds)
