"""
The indexes that only make lists faster. They are not part of a schema version, and a store works without them.

An index is created if its name is missing, so a changed definition needs a new name.
"""

from collections.abc import Callable, Mapping

from callfs.metadata.history.items import HIDDEN_DIRECTORIES, Kind
from callfs.metadata.selections import Selection
from callfs.metadata.system_attributes import HISTORY_POLICY, QUOTA, SHARING, STORAGE_POLICY
from callfs.permissions import OTHERS_MAY_READ

_POLICY_WORDS = (STORAGE_POLICY, HISTORY_POLICY, QUOTA, SHARING, "others_may_create")
"""These must match the condition of the stored index, or else SQLite refuses the query."""


def conditions(id_literal: Callable[[str], str], position: str) -> dict[Selection, str]:
    """
    Return the condition on an inode's row for each selection.

    They search the text of the headers. That can match too much, but unlike parsing JSON, it cannot fail a write.

    :param position: the name of the SQL function that returns where a substring starts.
    """

    def mentions(*words: str) -> str:
        tests = " OR ".join(f"{position}(headers, '{word}') > 0" for word in words)
        return f"({tests})"

    is_item = f"parent_id IN ({', '.join(map(id_literal, HIDDEN_DIRECTORIES.values()))})"
    return {
        Selection.TRASH: f"{is_item} AND {mentions(Kind.DELETED.value, Kind.REPLACED.value)}",
        Selection.VERSIONS: f"{is_item} AND {mentions(Kind.OVERWRITTEN.value)}",
        Selection.PRIVATE_DIRECTORIES: f"is_directory AND mode & {OTHERS_MAY_READ} = 0",
        Selection.POLICIES: f"is_directory AND {mentions(*_POLICY_WORDS)}",
    }


def index_of(selection: Selection) -> str:
    """Return the name of a selection's index."""
    return f"inodes_of_{selection.value}"


def definitions(by_selection: Mapping[Selection, str]) -> dict[str, str]:
    """Return the part of ``CREATE INDEX`` that follows each name, given the result of :func:`conditions`."""
    found = {index_of(each): f"ON inodes (owner) WHERE {condition}" for each, condition in by_selection.items()}
    return {"links_by_creator": "ON links (created_by, expires_at, token_hash)", **found}
