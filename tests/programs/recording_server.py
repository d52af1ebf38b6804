"""
A daemon that records requests: ``python -m tests.programs.recording_server -c CONFIG``.

It appends WebDAV and SFTP requests to ``requests.jsonl``, in the terms of :mod:`tests.programs.trace`.
"""

import json
import sys
import time
from pathlib import Path
from urllib.parse import unquote, urlsplit

from callfs.cli.server import run_server
from callfs.errors import AuthenticationFailed, CallFSError
from callfs.sftp.packets import Reader, Status, Type
from callfs.sftp.requests import Requests
from callfs.web.webdav.front_end import WebdavFrontEnd
from tests.programs.catalog import NEW, OLD
from tests.programs.trace import OPEN_FLAGS

LOG_NAME = "requests.jsonl"

_PATH_COUNTS = {"rename": 2, "posix-rename": 2} | dict.fromkeys(
    ("open", "setstat", "mkdir", "rmdir", "remove", "stat", "lstat"), 1
)
_ON_HANDLES = ("write", "fsetstat", "fsync", "close")
_WITH_ATTRIBUTES = ("open", "setstat", "fsetstat", "mkdir")
_READING_METHODS = ("GET", "HEAD", "OPTIONS", "PROPFIND")

_handle_sftp, _respond_to_webdav = Requests.handle, WebdavFrontEnd.respond
_opened = {}
"""The path with which each handle was opened, by session and handle."""


def _record(subject, verb, paths, options, is_refused):
    if is_refused:
        options["result"] = "refused"
    event = {"time": time.monotonic(), "subject": subject, "verb": verb, "paths": paths, "options": options}
    with Path(LOG_NAME).open("a") as log:
        print(json.dumps(event), file=log)


def _data(size):
    return {0: "empty", len(OLD): "old", len(NEW): "new"}.get(size, "other")


def _attributes(given):
    options = {}
    if given.mode is not None:
        options["mode"] = f"{given.mode:04o}"
    if given.size is not None:
        options["size"] = _data(given.size)
    if given.owner is not None:
        options["owner"] = "{}:{}".format(*given.owner)
    if given.mtime is not None:
        options["mtime"] = "set"
    return options


def _record_sftp(session, request, reply):
    verb, _request_id = Type(request.integer(1)).name.lower(), request.integer()
    if verb == "extended":
        verb = request.string().decode().partition("@")[0]
    paths, options = [session._path(request) for _ in range(_PATH_COUNTS.get(verb, 0))], {}
    if verb in _ON_HANDLES:
        options["handle"] = request.string().decode()
    subject = paths[0] if paths else _opened.get((session, options.get("handle")))
    if subject is None:
        return
    _length, reply_type, _request_id = reply.integer(), reply.integer(1), reply.integer()
    if reply_type == Type.HANDLE:
        options["handle"] = reply.string().decode()
        _opened[session, options["handle"]] = subject
    if verb == "open":
        flags = request.integer()
        options["flags"] = ",".join(name for name, bit in OPEN_FLAGS.items() if flags & bit)
    if verb == "write":
        options["data"] = _data(request.integer(8) + len(request.string()))
    if verb in _WITH_ATTRIBUTES:
        options |= _attributes(request.attributes())
    _record(subject, verb, paths, options, reply_type == Type.STATUS and reply.integer() != Status.OK)


def _record_webdav(head, is_refused):
    if head.method in _READING_METHODS:
        return
    urls = filter(None, [head.path, head.headers.get("destination")])
    paths = [unquote(urlsplit(url).path).removeprefix("/dav").rstrip("/") for url in urls]
    options = {}
    if head.method == "PUT":
        options["data"] = _data(head.body_length)
    if "overwrite" in head.headers:
        options["overwrite"] = head.headers["overwrite"]
    if "x-oc-mtime" in head.headers:
        options["mtime"] = "set"
    if "if" in head.headers:
        options["token"] = "sent"
    _record(paths[0], head.method, paths, options, is_refused)


async def _handle(session, packet, needs_reply=True):
    reply = await _handle_sftp(session, packet, needs_reply)
    _record_sftp(session, Reader(packet), Reader(reply))
    return reply


async def _respond(front_end, incoming):
    try:
        response = await _respond_to_webdav(front_end, incoming)
    except CallFSError as error:
        if not isinstance(error, AuthenticationFailed):
            _record_webdav(incoming.head, is_refused=True)
        raise
    _record_webdav(incoming.head, response.status >= 400)
    return response


if __name__ == "__main__":
    Requests.handle, WebdavFrontEnd.respond = _handle, _respond
    sys.exit(run_server(Path(sys.argv[-1])))
