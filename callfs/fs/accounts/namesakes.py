"""Keeps a new user or group from inheriting by accident the files and grants that stay with a name."""

from callfs import paths
from callfs.account_rules import HOMES
from callfs.errors import Conflict, ServiceUnavailable
from callfs.fs.context import FileContext
from callfs.fs.usage.reader import Accuracy
from callfs.grants import USER
from callfs.metadata.accounts import REMOVED_USERS, USERS
from callfs.metadata.configured_users import CONFIGURED_USERS
from callfs.metadata.decisions.namespace.grants import SHARED
from callfs.metadata.history.items import original_path
from callfs.metadata.quotas import NOTHING, user_account
from callfs.metadata.records import SEPARATOR

_MAX_NAMED_DIRECTORIES = 5
_MAX_PATH_BYTES = 150
"""Longer paths are only counted, so that a warning fits into a header."""


async def check_unused(context: FileContext, subject: str) -> None:
    """
    Check that a new user or group would take over nothing with its name.

    A removed group leaves only grants, so its name is free once they are revoked. A user's name never is, because
    the history also knows its owners by name.

    :raises Conflict: the name was used before.
    :raises ServiceUnavailable: the usage totals are not current, so that a user's files could be missed.
    """
    kind, _, name = subject.partition(":")
    has_grants = bool(await SHARED.read_page(context.metadata, subject + SEPARATOR, limit=1))
    if not has_grants and not (subject.startswith(USER) and await _was_user(context, name)):
        return
    problem = f"the {kind} name {name} was used before"
    if holdings := await _holdings(context, subject):
        problem += f", and a new {kind} would inherit {holdings}"
    who = "person" if subject.startswith(USER) else "group"
    raise Conflict(
        f"{problem}. Choose another name. If the same {who} returns, add --reuse-name (in the API, reuse_name)",
        name_was_used=True,
        inherits=holdings,
    )


async def removal_warning(context: FileContext, subject: str) -> str | None:
    """Return what a removed user or group leaves behind, if anything."""
    kind, _, name = subject.partition(":")
    if holdings := await _holdings(context, subject):
        return f"the {kind} name {name} keeps {holdings}; {_revoke_advice(subject)}"
    return None


async def inheritance_warning(context: FileContext, subject: str) -> str | None:
    """Return what a user or group that is about to be added inherits, if anything."""
    kind, _, name = subject.partition(":")
    if holdings := await _holdings(context, subject):
        return f"the {kind} name {name} was used before, and inherits {holdings}; {_revoke_advice(subject)}"
    return None


async def _was_user(context: FileContext, name: str) -> bool:
    """Return whether a user name has a record, a home, links or files, or was ever removed."""
    metadata = context.metadata
    if (
        await USERS.read(metadata, name) is not None
        or await REMOVED_USERS.read(metadata, name) is not None
        or await CONFIGURED_USERS.read(metadata, name) is not None
        or await _owns_home(context, name)
        or await metadata.list_links(name, (context.credential_time(), b""), 1)
    ):
        return True
    account = user_account(name)
    reading = await context.usage.read(metadata, context.clock, context.now(), [account])
    if reading.accuracy is not Accuracy.CURRENT:
        raise ServiceUnavailable("no account can be created while the server counts its files; try again later")
    return reading.users[account].total != NOTHING


async def _owns_home(context: FileContext, name: str) -> bool:
    home = await context.metadata.get(paths.join(HOMES, name))
    return home is not None and home.owner == name


def _revoke_advice(subject: str) -> str:
    if subject.startswith(USER):
        return (
            f"'callfs access --user {subject.removeprefix(USER)}' lists the grants, and 'callfs revoke' ends them"
        )
    return "'callfs revoke' ends a grant"


async def _holdings(context: FileContext, subject: str) -> str:
    parts, name = [], subject.partition(":")[2]
    if subject.startswith(USER):
        if await _owns_home(context, name):
            parts.append(f"the home {paths.join(HOMES, name)}")
        account = user_account(name)
        reading = await context.usage.read(context.metadata, context.clock, context.now(), [account])
        if account in reading.users and reading.users[account].total.files:
            parts.append(f"the files of {name}")
    if directories := await _granted_directories(context, subject):
        named = [each for each in directories if len(each.encode()) <= _MAX_PATH_BYTES][:_MAX_NAMED_DIRECTORIES]
        if len(named) < len(directories):
            named.append(f"{len(directories) - len(named)} more")
        parts.append(f"the grants on {', '.join(named)}")
    return " and ".join(parts)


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
