"""The SSH host keys that all nodes share. They are generated on first use and kept in the metadata store."""

from collections.abc import Callable
from contextlib import suppress

from callfs.errors import Conflict
from callfs.fs.context import FileContext
from callfs.metadata.commands import WriteRecords
from callfs.metadata.records import RecordKind

HOST_KEYS = RecordKind("host-key", list[bytes])
_NAME = "ssh"


async def stored_host_keys(context: FileContext, generate: Callable[[], list[bytes]]) -> list[bytes]:
    """
    Return the private keys. If several processes find none at the same time, they all get the same ones.

    :param generate: returns new keys. It runs in a thread.
    """
    while (stored := await HOST_KEYS.read(context.metadata, _NAME)) is None:
        creation = HOST_KEYS.create(_NAME, await context.jobs.run(generate))
        with suppress(Conflict):
            await context.metadata.apply(WriteRecords(at=context.now(), lock="host-key", writes=(creation,)))
    return stored.value
