"""What is kept out of the log, and what isn't."""

import ast
from collections.abc import Iterator
from pathlib import Path

import callfs
from callfs.telemetry.redaction import is_secret_field


def _events() -> Iterator[tuple[str, list[str]]]:
    """Every event that the program logs, with the names of its fields."""
    for path in Path(callfs.__file__).parent.rglob("*.py"):
        if "event=" not in (source := path.read_text()):
            continue
        for node in ast.walk(ast.parse(source)):
            if not isinstance(node, ast.Call):
                continue
            fields = {keyword.arg: keyword.value for keyword in node.keywords if keyword.arg}
            event = fields.get("event")
            if isinstance(event, ast.Constant):
                yield str(event.value), list(fields)


def test_own_fields_are_seen() -> None:
    """No event has a field that is hidden for its name: the operator would miss what the event is about."""
    events = list(_events())
    assert len(events) > 50
    assert [(event, name) for event, fields in events for name in fields if is_secret_field(name)] == []
