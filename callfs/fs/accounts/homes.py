"""The home directories of stored users."""

from __future__ import annotations

from callfs.fs.context import FileContext


async def create_home(context: FileContext, name: str) -> tuple[str | None, str | None]:
    """Create a user's home. Return its path and ``None``, or ``None`` and the reason why there is none."""
    return None, "no home directory was created"
