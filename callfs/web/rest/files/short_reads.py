"""The short path for ``GET`` and ``HEAD`` of ``/v1/files/{path}``; see :mod:`callfs.web.server.http.short_path`."""

from callfs.fs.cached_reads import CachedFile, CachedReads
from callfs.fs.filesystem import Filesystem
from callfs.model import Principal
from callfs.paths import from_url
from callfs.web.application import NO_CAPTURES, Target
from callfs.web.credentials import RequestAuthenticator
from callfs.web.messages import Request, Response
from callfs.web.rest.files import download
from callfs.web.rest.files.resource import PATTERN, READ_PARAMETERS
from callfs.web.rest.files.thumbnail import ThumbnailRead, Via, is_thumbnail_request
from callfs.web.semantics import conditional
from callfs.web.server.http.front_end import Incoming
from callfs.web.server.http.short_path import Read

PREFIX = "/v1/files/"

_HANDLED_PARAMETERS = {"download", "filename", "thumbnail", "fit", "format"}
_OTHER_PARAMETERS = frozenset(each.name for each in READ_PARAMETERS) - _HANDLED_PARAMETERS
"""The route's remaining parameters. It ignores those that it does not declare, such as a cache buster."""


class FileReader:
    """The reader for requests with an API key or a session cookie."""

    def __init__(self, filesystem: Filesystem, files: CachedReads, credentials: RequestAuthenticator) -> None:
        self._filesystem = filesystem
        self._files = files
        self._credentials = credentials

    def recognize(self, incoming: Incoming) -> Read | None:
        """See :class:`callfs.web.server.http.short_path.Reader`."""
        head = incoming.head
        if not head.path.startswith(PREFIX):
            return None
        principal = self._credentials.cached_sender(head, incoming.client_address, incoming.secure)
        return None if principal is None else read_of(incoming, principal, head.path)

    def respond(self, read: Read, file: CachedFile) -> Response | None:
        """Respond like :meth:`callfs.web.rest.files.resource.FileResource.read`."""
        request: Request = read.request
        inode, instance_id, disposition = file.inode, self._filesystem.instance_id, download.disposition_of(request)
        if request.parameters and is_thumbnail_request(request):
            return ThumbnailRead(self._filesystem, request, inode, Via.CREDENTIALS, disposition).cached_response()
        if request.method == "HEAD":
            return download.head_response(request, inode, instance_id, disposition=disposition)
        if conditional.is_conditional(request.headers):
            response = download.not_modified_response(request, inode, disposition=disposition)
            if response is not None:
                return response
        opened = self._files.open(file)
        if opened is None:
            return None
        return download.get_response(request, opened, instance_id, disposition=disposition)


def read_of(incoming: Incoming, principal: Principal, raw_path: str) -> Read | None:
    """Return the read of a path that starts with :data:`PREFIX`, unless it asks for more than a file."""
    path, directory_expected = from_url(raw_path[len(PREFIX) - 1 :].encode("latin-1"))
    if directory_expected:
        return None
    request = incoming.tentative_request(principal, Target(path, False, NO_CAPTURES))
    if request.parameters and not _OTHER_PARAMETERS.isdisjoint(request.parameters):
        return None
    return Read(principal, path, PATTERN, request)
