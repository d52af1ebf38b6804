"""Construction of the change feed, the webhooks, and the background jobs that read the feed."""

from __future__ import annotations

import secrets
from dataclasses import dataclass
from typing import Any

from twisted.internet.defer import Deferred, gatherResults

from callfs.config.schema import Config
from callfs.daemon.process import CLOCK, wall_clock
from callfs.daemon.settings import encode_secrets
from callfs.fs.changes.feed import ChangeFeed
from callfs.fs.webhooks.addresses import AddressGuard
from callfs.fs.webhooks.registry import Webhooks
from callfs.fs.webhooks.sender import Sender
from callfs.jobs.feed_trimming import MAX_BYTES, MAX_ENTRIES, MAX_REDIS_BYTES, MAX_REDIS_ENTRIES, FeedTrimmer
from callfs.jobs.usage import UsageJob
from callfs.jobs.webhooks.delivery import DeliveryContext
from callfs.jobs.webhooks.dispatcher import Dispatcher
from callfs.metadata.interfaces import IMetadataStore
from callfs.telemetry.metrics import Metrics
from callfs.web.semantics.dates import rfc3339


@dataclass(frozen=True)
class ChangeServices:
    """The components that read the change feed. Every process serves ``feed``, and the main one runs the jobs."""

    feed: ChangeFeed
    webhooks: Webhooks
    sender: Sender
    dispatcher: Dispatcher
    trimmer: FeedTrimmer
    usage: UsageJob

    def start(self) -> None:
        """Start the background jobs."""
        self.trimmer.startService()
        self.dispatcher.startService()
        self.usage.startService()

    def reload(self, config: Config) -> None:
        """Apply the secrets and the allowed networks of a configuration."""
        self.sender.masters = _master_secrets(config)
        self.sender.guard.allowed_networks = config.webhooks.allowed_networks

    def stop(self) -> Deferred[None]:
        """End all long polls and deliveries immediately. The result fires once the jobs have ended."""
        jobs = [self.dispatcher.stopService(), self.trimmer.stopService(), self.usage.stopService()]
        self.feed.stop()
        return gatherResults(jobs, consumeErrors=True).addCallback(lambda _: None)


def build_change_services(config: Config, reactor: Any, store: IMetadataStore, metrics: Metrics) -> ChangeServices:
    """Build the components without starting anything."""
    feed = ChangeFeed(store, reactor)
    guard = AddressGuard(reactor, config.webhooks.allowed_networks)
    sender = Sender(reactor, guard, _master_secrets(config), CLOCK.likeliest, rfc3339)
    context = DeliveryContext(
        instance_id=config.instance_discovery.instance_id,
        metadata=store,
        feed=feed,
        sender=sender,
        now=wall_clock,
        clock=reactor,
        metrics=metrics,
    )
    dispatcher = Dispatcher(context)
    is_redis = config.metadata_store.type == "redis"
    max_entries, max_bytes = (MAX_REDIS_ENTRIES, MAX_REDIS_BYTES) if is_redis else (MAX_ENTRIES, MAX_BYTES)
    return ChangeServices(
        feed,
        Webhooks(store, feed, sender, wall_clock, secrets.token_bytes, dispatcher.kick),
        sender,
        dispatcher,
        FeedTrimmer(store, max_entries, max_bytes, CLOCK.earliest, reactor, metrics),
        UsageJob(config.instance_discovery.instance_id, store, wall_clock, reactor, metrics),
    )


def _master_secrets(config: Config) -> list[bytes]:
    # A configuration from an earlier version has no key secret. Its link secret is also the same on all nodes.
    return encode_secrets((*config.auth.key_secret, *config.auth.single_use_link_secret))
