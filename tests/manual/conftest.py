"""Disposable machines for the manual's commands."""

import fcntl
from contextlib import ExitStack, closing

import pytest

from tests.support.home_server import HomeServer
from tests.support.machine import Machine
from tests.support.namespaces import Namespace


@pytest.fixture
def new_machine(tmp_path_factory, needs_root):
    """Return a function that creates a machine. Machines that are given an address can reach each other."""
    with ExitStack() as stack:
        router = stack.enter_context(closing(Namespace()))

        def create(address=None, fresh=False):
            machine = stack.enter_context(closing(Machine(tmp_path_factory.mktemp("machine"), fresh)))
            if address:
                machine.connect(router, address)
            return machine

        yield create


@pytest.fixture
def machine(new_machine):
    """A machine with the package installed and the service stopped."""
    return new_machine().install()


@pytest.fixture
def node(machine):
    """A machine with the service running."""
    machine.run("systemctl start callfs")
    return machine


@pytest.fixture
def server(request, tmp_path_factory, needs_root):
    """A running server after ``callfs setup``. The setup runs once, and all workers copy its result."""
    shared = tmp_path_factory.getbasetemp()
    if hasattr(request.config, "workerinput"):
        shared = shared.parent
    archive = shared / "home-server.tar"
    with archive.with_suffix(".lock").open("w") as lock:
        fcntl.lockf(lock, fcntl.LOCK_EX)
        if not archive.exists():
            with closing(HomeServer(tmp_path_factory.mktemp("machine"))) as first:
                first.set_up(archive)
    with closing(HomeServer(tmp_path_factory.mktemp("machine"))) as machine:
        yield machine.start_from(archive)
