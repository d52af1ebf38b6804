"""
Makes ``names.json``, the names that commit 365c1c3 has published, with its code::

    git worktree add --detach /tmp/callfs 365c1c3
    PYTHONPATH=/tmp/callfs python tests/data/format-1/make_names.py
"""

from __future__ import annotations

import importlib
import json
import pkgutil
import sys
from pathlib import Path

import callfs
import callfs.web
from callfs.cli import main
from callfs.config.schema import KINDS
from callfs.config.texts import Choice
from callfs.web.openapi import DESCRIBED
from callfs.web.routes import entries_of

HERE = Path(__file__).parent
sys.path.insert(0, str(HERE.parents[1] / "support"))
published_names = importlib.import_module("published_names")


def routes() -> dict[str, list[str]]:
    """Every method and pattern, with its headers and query parameters."""
    found = set(DESCRIBED)
    for module in pkgutil.iter_modules(callfs.web.__path__, "callfs.web."):
        for member in vars(importlib.import_module(module.name)).values():
            if isinstance(member, type):
                found |= {(row.pattern, method) for row in entries_of(member).values() for method in row.methods}
    return {
        f"{method} {pattern}": sorted(
            f"{each['in']} {each['name']}"
            for each in (DESCRIBED[pattern, method].parameters if (pattern, method) in DESCRIBED else ())
            if each["in"] != "path"
        )
        for pattern, method in sorted(found)
    }


def choices(kind: object) -> list[str]:
    """The words that an option allows, if it is one of a few."""
    kind = getattr(kind, "kind", kind)
    return kind.allowed.split(", ") if isinstance(kind, Choice) else []


source = published_names.Source(Path(callfs.__file__).parent)
names = {
    "metrics": source.metrics(),
    "events": source.events(),
    "configuration": {key: choices(kind) for key, kind in KINDS.items()},
    "commands": published_names.commands(main),
    "routes": routes(),
}
(HERE / "names.json").write_text(json.dumps(names, indent=1, ensure_ascii=False) + "\n")
