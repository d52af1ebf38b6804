"""
Writes ``names.json``, the names that release 0.3.0 (commit 8672942f) published.

The script ran in the commit that added it, whose ``callfs`` package is that of the release::

    PYTHONPATH=. python tests/data/format-3/make_names.py
"""

import json
from pathlib import Path

from callfs import client
from callfs.cli import main
from callfs.config.schema import VALUE_TYPES
from tests.support.published_names import classes, commands
from tests.test_released_names import routes, s3_operations, source


def choices(value_type):
    """Return the values that a setting allows, if it is an enumeration or wraps one."""
    for each in (value_type, *vars(value_type).values()):
        if type(each).__name__ == "Choice":
            return each.allowed.split(", ")
    return []


names = {
    "metrics": source().metrics(),
    "events": source().events(),
    "configuration": {key: choices(value_type) for key, value_type in VALUE_TYPES.items()},
    "commands": commands(main),
    "routes": {route: sorted(parameters) for route, parameters in sorted(routes().items())},
    "s3": {request: sorted(parameters) for request, parameters in sorted(s3_operations().items())},
    "client": classes(client),
}
Path(__file__).with_name("names.json").write_text(json.dumps(names, indent=1, ensure_ascii=False) + "\n")
