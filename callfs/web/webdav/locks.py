"""The LOCK and UNLOCK methods, and the lock properties."""

import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from urllib.parse import quote, urlsplit

from klein import Klein

from callfs.errors import BadRequest, CallFSError, PreconditionFailed
from callfs.fs.filesystem import Filesystem
from callfs.fs.write.spec import WriteSpec
from callfs.metadata.commands import Locked, WriteLock
from callfs.metadata.decisions.tree.preconditions import check_preconditions
from callfs.metadata.decisions.tree.write_locks import locks_on
from callfs.model import Inode, Preconditions
from callfs.web import write_options
from callfs.web.messages import Request, Response
from callfs.web.routing import route
from callfs.web.semantics import conditional
from callfs.web.webdav import headers
from callfs.web.webdav.headers import PATTERN, URL_CHARS, XML_DECLARATION
from callfs.web.webdav.request_xml import MAX_XML_BYTES, parse, write
from callfs.web.webdav.resolver import RequestResolver

MAX_LOCK_SECONDS = 3600
"""The maximum lifetime of a lock that is not refreshed, even if the client requests an infinite timeout."""
MAX_OWNER_CHARACTERS = 1000

_SECONDS = re.compile(r"Second-(\d{1,10})", re.IGNORECASE)
_TOKEN = re.compile(r"[ \t]*<?([^<>\s]+)>?[ \t]*")
SUPPORTED_LOCKS = "".join(
    f"<D:lockentry><D:lockscope><D:{scope}/></D:lockscope><D:locktype><D:write/></D:locktype></D:lockentry>"
    for scope in ("exclusive", "shared")
)


class LockResource:
    """
    The resource that locks and unlocks files and directories.

    :param now: returns the current wall-clock timestamp.
    :param external_url: the public base URL, or empty.
    """

    router = Klein()
    runs_in_workers = True

    def __init__(self, filesystem: Filesystem, now: Callable[[], int], external_url: str = "") -> None:
        self._filesystem = filesystem
        self._now = now
        self._base_path = urlsplit(external_url).path.rstrip("/")
        self._resolver = RequestResolver(filesystem, external_url)

    @route(router, PATTERN, methods=("LOCK",))
    async def lock(self, request: Request) -> Response:
        """Lock a resource, creating an empty file if it does not exist. Without a body, refresh a lock."""
        write_options.refuse_leases(request.headers)
        body = await request.body.read(MAX_XML_BYTES)
        inode = await self._resolver.find(request)
        session = self._filesystem.drive_session(request.principal)
        seconds = _timeout(request.header("timeout"))
        if not body.strip():
            path = request.path if inode is None else inode.path
            tokens = conditional.lock_tokens(request.headers)
            if not tokens:
                raise BadRequest(
                    "to refresh a lock, send its token in the If header; to create one, send a lockinfo body"
                )
            return self._lock_response(await session.refresh_lock(path, tokens, seconds))
        exclusive, owner = _lock_info(body)
        deep = headers.depth(request, headers.INFINITY, "0") == headers.INFINITY
        check_preconditions(inode, (await self._resolver.check_conditions(request, inode)).target)
        target = await self._create_empty_file(request) if inode is None else inode
        try:
            locked = await session.lock(target.path, seconds, exclusive=exclusive, deep=deep, owner=owner)
        except BaseException:
            if inode is None:
                with suppress(CallFSError):
                    await session.remove_placeholder(target, conditional.lock_tokens(request.headers))
            raise
        return self._lock_response(locked, 201 if inode is None else 200)

    async def _create_empty_file(self, request: Request) -> Inode:
        path = await self._resolver.new_path(request, request.path)
        only_new = Preconditions(
            if_none_match=conditional.ANY, lock_tokens=conditional.lock_tokens(request.headers)
        )
        session = self._filesystem.drive_session(request.principal)
        only_new = await write_options.confine(request, session, path, only_new)
        spec = WriteSpec(preconditions=only_new, readers=write_options.parse_intent(request.headers))
        return await session.create_placeholder(path, spec)

    @route(router, PATTERN, methods=("UNLOCK",))
    async def unlock(self, request: Request) -> Response:
        """Release a lock."""
        match = _TOKEN.fullmatch(request.header("lock-token") or "")
        if match is None:
            raise BadRequest("the Lock-Token header must contain the lock token, as <urn:uuid:…>")
        inode = await self._resolver.require(request)
        await self._filesystem.session(request.principal).unlock(inode.path, match[1])
        return Response(status=204)

    def _lock_response(self, locked: Locked, status: int = 200) -> Response:
        found = active_locks(locked.inode, (locked.lock,), self._now(), self._base_path)
        body = f'{XML_DECLARATION}<D:prop xmlns:D="DAV:"><D:lockdiscovery>{found}</D:lockdiscovery></D:prop>'
        response_headers = {"Content-Type": headers.XML_TYPE, "Lock-Token": f"<{locked.lock.token}>"}
        if locked.inode.etag is not None:
            response_headers["ETag"] = locked.inode.etag
        return Response(status=status, headers=response_headers, body=body.encode())


def active_locks(inode: Inode, locks: Sequence[WriteLock], now: int, base_path: str) -> str:
    """Return the value of the ``lockdiscovery`` property for a file or directory."""
    return "".join(_active_lock(lock, now, base_path) for lock in locks_on(inode, locks))


def _active_lock(lock: WriteLock, now: int, base_path: str) -> str:
    depth = headers.INFINITY if lock.deep else "0"
    root = quote(base_path + headers.PREFIX + lock.path, safe=URL_CHARS)
    return (
        f"<D:activelock><D:lockscope><D:{'exclusive' if lock.exclusive else 'shared'}/></D:lockscope>"
        f"<D:locktype><D:write/></D:locktype><D:depth>{depth}</D:depth>{lock.owner}"
        f"<D:timeout>Second-{max(0, lock.ends_at - now) // 1_000_000}</D:timeout>"
        f"<D:locktoken><D:href>{lock.token}</D:href></D:locktoken>"
        f"<D:lockroot><D:href>{root}</D:href></D:lockroot></D:activelock>"
    )


def _timeout(header: str | None) -> int:
    """Return the lock timeout: the first numeric value in the ``Timeout`` header, clamped to the maximum."""
    match = _SECONDS.search(header or "")
    return MAX_LOCK_SECONDS if match is None else max(1, min(int(match[1]), MAX_LOCK_SECONDS))


def _lock_info(body: bytes) -> tuple[bool, str]:
    """Parse ``lockinfo``, and return whether the lock is exclusive and the serialized ``owner`` element."""
    root = parse(body)
    scope, kind = root.first("{DAV:}lockscope"), root.first("{DAV:}locktype")
    if root.name != "{DAV:}lockinfo" or scope is None:
        raise BadRequest("the request body must be a lockinfo element with a lockscope")
    if kind is None or kind.first("{DAV:}write") is None:
        raise PreconditionFailed("only write locks are supported")
    owner = root.first("{DAV:}owner")
    owner_xml = "" if owner is None else write(owner)
    if len(owner_xml) > MAX_OWNER_CHARACTERS:
        raise BadRequest(f"the owner element of a lock may have at most {MAX_OWNER_CHARACTERS} characters")
    return scope.first("{DAV:}shared") is None, owner_xml
