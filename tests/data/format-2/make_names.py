"""
Writes ``names.json``, the names that commit 0828737 published. It runs against that commit's code::

    git worktree add --detach /tmp/callfs 0828737
    cp tests/data/format-2/make_names.py /tmp/callfs
    (cd /tmp/callfs && python make_names.py) > tests/data/format-2/names.json
"""

import json

from callfs.cli import main
from callfs.config.schema import KINDS
from tests.support.published_names import commands
from tests.test_released_names import routes, source


def choices(kind):
    """Return the values that a setting allows, if it is an enumeration."""
    kind = getattr(kind, "kind", kind)
    return kind.allowed.split(", ") if type(kind).__name__ == "Choice" else []


names = {
    "metrics": source().metrics(),
    "events": source().events(),
    "configuration": {key: choices(kind) for key, kind in KINDS.items()},
    "commands": commands(main),
    "routes": {route: sorted(parameters) for route, parameters in sorted(routes().items())},
}
print(json.dumps(names, indent=1, ensure_ascii=False))
