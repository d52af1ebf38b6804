"""Asks on the terminal, and keeps the typed answers as the defaults of the next attempt."""

import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import click
import msgspec

from callfs.cli.files.common import printable
from callfs.cli.files.failures import UsageFailure
from callfs.cli.setup.checks import WrongAnswer
from callfs.runtime.durable_files import replace_durably

NONE = "none"
_KEPT = Path("/run/callfs-setup.answers")
"""The valid answers of an attempt that has not succeeded, by question. Secrets are asked for elsewhere."""


class Prompter:
    """
    The source of answers.

    An option answers a question. Otherwise the terminal does, with the kept or the present value as its default.
    Without a terminal, or with ``--yes``, the present value is used, so a kept answer never takes effect unseen.

    :ivar is_interactive: whether questions that have a present value are asked too.
    """

    def __init__(self, yes: bool, is_dry_run: bool) -> None:
        self.has_terminal = sys.stdin.isatty()
        self.is_interactive = self.has_terminal and not yes
        self._is_dry_run = is_dry_run
        self._kept: dict[str, str] = {}
        with suppress(OSError, ValueError, msgspec.DecodeError):
            self._kept = msgspec.json.decode(_KEPT.read_bytes(), type=dict[str, str])
        if self._kept and self.is_interactive:
            click.echo("The defaults are your answers from the last attempt, except for secrets.", err=True)

    def ask[T](
        self, question: str, option: str, given: str | None, present: str | None, check: Callable[[str], T]
    ) -> T:
        """
        Return the checked answer to a question.

        :raises UsageFailure: the option is wrong, or there is no answer.
        """
        if given is not None:
            return check(given)
        if present is not None and not self.is_interactive:
            return check(present)
        if not self.has_terminal:
            raise UsageFailure(f"there is no terminal to ask on; specify {option}")

        def attempt() -> T:
            text = click.prompt(question, default=self._kept.get(question, present), err=True).strip()
            answer = check(text)
            if "@" not in text.partition("://")[2]:  # such a URL may have a password
                self._keep(question, text)
            return answer

        return until_valid(attempt)

    def confirm(self, question: str, default: bool = False) -> bool:
        """Ask for yes or no on the terminal."""
        if question in self._kept:
            default = self._kept[question] == "yes"
        answer = click.confirm(question, default=default, err=True)
        self._keep(question, "yes" if answer else "no")
        return answer

    def _keep(self, question: str, text: str) -> None:
        if text.isprintable() and not self._is_dry_run:
            self._kept[question] = text
            replace_durably(_KEPT, msgspec.json.encode(self._kept))

    def forget(self) -> None:
        """Delete the kept answers."""
        _KEPT.unlink(missing_ok=True)


def until_valid[T](ask: Callable[[], T]) -> T:
    """Repeat a question until its answer is not wrong."""
    while True:
        try:
            return ask()
        except WrongAnswer as error:
            complain(error)


def complain(error: WrongAnswer) -> None:
    """Show why a question is asked again."""
    click.echo(f"Error: {printable(str(error))}", err=True)
