"""
Factories for components whose guards permit everything, unless the test passes its own.

The product has no such defaults, so that it cannot lose a guard by omitting an argument.
"""

from functools import partial

from msgspec import msgpack
from twisted.internet import reactor
from twisted.internet.defer import succeed
from twisted.internet.task import Clock

from callfs.auth.authenticator import Authenticator
from callfs.auth.rate_limit import RateLimiter
from callfs.auth.root_password import RootPassword
from callfs.encryption.keys import Keyring
from callfs.fs.accounts.lookups import KeyLookups
from callfs.fs.context import FileContext, LinkLifetime
from callfs.fs.policies import Policies
from callfs.fs.users import Users
from callfs.jobs.heartbeat import Heartbeat
from callfs.jobs.maintenance.janitor import Janitor
from callfs.jobs.maintenance.orphans import Sweep
from callfs.jobs.purge.early_purge import EarlyPurge
from callfs.jobs.purge.space_requests import Resource, SpaceRequest, SpaceRequests, Verdict
from callfs.metadata.export.copy_store import export_metadata as _export_metadata
from callfs.metadata.history.policy import MAX_KEEP
from callfs.metadata.raft.state_machine import MetadataState
from callfs.model import MAX_LINK_SECONDS
from callfs.runtime.fair_queue import Queues
from callfs.runtime.periodic_job import LeaseState
from callfs.runtime.threads import SynchronousRunner
from callfs.storage.alarms import Alarms
from callfs.storage.context import QuotaSettings, StorageContext, disk_is_present, never_rewound
from callfs.storage.sidecar_builds import SidecarBuilds, stored_checksums
from callfs.storage.upload_slots import LocalSlots
from callfs.web.internal.blobs import InternalBlobResource
from tests.support.memory import transfer_memory


def _storage_guards():
    return {
        "is_rewound": never_rewound,
        "may_delete_objects": lambda: succeed(True),
        "has_disk": disk_is_present,
        "lower_bound": None,
        "credential_clock": None,
        "quotas": QuotaSettings(),
        "keys": Keyring(),
        "maintenance": LeaseState(),
        "memory": transfer_memory(),
        "s3_upload_slots": LocalSlots(Queues(Clock())),
    }


def storage_context(**parts):
    return StorageContext(**_storage_guards() | parts)


def file_context(**parts):
    guards = {
        "users": Users((), None, parts["now"]),
        "link_lifetime": LinkLifetime(MAX_LINK_SECONDS),
        "queues": Queues(parts["clock"]),
        "has_inline_space": lambda: True,
    }
    return FileContext(**_storage_guards() | guards | parts)


def janitor(**parts):
    guards = {
        "is_rewound": never_rewound,
        "may_delete_objects": lambda: succeed(True),
        "held_from": None,
        "earliest": parts["now"],
        "alarms": Alarms(),
        "lease": LeaseState(),
    }
    return Janitor(**guards | parts)


def sweep(kind=Sweep, **parts):
    return kind(**{"earliest": parts["now"], "alarms": Alarms()} | parts)


def free_no_space(request):
    """Stand in for the early purge of a store that has its headroom, but nothing to purge."""
    is_check = msgpack.decode(request, type=SpaceRequest).resource is Resource.HEADROOM_CHECK
    return succeed((Verdict.GRANTED if is_check else Verdict.REFUSED).value)


def space_requests(request, clock, timeout_seconds):
    return SpaceRequests(request, clock, timeout_seconds)


def metadata_state(directory, **parts):
    return MetadataState(directory, keys=Keyring(), on_damaged_content=lambda blob_ids: None, **parts)


def authenticator(keys, now=lambda: 0, seconds=lambda: 0.0, **parts):
    users, limit = parts.get("users") or Users((), None, now), RateLimiter(10**9, 10**9)
    guards = {
        "users": users,
        "lookups": KeyLookups(users, None),
        "limit": limit,
        "root": RootPassword(limit, RateLimiter, seconds),
    }
    return Authenticator(keys, now, seconds=seconds, **guards | parts)


def blob_resource(backend, instance_id, wait_seconds=5.0):
    builds = SidecarBuilds()

    async def checksums_of(backend, blob):
        stored = await stored_checksums(backend, blob)
        return stored or await builds.build(backend, blob, SynchronousRunner(), reactor, wait_seconds)

    return InternalBlobResource(
        backend, instance_id, checksums_of=checksums_of, is_fenced=lambda backend, blob_id: succeed(False)
    )


early_purge = partial(
    EarlyPurge,
    shrink_read_cache=lambda size: succeed(False),
    release_caches=lambda is_urgent: succeed(None),
    is_tiering=lambda: False,
)
export_metadata = partial(_export_metadata, observe=None, check_encryption=lambda encryption: None)
heartbeat = partial(Heartbeat, has_data_directory=None, may_be_behind=lambda: False)
policies = partial(Policies, max_keep=MAX_KEEP)
