"""The values of the methods for the state of a two-way sync."""

from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True, kw_only=True)
class SyncState:
    """
    The progress of a sync into a directory.

    :ivar session: identifies the process that saved the state.
    :ivar source: the source, for display.
    :ivar store_id: the ID of the source's store, if it reports one.
    :ivar cursor: the position in the source's change feed.
    :ivar checkpoint: the work that remains up to the cursor. Other users get an empty string, because it has names.
    :ivar is_watching: whether the process follows the source, so that the server's status reports the lag.
    :ivar lag_seconds: the time since the directory had all changes of the source, or ``None`` if it is unknown.
    :ivar problem: why the sync is behind, if it is.
    :ivar needs_action: whether the problem is more than an outage.
    :ivar excludes: the patterns of the entries that the sync leaves out. Other users get an empty list.
    :ivar has_hidden_excludes: whether there are patterns, but they are another user's. It is ignored when saving.
    """

    session: str
    source: str
    store_id: str | None
    cursor: str
    checkpoint: str = ""
    is_watching: bool = False
    lag_seconds: float | None = None
    problem: str = ""
    needs_action: bool = False
    excludes: list[str] = field(default_factory=list)
    has_hidden_excludes: bool = False
