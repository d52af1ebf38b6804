"""Every protocol records the last use of its key."""

import json
import sqlite3
from base64 import b64encode
from contextlib import closing

import msgspec
import pytest

from callfs.client import Client
from callfs.metadata.accounts import KEYS
from tests.support.caller import Caller, register_ssh_key
from tests.support.daemon import Daemon, callfs
from tests.support.s3_api import RawS3, s3_settings
from tests.support.sftp import connect, sftp_settings
from tests.support.tokens import sign
from tests.support.waiting import eventually
from tests.support.websocket import WebSocket, websocket_target


@pytest.fixture(scope="module")
def daemon(tmp_path_factory):
    settings = s3_settings({"server": {"workers": 2}, **sftp_settings()})
    with closing(Daemon(tmp_path_factory.mktemp("last-use"), settings)) as daemon:
        yield daemon.start()


@pytest.fixture
def owner(daemon):
    with Client(daemon.origin, daemon.keys["alice"]) as client:
        client.write("/file", b"content")
        yield client


def listed(owner, key_id):
    return next(each for each in owner.keys("alice") if each.id == key_id)


def is_accepted(daemon, protocol, key, secret):
    if protocol == "s3":
        return RawS3(daemon, (key.access_key_id, secret))("GET", "/").status == 200
    with closing(Caller(daemon, "alice", sign(secret, "/") if protocol == "token" else secret)) as client:
        if protocol == "sftp":
            return client.try_sftp(lambda session: session.stat("/file")).status == 200
        if protocol == "websocket":
            with WebSocket(client, websocket_target("/file", "mode=download")) as connection:
                return connection.answer.status == 101
        if protocol == "webdav":
            basic = {"Authorization": f"Basic {b64encode(f'alice:{secret}'.encode()).decode()}"}
            return client.request("GET", "/dav/file", None, basic).status == 200
        return client.get("/file").status == 200


@pytest.mark.parametrize("protocol", ["rest", "webdav", "websocket", "token", "s3", "sftp"])
def test_only_the_right_secret_counts(daemon, owner, protocol):
    mistyped, used = (owner.create_key(s3=protocol == "s3", signing=protocol == "token") for _ in range(2))
    assert not is_accepted(daemon, protocol, mistyped, mistyped.key[:-40] + "0" * 40)
    assert is_accepted(daemon, protocol, used, used.key)
    assert eventually(lambda: listed(owner, used.id).last_used_at) >= used.created_at
    assert [listed(owner, each.id).never_used for each in (mistyped, used)] == [True, False]


def test_an_ssh_key(daemon, owner, alice):
    key, key_id = register_ssh_key(alice)
    connect(daemon, "alice", key).close()
    assert eventually(lambda: listed(owner, key_id).last_used_at)


def test_the_command_line(start_daemon):
    daemon = start_daemon()

    def key_list(*options):
        return callfs("key", "-c", str(daemon.config_path), "list", "--user", "alice", *options).stdout.splitlines()

    with Client(daemon.origin, daemon.keys["alice"]) as owner:
        old = owner.create_key()
    assert daemon.terminate() == 0
    with closing(sqlite3.connect(daemon.database)) as database, database:
        ((value,),) = database.execute("SELECT value FROM records WHERE key = ?", (KEYS.prefix + old.id,))
        unknown = msgspec.msgpack.encode(msgspec.msgpack.decode(value) | {"is_unused": False})
        database.execute("UPDATE records SET value = ? WHERE key = ?", (unknown, KEYS.prefix + old.id))
    daemon.start()
    with Client(daemon.origin, daemon.keys["alice"]) as owner:
        owner.create_key()
        assert [line.split()[-1] for line in key_list("--long")] == ["USED", "unknown", "never"]
        with Client(daemon.origin, old.key) as device:
            device.whoami()
        used_at = eventually(lambda: listed(owner, old.id).last_used_at)
    assert key_list()[0].split() == ["ID", "LEVEL", "PATH", "EXPIRES", "LABEL"]
    assert json.loads(key_list("--json")[0])["last_used_at"].startswith(f"{used_at:%Y-%m-%dT%H:%M:%S}")
