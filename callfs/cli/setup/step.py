"""The unit of the plans of ``callfs setup``."""

from collections.abc import Callable
from dataclasses import dataclass


@dataclass(frozen=True)
class Step:
    """One change. ``text`` describes it in the imperative."""

    text: str
    run: Callable[[], object]
