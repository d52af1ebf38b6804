"""The composition root, which builds a node from its components. Only this layer chooses concrete classes."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from callfs.config.schema import Config
from callfs.daemon.layers.adapters import Adapters, build_adapters
from callfs.daemon.layers.auth import Auth, build_auth
from callfs.daemon.layers.files import Files, build_files
from callfs.daemon.layers.jobs import build_jobs
from callfs.daemon.layers.protocols import Protocols, build_protocols
from callfs.daemon.layers.runtime import Runtime, build_runtime
from callfs.daemon.layers.storage import build_storage
from callfs.daemon.node_jobs import Jobs
from callfs.daemon.process_model import ProcessModel
from callfs.runtime.failpoints import Failpoint
from callfs.web.rest.system import (
    ReadinessCheck,
)


@dataclass(frozen=True, kw_only=True)
class Node(Runtime, Adapters, Files, Jobs, Auth, Protocols):
    """The components of all layers of a node, built but not started."""


def build(
    config: Config,
    reactor: Any,
    readiness: ReadinessCheck,
    failpoint: Failpoint,
    failed: Callable[[str], None],
    processes: ProcessModel,
) -> Node:
    """
    Build a node, from its lowest layer to its highest, without opening or starting anything.

    :param readiness: the check behind ``/health/ready``.
    :param failpoint: called at named steps of a write, so that tests can kill the process there.
    :param failed: called with a message for the operator if the running node cannot continue.
    :raises callfs.errors.StartupError: a certificate is unusable.
    """

    def get_jobs() -> Jobs:
        return jobs

    runtime = build_runtime(config, reactor, processes, failpoint, get_jobs)
    config = processes.process_config(config)
    adapters = build_adapters(config, runtime, failed, get_jobs)
    storage = build_storage(config, runtime, adapters, get_jobs)
    files = build_files(config, runtime, adapters, storage, get_jobs)
    jobs = build_jobs(config, runtime, adapters, storage, files, readiness)
    auth = build_auth(config, runtime, storage, files.filesystem)
    protocols = build_protocols(config, runtime, adapters, storage, files, jobs, auth, readiness)
    return Node(**vars(runtime), **vars(adapters), **vars(files), **vars(jobs), **vars(auth), **vars(protocols))
