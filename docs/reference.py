"""
Generates the command, metric and route references from the source code on every Sphinx build.

``python docs/reference.py DIRECTORY`` appends them to the stub pages in a copy of ``docs``, for use without Sphinx.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import click

import callfs
from callfs.cli import FULL_HELP, main
from callfs.daemon.tls import certificate_watch
from callfs.web.rest.openapi import document
from tests.support.published_names import Source
from tests.support.route_table import described_routes


def contexts(
    command: click.Command = main, name: str = "callfs", parent: click.Context | None = None
) -> Iterator[click.Context]:
    """Yield the context of a command and of all its subcommands."""
    context = click.Context(command, info_name=name, parent=parent, terminal_width=100, max_content_width=100)
    context.meta[FULL_HELP] = True
    yield context
    if isinstance(command, click.Group):
        for each in command.list_commands(context):
            found = command.get_command(context, each)
            assert found is not None
            yield from contexts(found, each, context)


def commands() -> Iterator[str]:
    """Yield the ``--help`` output of every command."""
    for context in contexts():
        yield from (context.command_path, "-" * len(context.command_path), "", ".. code-block:: text", "")
        yield from (f"    {line}" for line in context.get_help().splitlines())
        yield ""


def metrics() -> Iterator[str]:
    """Yield every metric with its labels and description."""
    watched = (certificate_watch.RAFT, certificate_watch.SERVER, certificate_watch.PEERS)
    known = Source(Path(callfs.__file__).parent).described_metrics()
    known |= {each.metric: (f"When {each.subject.rstrip(',')} expires.", []) for each in watched}
    for name, (text, labels) in sorted(known.items()):
        yield f"``{name}``" + (f" ({', '.join(labels)})" if labels else "")
        yield f"    {text}"


def routes() -> Iterator[str]:
    """Yield every API operation with its parameters and responses."""
    described = document(described_routes(), "")
    errors = described["components"]["responses"]
    for path, methods in described["paths"].items():
        for method, operation in methods.items():
            heading = f"{method.upper()} {path}"
            yield from (
                heading,
                "-" * len(heading),
                "",
                f"{operation['summary']}.",
                operation.get("description", ""),
                "",
            )
            for each in operation.get("parameters", ()):
                yield from (f"``{each['name']}`` ({each['in']})", f"    {each.get('description') or 'See above.'}")
            yield ""
            for status, response in operation["responses"].items():
                yield from (f"{status}", f"    {response.get('description') or errors[status]['description']}")
            yield ""


PAGES: dict[str, Callable[[], Iterator[str]]] = {
    "reference/cli": commands,
    "reference/metrics": metrics,
    "reference/routes": routes,
}


def complete(_: object, page: str, source: list[str]) -> None:
    """Append the generated reference to a stub page. Sphinx calls this for every page it reads."""
    if page in PAGES:
        source[0] += "\n" + "\n".join(PAGES[page]()) + "\n"


if __name__ == "__main__":
    for name in PAGES:
        path = Path(sys.argv[1]) / f"{name}.rst"
        text = [path.read_text()]
        complete(None, name, text)
        path.write_text(text[0])
