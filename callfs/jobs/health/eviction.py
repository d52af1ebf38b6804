"""The check of the Redis server's eviction policy, which can change while the nodes run."""

from collections.abc import Awaitable, Callable

from callfs.errors import MetadataUnavailable
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, Verdict, warning

SUBJECT = about(Kind.METADATA_STORE, "redis")

ReadPolicy = Callable[[], Awaitable[str | None]]
"""Returns the policy by which the server evicts keys, or ``None`` if it never does."""


async def check_eviction(read_policy: ReadPolicy) -> list[Finding]:
    """Report a server that evicts keys."""
    try:
        policy = await read_policy()
    except MetadataUnavailable:
        return []  # the check of the store reports this
    if policy is None:
        return []
    text = f"Redis evicts keys when its memory is full (maxmemory-policy {policy})"
    step = "run redis-cli CONFIG SET maxmemory-policy noeviction, then redis-cli CONFIG REWRITE"
    if policy.startswith("allkeys"):
        return [Finding(Code.REDIS_EVICTION, SUBJECT, f"{text}, which would lose files", step, Verdict.AT_RISK)]
    return [
        warning(
            Code.REDIS_EVICTION, SUBJECT, f"{text}, including those that record whether a change was applied", step
        )
    ]
