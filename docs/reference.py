"""
Generates the command, metric, finding and route references from the source on every Sphinx build.

``python docs/reference.py DIRECTORY`` appends them to the stub pages in a copy of ``docs``, for use without Sphinx.
"""

import json
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import click

import callfs
from callfs.cli import FULL_HELP, main
from callfs.daemon.tls import certificate_watch
from callfs.storage.finding_codes import Code, Kind
from callfs.web.rest.openapi import document
from tests.support.published_names import Source
from tests.support.route_table import described_routes

LIMITS = ("minimum", "maximum", "maxLength", "maxItems", "default")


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


def findings() -> Iterator[str]:
    """Yield a table of the codes of health findings, and the kinds of their subjects."""
    yield from (".. list-table::", "")
    for code in Code:
        yield from (f"   * - ``{code}``", f"     - {code.meaning}")
    yield from ("", f"The kinds are {', '.join(f'``{kind}``' for kind in sorted(Kind))}.")


def type_text(schema: dict[str, Any]) -> str:
    """Return the type of a JSON schema, with its values, bounds and default."""
    if "$ref" in schema:
        name = schema["$ref"].rpartition("/")[2]
        text = f":ref:`{name} <schema-{name}>`"
    elif "anyOf" in schema:
        text = " or ".join(map(type_text, schema["anyOf"]))
    elif "enum" in schema:
        text = " or ".join(f"``{json.dumps(value)}``" for value in schema["enum"])
    elif schema.get("items"):
        text = f"array of {type_text(schema['items'])}"
    elif isinstance(schema.get("additionalProperties"), dict):
        text = f"map of {type_text(schema['additionalProperties'])}"
    else:
        text = schema.get("type", "any")
    limits = [f"{key} ``{json.dumps(schema[key])}``" for key in LIMITS if schema.get(key) is not None]
    return f"{text} ({', '.join(limits)})" if limits else text


def fields(schema: dict[str, Any], indent: str = "") -> Iterator[str]:
    """Yield the fields of a JSON schema as a list, with those of unnamed objects nested."""
    for part in (*schema.get("anyOf", ()), schema.get("items")):
        if part:
            yield from fields(part, indent)
    for name, field in schema.get("properties", {}).items():
        required = ", required" if name in schema.get("required", ()) else ""
        yield from (f"{indent}- ``{name}``: {type_text(field)}{required}. {field.get('description', '')}", "")
        yield from fields(field, indent + "  ")


def json_body(message: dict[str, Any], indent: str = "") -> Iterator[str]:
    """Yield the description of the JSON body of a request or response, if it has one."""
    if schema := message.get("content", {}).get("application/json", {}).get("schema"):
        yield from ("", f"{indent}JSON body: {type_text(schema)}.", "")
        yield from fields(schema, indent)


def routes() -> Iterator[str]:
    """Yield every API operation with its parameters and responses, and then the JSON objects."""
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
                yield f"``{each['name']}`` ({each['in']}): {type_text(each['schema'])}"
                yield f"    {each.get('description') or 'See above.'}"
            yield from json_body(operation.get("requestBody", {}))
            yield ""
            for status, response in operation["responses"].items():
                yield from (f"{status}", f"    {response.get('description') or errors[status]['description']}")
                yield from json_body(response, "    ")
            yield ""
    yield from ("JSON objects", "------------", "")
    for name, schema in described["components"]["schemas"].items():
        yield from (f".. _schema-{name}:", "", name, "~" * len(name), "", schema.get("description", ""), "")
        yield from (type_text(schema), "") if "enum" in schema else fields(schema)
    yield from ("Response headers", "----------------", "")
    for name, header in described["components"]["headers"].items():
        yield from (f"``{name}``: {type_text(header['schema'])}", f"    {header['description']}")


PAGES: dict[str, Callable[[], Iterator[str]]] = {
    "reference/cli": commands,
    "reference/errors": findings,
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
