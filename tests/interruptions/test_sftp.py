"""Real SFTP clients whose connection is cut, or whose files are never closed."""

import os
import subprocess
from contextlib import ExitStack, suppress
from dataclasses import replace

import pytest

from callfs.client import Client
from tests.interruptions.cases import Case, cases
from tests.interruptions.clients import DIRECTIONS
from tests.interruptions.oracle import attempt, check, prepared, run, succeeds_falsely
from tests.interruptions.proxy import Fault, Proxy
from tests.interruptions.sftp_clients import (
    CLIENTS,
    CURL,
    LFTP,
    LFTP_ONCE,
    PSFTP,
    RCLONE,
    SCP,
    SFTP,
    SSHFS,
    paramiko_session,
    sshfs_mount,
)
from tests.interruptions.sftp_servers import OpenSSH, SftpCallFS
from tests.support.cluster import WITH_SFTP
from tests.support.raftcluster import running_raft_cluster
from tests.support.sftp import sftp_address, sftp_settings
from tests.support.sshd import running_sshd
from tests.support.waiting import eventually

pytestmark = pytest.mark.tools

RESUMING = (LFTP, LFTP_ONCE, CURL, SFTP, PSFTP)


def each_client(*clients):
    return pytest.mark.parametrize("client", clients, ids=lambda client: client.name)


@pytest.fixture(scope="module")
def daemon_settings():
    return sftp_settings()


@pytest.fixture(scope="module")
def server(daemon, tmp_path_factory):
    return SftpCallFS(daemon, tmp_path_factory.mktemp("key"))


@pytest.fixture(scope="module")
def openssh(tmp_path_factory):
    with running_sshd(tmp_path_factory.mktemp("sshd")) as sshd:
        yield OpenSSH(sshd)


def assert_completes(case, server, on_cut=None):
    """Assert that a client ends with its file. The oracle alone would also accept an error."""
    result = run(replace(case, resumes=bool(case.client.resumable)), server, on_cut)
    assert result.status == 0, result.output


def wait_until_kept(transfer):
    """Wait until an unfinished upload is in the trash, and return its path there."""
    path = f"{transfer.remote}.unfinished"
    with Client(transfer.server.daemon.origin, transfer.server.key) as alice:
        eventually(lambda: list(alice.history(path)), what=f"{path} in the trash")
    return path


def recovered(transfer):
    """Restore an unfinished upload as its writer, and return its content."""
    path = wait_until_kept(transfer)
    with Client(transfer.server.daemon.origin, transfer.server.key) as alice:
        alice.restore(path)
        return alice.read(path)


def wait_for_progress(transfer, size):
    """Wait until the interrupted key sees at least this size."""
    with paramiko_session(transfer) as session:
        eventually(lambda: session.stat(transfer.remote).st_size >= size, what="the progress")


@pytest.mark.parametrize(
    "case",
    [pytest.param(case, marks=[pytest.mark.root] if case.client is SSHFS else []) for case in cases(CLIENTS, 2)],
    ids=str,
)
def test_transfer(case, server, openssh):
    check(case, server, openssh)


@each_client(*(client for client in CLIENTS if client.known_failures))
@pytest.mark.parametrize("direction", DIRECTIONS)
@pytest.mark.full_if(client=[LFTP_ONCE, SFTP, PSFTP], direction="download")
def test_the_known_failure_also_happens_with_openssh(client, direction, openssh):
    case = Case(client, 5000, 3000, direction, moment="before", fraction=0.1, resumes=True)
    assert all(applies(case) for applies in client.known_failures.values())
    assert succeeds_falsely(case, openssh)


def test_lftp_replaces_a_small_file(server):
    assert_completes(Case(LFTP, 240_000, old_size=102_000), server)


def test_a_cut_before_the_first_complete_write(server):
    """OpenSSH sends this file in one request, so the server sees only that it was opened."""
    run(Case(SFTP, 240_000, old_size=102_000, resumes=True), server)


@each_client(*RESUMING)
def test_replacing_a_large_file_of_the_same_size(client, server):
    assert_completes(Case(client, 8_000_000, old_size=8_000_000), server)


@each_client(LFTP, CURL)
def test_only_the_close_is_lost(client, server):
    assert_completes(Case(client, 20_000, old_size=20_000, moment="after"), server)


@each_client(CURL, SCP)
def test_each_run_continues_where_the_last_was_cut(client, server):
    """No connection carries half of the file. Unlike curl, scp does not truncate the file that it replaces."""
    new, old = os.urandom(3_000_000), os.urandom(500_000)
    with prepared(server, "upload", new, old) as transfer:

        def upload(client, resumes):
            with Proxy(server.port, fault=Fault(1_400_000, "fin", delay_seconds=0.1)) as proxy:
                return attempt(client, replace(transfer, port=proxy.port, resumes=resumes), new, old)

        assert upload(client, resumes=False).status != 0
        wait_for_progress(transfer, 600_000)
        assert upload(CURL, resumes=True).status != 0
        wait_for_progress(transfer, 1_700_000)
        assert upload(CURL, resumes=True).status == 0


@each_client(LFTP_ONCE, CURL, RCLONE)
def test_an_append_key_completes_its_interrupted_upload(client, daemon, tmp_path):
    server, content = SftpCallFS(daemon, tmp_path, level="append"), os.urandom(5_000_000)
    with prepared(server, "upload", content) as direct, Proxy(server.port, fault=Fault(4_000_000)) as proxy:
        transfer = replace(direct, port=proxy.port)
        result = attempt(client, transfer, content, None)
        assert proxy.fired.wait(5)
        if client.resumable:
            wait_until_kept(transfer)
            result = attempt(client, replace(transfer, resumes=True), content, None)
    assert result.status == 0, result.output


def test_paramiko_ends_its_session_without_closing_the_file(server):
    with prepared(server, "upload", None) as transfer, paramiko_session(transfer) as session:
        file = session.open(transfer.remote, "w")
        file.write("flushed\n")
        file.flush()
        session.get_channel().close()
        assert recovered(transfer) == b"flushed\n"
        assert server.read(transfer.name) is None


@pytest.mark.root
@pytest.mark.parametrize("old", [None, b"yesterday\n"], ids=["new", "appended"])
def test_a_log_is_open_on_sshfs_when_the_connection_drops(old, server):
    with (
        prepared(server, "upload", None, old) as transfer,
        Proxy(server.port) as proxy,
        sshfs_mount(replace(transfer, port=proxy.port)) as mount,
    ):
        log = os.open(mount / transfer.name, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
        try:
            os.write(log, b"today\n")
            os.close(os.dup(log))  # waits for the acknowledgment
            proxy.cut()
            assert recovered(transfer) == (old or b"") + b"today\n"
        finally:
            with suppress(OSError):
                os.close(log)
        assert server.read(transfer.name) == old


@pytest.mark.root
def test_programs_on_sshfs_fail_on_an_unfinished_replacement(server):
    with prepared(server, "upload", b"new", b"old") as transfer, paramiko_session(transfer) as session:
        _unfinished = session.open(transfer.remote, "w")
        with sshfs_mount(transfer) as mount:
            for command in ('tar -cf - "$0"', 'echo line >>"$0"', 'cat "$0"'):
                done = subprocess.run(
                    ["sh", "-c", command, mount / transfer.name], capture_output=True, check=False
                )
                assert done.returncode != 0, command
            assert server.read(transfer.name) == b"old"
            os.utime(transfer.local, (1000, 1000))
            subprocess.run(["cp", "--update", transfer.local, mount / transfer.name], check=True)
            eventually(lambda: server.read(transfer.name) == b"new", what="the copy")


@pytest.mark.root
def test_sshfs_does_not_take_an_unfinished_new_file_for_delivered(server):
    with prepared(server, "upload", b"new") as transfer, paramiko_session(transfer) as session:
        file = session.open(transfer.remote, "w", bufsize=0)
        file.write(bytes(2_000_000))
        session.get_channel().close()
        wait_until_kept(transfer)
        with sshfs_mount(transfer) as mount:
            assert not (mount / transfer.name).exists()
            with (mount / transfer.name).open("ab") as log:
                log.write(b"line")
            eventually(lambda: server.read(transfer.name) == b"line", what="the new file")


@each_client(*RESUMING)
@pytest.mark.full_if(client=[LFTP_ONCE, PSFTP])
def test_the_server_is_killed(client, server):
    def crash(_proxy):
        server.daemon.kill()
        server.daemon.start()

    assert_completes(Case(client, 3_000_000, old_size=1_000_000, fraction=0.9), server, crash)


def test_resuming_through_another_node(tmp_path):
    with ExitStack() as stack:
        cluster = stack.enter_context(running_raft_cluster(tmp_path, settings=WITH_SFTP))
        reader, first, second = cluster.nodes
        host, port = sftp_address(first)
        server = SftpCallFS(reader, tmp_path)
        server.port = stack.enter_context(Proxy(port, host=host)).port  # the harness expects 127.0.0.1

        def switch(proxy):
            proxy.server_address = sftp_address(second)

        def lose_the_node(proxy):
            first.kill()
            cluster.leader(reader, second)
            switch(proxy)

        case = Case(CURL, 1_000_000, old_size=400_000)
        assert_completes(replace(case, client=LFTP_ONCE), server, switch)
        assert_completes(replace(case, ending="half-open"), server, switch)
        assert_completes(case, server, lose_the_node)
