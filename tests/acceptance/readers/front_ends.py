"""
Ann's operations through each front end. They use only what 0.4.0 has, so that they also run with its client.

An operation raises :class:`Refused` or one of the client's errors if it fails, and returns any notice to the user.
"""

import logging
import os
from logging.handlers import BufferingHandler
from unittest import mock

from click.testing import CliRunner

from callfs.cli import main
from callfs.client import Client
from callfs.client.fsspec_adapter import CallFSFileSystem
from tests.support import copies
from tests.support.caller import write_file
from tests.support.s3_api import RawS3


class Refused(Exception):
    """The server has refused an operation."""


def check(answer):
    assert answer.status < 500 or answer.status == 507, answer.body
    if answer.status >= 300:
        raise Refused


class FrontEnd:
    def __init__(self, caller, stack):
        self.caller = caller


class Rest(FrontEnd):
    headers = None

    def upload(self, local, path):
        check(self.caller.put(path, local.read_bytes()))

    def move(self, source, path):
        check(self.caller.patch(source, destination=path, overwrite=True))

    def copy(self, source, path):
        check(self.caller.request("PUT", f"/v1/files{path}?copy_from={source}", b"", self.headers))


class Copies(FrontEnd):
    headers = None

    def copy(self, source, path):
        check(copies.copy(self.caller, source, path, True, self.headers))

    tree = copy


class S3(FrontEnd):
    def __init__(self, caller, stack):
        key = caller.request("POST", "/v1/keys", b'{"s3": true}').json()
        self.send = RawS3(caller.daemon, (key["access_key_id"], key["key"]))

    def upload(self, local, path):
        check(self.send("PUT", path, local.read_bytes()))

    def copy(self, source, path):
        check(self.send("PUT", path, b"", {"x-amz-copy-source": source}))


class Webdav(FrontEnd):
    headers = None

    def upload(self, local, path):
        check(self.caller.request("PUT", f"/dav{path}", local.read_bytes()))

    def move(self, source, path):
        check(self.caller.request("MOVE", f"/dav{source}", None, {"Destination": f"/dav{path}"}))

    def copy(self, source, path):
        headers = {"Destination": f"/dav{path}", **(self.headers or {})}
        check(self.caller.request("COPY", f"/dav{source}", None, headers))

    tree = copy


class Sftp(FrontEnd):
    def upload(self, local, path):
        mode = local.stat().st_mode & 0o777
        check(self.caller.try_sftp(lambda session: write_file(session, path, local.read_bytes(), st_mode=mode)))

    def move(self, source, path):
        check(self.caller.try_sftp(lambda session: session.posix_rename(source, path)))


class Python(FrontEnd):
    def __init__(self, caller, stack):
        self.client = stack.enter_context(Client(caller.daemon.origin, caller.key))

    def upload(self, local, path):
        self.client.upload(local, path)

    def hide(self, local, path):
        self.client.upload(local, path, private=True)

    def move(self, source, path):
        self.client.move(source, path, overwrite=True)

    def copy(self, source, path):
        self.client.copy(source, path, overwrite=True)


def log_in(caller, stack):
    variables = {"CALLFS_CLIENT_URL": caller.daemon.origin, "CALLFS_CLIENT_KEY": caller.key}
    stack.enter_context(mock.patch.dict(os.environ, variables, XDG_CONFIG_HOME=str(caller.daemon.folder)))


class Cli(FrontEnd):
    def __init__(self, caller, stack):
        log_in(caller, stack)
        for module in ("change", "transfer"):
            stack.enter_context(mock.patch(f"callfs.cli.files.{module}.exit_on_signals"))

    def run(self, *arguments):
        result = CliRunner().invoke(main, arguments, catch_exceptions=False)
        assert "unexpected error" not in result.stderr
        if result.exit_code:
            raise Refused
        return result.stderr

    def upload(self, local, path):
        return self.run("put", str(local), path)

    def move(self, source, path):
        self.run("mv", "-f", source, path)

    def copy(self, source, path):
        return self.run("cp", "-rf", source, path)

    tree = copy


class Fsspec(FrontEnd):
    def __init__(self, caller, stack):
        log_in(caller, stack)
        self.fs = CallFSFileSystem(skip_instance_cache=True)
        stack.enter_context(self.fs._locate("default")[0])

    def notices(self, action, *arguments, **options):
        handler = BufferingHandler(100)
        with mock.patch.object(logging.getLogger("callfs.client"), "handlers", [handler]):
            action(*arguments, **options)
        return "\n".join(each.getMessage() for each in handler.buffer)

    def upload(self, local, path):
        return self.notices(self.fs.put, str(local), f"default{path}")

    def hide(self, local, path):
        return self.notices(self.fs.put, str(local), f"default{path}", private=True)

    def move(self, source, path):
        self.fs.mv(f"default{source}", f"default{path}")

    def copy(self, source, path):
        return self.notices(self.fs.copy, f"default{source}", f"default{path}", recursive=True)

    tree = copy


FRONT_ENDS = {each.__name__.lower(): each for each in (Rest, S3, Webdav, Sftp, Copies, Python, Cli, Fsspec)}
