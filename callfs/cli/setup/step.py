"""The unit of the plans of ``callfs setup``."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass


@dataclass(frozen=True)
class Step:
    """One change. ``text`` describes it in the imperative."""

    text: str
    run: Callable[[], object]
