"""Interrupted transfers over the HTTP protocols."""

import functools
import random
from contextlib import closing, contextmanager
from dataclasses import replace
from operator import attrgetter

import pytest

from callfs.client import CallFSError, Client
from callfs.client.resumed_uploads import MIN_RESUMABLE_BYTES
from tests.interruptions import http_clients, http_servers, own_clients
from tests.interruptions.cases import Case, cases
from tests.interruptions.oracle import FalseSuccess, attempt, body_offset, check, prepared, run, succeeds_falsely
from tests.interruptions.proxy import Fault, Proxy
from tests.support.daemon import Daemon
from tests.support.s3_api import s3_settings

pytestmark = [pytest.mark.tools, pytest.mark.root]

CLIENTS = (*http_clients.CLIENTS, *own_clients.CLIENTS)
NAME = attrgetter("name")
OLD, NEW, NEWER = (random.Random(seed).randbytes(1_000_000) for seed in range(3))


@pytest.fixture(scope="module")
def daemon_settings():
    return s3_settings()


@pytest.fixture(scope="module")
def server_for(daemon):
    """A function that returns the share that a client can reach with a key of some level."""

    @functools.cache
    def share(client, level="write"):
        return http_servers.Share(daemon, client in http_clients.S3_CLIENTS, level)

    return share


@pytest.fixture
def own_daemon(tmp_path):
    """A daemon for one test. If the proxy's thread restarts it, it ends with that thread."""
    with closing(Daemon(tmp_path, s3_settings())) as daemon:
        yield daemon.start()


@pytest.fixture(scope="module")
def nginx(tmp_path_factory):
    with http_servers.nginx(tmp_path_factory.mktemp("nginx")) as server:
        yield server


@pytest.mark.parametrize("case", cases(CLIENTS, usual=2), ids=str)
def test_transfer(case, server_for, nginx):
    server = server_for(case.client)
    body_offset(case.client, server.emptied(), case.direction)
    check(case, server.emptied(), nginx)


@pytest.mark.parametrize(
    "case",
    [
        Case(http_clients.CURL_REST, 9000, 4000, "download", "before", fraction=0, resumes=True),
        Case(http_clients.CURL_WEBDAV, 9000, 4000, "download", "before", fraction=0, resumes=True),
        Case(http_clients.LFTP, 9000, 9000, ending="fin"),
    ],
    ids=str,
)
def test_a_known_failure_also_happens_with_nginx(case, nginx):
    assert any(applies(case) for applies in case.client.known_failures.values())
    body_offset(case.client, nginx, case.direction)  # an undisturbed transfer must be right
    assert succeeds_falsely(case, nginx)


def download_with_cut_headers(client, server, passed_bytes):
    """Close the connection after some bytes of the response that has the file."""
    fault = Fault(body_offset(client, server, "download") + passed_bytes, "fin")
    with prepared(server, "download", NEW[:8000]) as direct, Proxy(server.port, "download", fault) as proxy:
        attempt(client, replace(direct, port=proxy.port), NEW[:8000], None)
        assert proxy.fired.wait(5)


@pytest.mark.parametrize("client", [http_clients.CURL_REST, http_clients.BOTO3], ids=NAME)
def test_cut_headers_do_not_look_like_an_empty_file(client, server_for, nginx):
    """These clients notice the cut only if the length has arrived, so CallFS sends that first."""
    download_with_cut_headers(client, server_for(client), 50)
    with pytest.raises(FalseSuccess, match="0 of 8000"):
        download_with_cut_headers(client, nginx, 50)


def test_our_client_notices_a_cut_after_the_status_line(server_for):
    download_with_cut_headers(own_clients.PYTHON, server_for(own_clients.PYTHON), len("HTTP/1.1 200 OK\r\n"))


@pytest.mark.full
def test_lftp_retries_after_cut_headers(server_for):
    case = Case(http_clients.LFTP, 9000, direction="download", moment="before", ending="fin")
    assert run(case, server_for(case.client)).status == 0


@pytest.mark.parametrize("level", ["write", "append"])
def test_davfs2_recovers_a_lock_whose_response_was_lost(daemon, level):
    client, server = http_clients.DAVFS2, http_servers.Share(daemon, level=level)
    with prepared(server, "upload", NEW) as direct:
        with Proxy(server.port, fault=Fault(0, is_committed=lambda: server.read(direct.name) == b"")) as proxy:
            assert client.run(replace(direct, port=proxy.port)).status != 0
        result = attempt(client, direct, NEW, b"")
    assert result.status == 0, result.output
    server.emptied()


def test_the_rest_of_a_file_is_not_stored_as_the_whole(server_for):
    case = Case(http_clients.LFTP, 240_000, 102_000, ending="fin")
    assert "400" in run(case, server_for(case.client)).output


@pytest.mark.parametrize("client", [http_clients.BOTO3_MULTIPART, own_clients.PYTHON_STREAM], ids=NAME)
def test_a_repeated_completion_succeeds(client, server_for):
    assert run(Case(client, 6_000_000, 1000, moment="response"), server_for(client)).status == 0


@pytest.mark.full
@pytest.mark.parametrize("moment", ["within", "response"])
@pytest.mark.parametrize("client", [own_clients.PUT_GET, own_clients.PIPE, own_clients.CP], ids=NAME)
def test_a_command_resumes_a_large_upload(client, moment, server_for):
    assert run(Case(client, MIN_RESUMABLE_BYTES + 1, 1000, moment=moment), server_for(client)).status == 0


@contextmanager
def interrupted(server, direction, meanwhile):
    """Yield a transfer of ``NEW`` over ``OLD``. ``meanwhile(transfer)`` runs before the client notices the cut."""
    with prepared(server.emptied(), direction, NEW, OLD) as direct:
        fault = Fault(len(NEW) * 3 // 4, delay_seconds=0.1, on_cut=lambda: meanwhile(direct))
        with Proxy(server.port, direction, fault) as proxy:
            yield replace(direct, port=proxy.port)
            assert proxy.fired.wait(30)


def run_and_resume(client, transfer):
    result = client.run(transfer)
    return result if result.status == 0 else client.run(replace(transfer, resumes=True))


@pytest.mark.parametrize("client", [own_clients.PYTHON_RESUMABLE, own_clients.FSSPEC], ids=NAME)
def test_the_stored_file_changes_before_a_download_resumes(client, server_for):
    server = server_for(client)
    with interrupted(server, "download", lambda transfer: server.write(transfer.name, NEWER)) as transfer:
        assert run_and_resume(client, transfer).status == 0
        assert transfer.local.read_bytes() == NEWER


@pytest.mark.parametrize("client", [own_clients.PYTHON, own_clients.PYTHON_RESUMABLE], ids=NAME)
def test_the_source_changes_before_an_upload_resumes(client, server_for):
    server = server_for(client)
    with interrupted(server, "upload", lambda transfer: transfer.local.write_bytes(NEWER)) as transfer:
        assert run_and_resume(client, transfer).status == 0
        assert server.read(transfer.name) == NEWER


@pytest.mark.parametrize(
    "client",
    [
        own_clients.PYTHON_RESUMABLE,
        *(
            pytest.param(each, marks=pytest.mark.full)
            for each in (
                own_clients.PYTHON_STREAM,
                own_clients.PUT_GET,
                http_clients.TUSPY,
                http_clients.BOTO3_MULTIPART,
                http_clients.RCLONE_WEBDAV,
            )
        ),
    ],
    ids=NAME,
)
def test_the_server_is_killed_during_an_upload(client, own_daemon):
    daemon, server = own_daemon, http_servers.Share(own_daemon, client in http_clients.S3_CLIENTS)

    def crash(transfer):
        daemon.kill()
        daemon.start()
        assert server.read(transfer.name) == OLD

    with interrupted(server, "upload", crash) as transfer:
        assert run_and_resume(client, transfer).status == 0
        assert server.read(transfer.name) == NEW


@pytest.mark.parametrize("client", CLIENTS, ids=NAME)
def test_an_append_key_can_upload(client, server_for):
    server = server_for(client, "append")
    with prepared(server, "upload", NEW) as transfer:
        result = attempt(client, transfer, NEW, None)
    assert result.status == 0, result.output


@pytest.mark.parametrize(("level", "overwrite"), [("append", True), ("write", False)])
def test_a_write_that_cannot_be_repeated_is_not_reported_as_undone(server_for, level, overwrite):
    server = server_for(own_clients.PYTHON, level).emptied()
    fault = Fault(len(NEW), is_committed=lambda: server.read("once") == NEW)
    with Proxy(server.port, fault=fault) as proxy, Client(f"http://127.0.0.1:{proxy.port}", server.key) as client:
        client.stat(server.directory)
        with pytest.raises(CallFSError, match="may have taken effect"):
            client.write(f"{server.directory}/once", NEW, overwrite=overwrite)
    assert server.read("once") == NEW
