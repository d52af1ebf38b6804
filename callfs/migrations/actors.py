"""Tells the applications from the persons in the history of an old store, which did not record the difference."""

from msgspec.structs import replace

from callfs.fs.devices import find_key
from callfs.metadata.accounts import Key, is_session
from callfs.metadata.history.authors import CONFIGURED, Actor
from callfs.metadata.interfaces import IMetadataStore


async def convert_actor(metadata: IMetadataStore, actor: Actor) -> Actor:
    """
    Return an actor of format 7 with its kind, unless its key is gone.

    A key in the configuration may have signed S3 requests, and a job may have applied a lifecycle rule. Both count
    as applications. Their history then gives way as it did before, and no working program runs out of space.
    """
    if actor.credential in (CONFIGURED, "job"):
        return replace(actor, is_application=True)
    if is_session(actor.credential):
        return replace(actor, is_application=False)
    key = await find_key(metadata, actor.credential)
    return replace(actor, is_application=key.is_for_application) if isinstance(key, Key) else actor
