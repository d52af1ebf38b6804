"""An upload of a medium file gets through a connection that keeps being cut."""

import os
from types import SimpleNamespace

import pytest

from callfs.cli.files.progress import ProgressMeter
from callfs.client import Client, PreconditionFailed
from tests.cli.files.test_busy import skip_delays
from tests.support.tcpswitch import TcpSwitch
from tests.support.waiting import eventually

MIB = 2**20
SIZE = 5 * MIB


@pytest.fixture
def link(daemon, laptop, stack, monkeypatch):
    """A link to the server. ``progress`` cuts it after every 2 MiB, between ``before_cut`` and ``after_cut``."""
    skip_delays(monkeypatch)
    switch = TcpSwitch(daemon.port)
    stack.callback(switch.down)
    link = SimpleNamespace(switch=switch, url=f"http://127.0.0.1:{switch.port}", after_cut=switch.up)
    link.total = link.cuts = link.since_cut = link.start = 0

    def progress(count):
        link.total += count
        link.since_cut += count if 0 < count < MIB else 0  # larger steps are corrections
        if link.since_cut >= 2 * MIB:
            eventually(lambda: switch.passed_bytes - link.start >= MIB, what="the data has passed")
            link.before_cut()
            switch.down()
            link.cuts, link.since_cut, link.start = link.cuts + 1, 0, switch.passed_bytes
            assert link.cuts < 10, "the transfer keeps starting over"
            link.after_cut()

    link.progress, link.before_cut = progress, lambda: None
    laptop.environment["CALLFS_CLIENT_URL"] = link.url
    monkeypatch.setattr(ProgressMeter, "add_bytes", lambda _, count: progress(count))
    monkeypatch.setenv("XDG_CACHE_HOME", laptop.environment["XDG_CACHE_HOME"])
    return link


def test_a_good_link_takes_one_request_every_time(laptop, remote, requests, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(laptop.home))
    (laptop / "file").write_bytes(bytes(MIB))
    requests.all.clear()
    for _ in range(2):
        remote.client.upload(laptop / "file", remote / "file")
    assert [each.method for each in requests.all] == ["PUT", "PUT"]


def test_a_write_resumes_and_keeps_its_options(link, remote):
    content = os.urandom(SIZE)
    with Client(link.url, remote.key) as client:
        stored = client.write(remote / "file", content, overwrite=False, private=True, progress=link.progress)
    assert (stored.created, remote.is_private("file"), link.total, link.cuts >= 2) == (True, True, SIZE, True)
    assert remote.client.read(remote / "file") == content


def test_an_upload_is_not_resumed_without_a_new_condition(link, laptop, remote):
    def fail_at_second_cut():
        link.switch.up()
        if link.cuts == 2:
            raise KeyboardInterrupt

    remote.write("file", "theirs")
    (laptop / "file").write_bytes(bytes(SIZE))
    link.after_cut = fail_at_second_cut
    with Client(link.url, remote.key) as client:
        with pytest.raises(KeyboardInterrupt):
            client.upload(laptop / "file", remote / "file", progress=link.progress)
        with pytest.raises(PreconditionFailed):
            client.upload(laptop / "file", remote / "file", if_match='"other"')
    assert remote.read("file") == "theirs"


def test_passes_continue_an_upload(daemon, link, laptop, remote):
    laptop.create("file")
    laptop.agree()
    (laptop / "file").write_bytes(content := os.urandom(SIZE))
    link.after_cut = lambda: None

    def uploads():
        return [each for each in remote.client.uploads() if each.path == remote / "file"]

    def is_being_written():
        name = uploads()[0].id.partition(".")[0]
        files = (*daemon.root.rglob(f"{name}*"), *daemon.root.rglob(f"{name}*/*"))
        return any(each.stat().st_size > MIB // 2 for each in files)

    laptop.sync(status=6)  # the attempt with one request
    link.switch.up()
    # The server drops a request whose client has left before its turn.
    link.before_cut = lambda: eventually(is_being_written, what="the start of the resumable upload")
    laptop.sync(status=6)
    link.switch.up()
    (upload,) = eventually(lambda: [each for each in uploads() if each.offset], what="the received part")
    link.since_cut, before = -SIZE, link.switch.passed_bytes
    laptop.sync()
    assert link.switch.passed_bytes - before < SIZE - upload.offset + 50_000
    assert remote.client.read(remote / "file") == content
