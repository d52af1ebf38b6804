"""Sends the requests of a trace. See :mod:`tests.programs.trace` for their format."""

import time
from urllib.parse import quote

from paramiko.sftp import CMD_FSETSTAT, CMD_MKDIR, CMD_SETSTAT

from tests.programs.trace import OPEN_FLAGS
from tests.support.caller import Caller, attributes, open_file

SCRATCH = {"empty": b"", "other": b"scratch"}
"""The contents of placeholders, swap files and lock files. The oracle does not follow them."""

_LOCK_INFO = b'<lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>'
_LOCAL_AGE_SECONDS = 86_400


class Player:
    """
    One program's connection.

    :param contents: the bytes of the contents ``old`` and ``new``.
    :ivar open_paths: the path of each SFTP handle that is open for writing.
    """

    def __init__(self, office, user, contents):
        self._client = Caller(office.daemon, user, office.clients[user].key)
        self._client.ssh_software = "OpenSSH_9.2"
        self._contents = SCRATCH | contents
        self._mtime = int(time.time()) - _LOCAL_AGE_SECONDS
        self._files = {}
        self._lock_tokens = {}
        self.open_paths = {}

    def close(self):
        self._client.close()

    def send(self, request):
        """Send a request whose paths are absolute, and return the answer."""
        if request.verb.isupper():
            return self._send_webdav(request.verb, request.paths, request.options)
        return self._client.try_sftp(lambda session: self._send_sftp(session, request))

    def _send_webdav(self, method, paths, options):
        urls, tokens = [quote(f"/dav{path}") for path in paths], self._lock_tokens
        headers, body = {}, self._contents.get(options.get("data"))
        if "token" in options:
            headers["If"] = " ".join(f"<{url}> ({tokens[url]})" for url in urls if url in tokens)
        if "mtime" in options:
            headers["X-OC-Mtime"] = str(self._mtime)
        if "overwrite" in options:
            headers["Overwrite"] = options["overwrite"]
        if method == "MOVE":
            headers["Destination"] = urls[1]
        elif method == "UNLOCK":
            headers["Lock-Token"] = tokens[urls[0]]
        elif method == "LOCK" and "token" not in options:  # with a token, it refreshes the lock
            body = _LOCK_INFO
        answer = self._client.request(method, urls[0], body, headers)
        if method == "LOCK":
            tokens[urls[0]] = answer.get("lock-token")
        elif method in ("UNLOCK", "DELETE", "MOVE"):
            tokens.pop(urls[0], None)
        return answer

    def _send_sftp(self, session, request):
        paths, options = request.paths, request.options
        handle, fields = options.get("handle"), self._attribute_fields(options)
        match request.verb:
            case "open":
                flags = sum(OPEN_FLAGS[name] for name in options["flags"].split(","))
                self._files[handle] = open_file(session, paths[0], flags, **fields)
                if flags & OPEN_FLAGS["write"]:
                    self.open_paths[handle] = paths[0]
            case "write":
                self._files[handle].seek(0)
                self._files[handle].write(self._contents[options["data"]])
            case "fsync":
                session.fsync(self._files[handle])
            case "close":
                self.open_paths.pop(handle, None)
                session.close_file(self._files.pop(handle))
            case "fsetstat":
                session._request(CMD_FSETSTAT, self._files[handle].handle, attributes(**fields))
            case "setstat":
                session._request(CMD_SETSTAT, paths[0], attributes(**fields))
            case "mkdir":
                session._request(CMD_MKDIR, paths[0], attributes(**fields))
            case verb:
                getattr(session, verb.replace("-", "_"))(*paths)

    def _attribute_fields(self, options):
        fields = {}
        if "mode" in options:
            fields["st_mode"] = int(options["mode"], 8)
        if "size" in options:
            fields["st_size"] = len(self._contents[options["size"]])
        if "owner" in options:
            fields["st_uid"], fields["st_gid"] = map(int, options["owner"].split(":"))
        if "mtime" in options:
            fields["st_atime"] = fields["st_mtime"] = self._mtime
        return fields
