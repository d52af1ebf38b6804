"""Finds what an earlier user left under a name, which a new user of that name would inherit."""

from __future__ import annotations

from callfs.errors import ServiceUnavailable
from callfs.fs.accounts.homes import HOMES
from callfs.fs.context import FileContext
from callfs.fs.usage.reader import Accuracy
from callfs.grants import USER
from callfs.metadata.accounts import REMOVED_USERS, USERS
from callfs.metadata.decisions.namespace.grants import SHARED
from callfs.metadata.quotas import NOTHING, user_account
from callfs.metadata.records import SEPARATOR


async def was_used(context: FileContext, name: str) -> bool:
    """
    Return whether a user name has a record, a home, grants, links or files, or was ever removed.

    :raises ServiceUnavailable: the usage totals are not current, so that files could be missed.
    """
    metadata = context.metadata
    if (
        await USERS.read(metadata, name) is not None
        or await REMOVED_USERS.read(metadata, name) is not None
        or await metadata.get(f"{HOMES}/{name}") is not None
        or await SHARED.read_page(metadata, USER + name + SEPARATOR, limit=1)
        or await metadata.list_links(name, (context.now(), b""), 1)
    ):
        return True
    account = user_account(name)
    reading = await context.usage.read(metadata, context.clock, context.now(), [account])
    if reading.accuracy is not Accuracy.CURRENT:
        raise ServiceUnavailable("no account can be created while the server counts its files; try again later")
    return reading.users[account].total != NOTHING
