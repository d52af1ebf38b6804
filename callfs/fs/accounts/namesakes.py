"""Warns about the files and grants that stay with a name, and that a later user or group of that name inherits."""

from callfs import paths
from callfs.account_rules import HOMES
from callfs.fs.context import FileContext
from callfs.grants import USER
from callfs.metadata.decisions.namespace.grants import SHARED
from callfs.metadata.history.items import original_path
from callfs.metadata.quotas import user_account
from callfs.metadata.records import SEPARATOR

_MAX_NAMED_DIRECTORIES = 5
_MAX_PATH_BYTES = 150
"""Longer paths are only counted, so that a warning fits into a header."""


async def removal_warning(context: FileContext, subject: str) -> str | None:
    """Return what a removed user or group leaves behind, if anything."""
    kind, _, name = subject.partition(":")
    if holdings := await _holdings(context, subject):
        return f"a new {kind} named {name} would inherit {holdings}"
    return None


async def inheritance_warning(context: FileContext, subject: str) -> str | None:
    """Return what a user or group that is about to be added inherits, if anything."""
    kind, _, name = subject.partition(":")
    if holdings := await _holdings(context, subject):
        return f"the {kind} name {name} was used before, and inherits {holdings}"
    return None


async def _holdings(context: FileContext, subject: str) -> str:
    parts, name = [], subject.partition(":")[2]
    if subject.startswith(USER):
        home = await context.metadata.get(paths.join(HOMES, name))
        if home is not None and home.owner == name:
            parts.append(f"the home {home.path}")
        account = user_account(name)
        reading = await context.usage.read(context.metadata, context.clock, context.now(), [account])
        if account in reading.users and reading.users[account].total.files:
            parts.append(f"the files of {name}")
    if directories := await _granted_directories(context, subject):
        named = [each for each in directories if len(each.encode()) <= _MAX_PATH_BYTES][:_MAX_NAMED_DIRECTORIES]
        if len(named) < len(directories):
            named.append(f"{len(directories) - len(named)} more")
        parts.append(f"the grants on {', '.join(named)}")
    if not parts:
        return ""
    advice = "'callfs revoke' ends a grant"
    if subject.startswith(USER):
        advice = f"'callfs access --user {name}' lists the grants, and 'callfs revoke' ends them"
    return f"{' and '.join(parts)}; {advice}"


async def _granted_directories(context: FileContext, subject: str) -> list[str]:
    metadata, found = context.metadata, []
    async for record in SHARED.read_all(metadata, subject + SEPARATOR):
        directory = await metadata.get_by_id(record.name.rpartition(SEPARATOR)[2])
        if directory is None or not directory.path.startswith(paths.ROOT):
            continue
        if not paths.is_hidden(directory.path):
            found.append(directory.path)
        elif (chain := await metadata.get_chain(directory.path))[-1].id == directory.id:
            found.append(f"{original_path(chain)} (in the trash)")
    return sorted(found)
