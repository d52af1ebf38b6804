"""Reads and writes what the store remembers of configured users; see :mod:`callfs.fs.accounts.recognition`."""

import hashlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from itertools import batched

from twisted.logger import Logger

from callfs.account_rules import is_numbered
from callfs.fs.accounts.recognition import (
    Memory,
    Recognition,
    is_new_node,
    numbered_names,
    recognize,
)
from callfs.fs.accounts.registry import Accounts
from callfs.fs.accounts.writer import Write
from callfs.fs.context import FileContext
from callfs.metadata.accounts import REMOVED_USERS, USERS
from callfs.metadata.commands import MAX_RECORD_WRITES, WriteRecords
from callfs.metadata.configured_users import CONFIGURED_USERS, ConfiguredUser
from callfs.metadata.quotas import NOTHING, user_account
from callfs.metadata.records import Stored
from callfs.runtime.recovering import recovering
from callfs.storage.cluster_state import ALIVE_SECONDS
from callfs.storage.context import microseconds

_SALT_BYTES = 16
_ITERATIONS = 30_000

_log = Logger()


@dataclass(frozen=True)
class Plan:
    """
    The changes for one configuration.

    :param stored: the records on which they rest, by name.
    """

    recognition: Recognition
    stored: Mapping[str, Stored[ConfiguredUser]]


def _digest(salt: bytes, key: str) -> bytes:
    # A person may have chosen the key, so a guess must be slow. Each start hashes every key, in about 10 ms.
    # The allocator would keep the memory of scrypt or Argon2, which an idle node otherwise never needs.
    return hashlib.pbkdf2_hmac("sha256", key.encode(), salt, _ITERATIONS, dklen=16)


class ConfiguredUsers:
    """The store's memory of the users in the configuration. One process of each node keeps it up to date."""

    def __init__(self, context: FileContext, accounts: Accounts) -> None:
        self._context = context
        self._accounts = accounts
        self._digest = cache(_digest)

    async def plan(self, named: Mapping[str, Sequence[str]], listed: Sequence[str]) -> Plan:
        """Recognize the users in a configuration, without changing anything. See :func:`recognize`."""
        context, node = self._context, self._context.settings.instance_id
        salt = context.token_bytes(_SALT_BYTES)
        stored = {each.name: each async for each in CONFIGURED_USERS.read_all(context.metadata)}
        records = {name: each.value for name, each in stored.items()}
        if is_new_node(records, node):
            # The keys of these users are unknown, so whoever gets one of the names later is a successor.
            unknown = ConfiguredUser(salt=salt, digests=(), nodes=(), was_absent=False, position=0)
            for name in await self._with_own_accounts():
                records.setdefault(name, unknown)
        nodes = await context.metadata.instances()
        cutoff = context.now() - microseconds(ALIVE_SECONDS)
        memory = Memory(
            records=records,
            node=node,
            registered={each.id for each in nodes},
            active={node, *(each.id for each in nodes if each.root_id is not None or each.last_seen_at >= cutoff)},
            unused_names=await self._unused_names(records, len(listed)),
        )
        return Plan(await context.jobs.run(recognize, memory, named, listed, self._digest, salt), stored)

    @recovering
    async def carry_out(self, plan: Plan) -> None:
        """
        Delete what successors must not inherit, and then write the records. A failed call can be planned again.

        :raises callfs.errors.Conflict: another node has changed a record.
        """
        context, recognition = self._context, plan.recognition
        for name in recognition.successors:
            await self._accounts.forget_configured(name)
            _log.warn(
                "{user} has returned to the configuration with another key, and inherits no stored keys, groups, "
                "quota or links",
                event="user_replaced",
                user=name,
            )
        for name in recognition.gone:
            await self._accounts.suspend_configured(name)
        writes: list[Write] = []
        for name in recognition.dropped:
            if await REMOVED_USERS.read(context.metadata, name) is None:
                writes.append(REMOVED_USERS.create(name, context.now()))
        # The first batch ends a node's first start, after which no key gets a user by position.
        for name, record in sorted(recognition.records.items(), key=lambda item: not is_numbered(item[0])):
            old = plan.stored.get(name)
            writes.append(CONFIGURED_USERS.create(name, record) if old is None else old.replace(record))
        for batch in batched(writes, MAX_RECORD_WRITES, strict=False):
            await context.metadata.apply(WriteRecords(at=context.now(), lock="accounts", writes=batch))

    async def _with_own_accounts(self) -> list[str]:
        """Return the named users in the configuration whose account this node has created."""
        context = self._context
        return [
            each.name
            async for each in USERS.read_all(context.metadata)
            if each.value.configured_on == context.settings.instance_id and not is_numbered(each.name)
        ]

    async def _unused_names(self, records: Mapping[str, ConfiguredUser], count: int) -> list[str]:
        """Return names for new keys. They skip those of users who left before the store remembered any."""
        found: list[str] = []
        candidates = numbered_names(after=records)
        while len(found) < count:
            if not await self._has_traces(name := next(candidates)):
                found.append(name)
        return found

    async def _has_traces(self, name: str) -> bool:
        context, account = self._context, user_account(name)
        if await USERS.read(context.metadata, name) or await REMOVED_USERS.read(context.metadata, name):
            return True
        reading = await context.usage.read(context.metadata, context.clock, context.now(), [account])
        return account in reading.users and reading.users[account].total != NOTHING
