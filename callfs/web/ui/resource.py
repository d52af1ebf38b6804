"""The web UI at ``/``, and the session cookie that lets a browser load files directly."""

from collections.abc import Callable, Mapping

from klein import Klein

from callfs.auth.browser_session import BrowserSessions
from callfs.errors import NotFound, PermissionDenied
from callfs.web import response_headers
from callfs.web.compression import accepts_gzip
from callfs.web.credentials import bearer_token, session_headers
from callfs.web.messages import Audience, Policy, Request, Response
from callfs.web.query import Parameter
from callfs.web.routing import Access, Operation, route
from callfs.web.semantics.conditional import ReadOutcome, evaluate_read
from callfs.web.semantics.representation import JSON, prefers
from callfs.web.ui.assets import INDEX_FILE, PageFile, is_version, version

HTML = "text/html"
_NOT_FOUND_MESSAGE = "no resource at this URL; file paths begin with /v1/files/"
_CALLBACK = tuple(
    Parameter(name, "Added by the OpenID Connect provider.")
    for name in (
        "code",
        "state",
        "session_state",
        "iss",
        "scope",
        "authuser",
        "prompt",
        "error",
        "error_description",
    )
)


def _cache_control(name: str) -> str:
    if name.startswith(f"{version()}/"):
        return "max-age=31536000, immutable"
    # Browsers ask for the manifest and its icons at every visit, and none of them affects the page.
    return "max-age=86400" if name.startswith(("manifest.", "icon")) else "no-cache"


class WebUIResource:
    """
    The static files of the web UI. Non-browser clients get 404 for ``/``, as if the web UI were disabled.

    :param files: the web UI's files by name. Empty if the web UI is disabled.
    """

    router = Klein()
    runs_in_workers = True

    def __init__(self, files: Mapping[str, PageFile]) -> None:
        self._files = files

    @route(router, "/", methods=("GET", "HEAD"), access=Access.PUBLIC, parameters=_CALLBACK)
    async def index(self, request: Request) -> Response:
        """Return the web UI's index page if the client prefers HTML."""
        if not prefers(request.header("accept"), HTML, JSON):
            raise NotFound(_NOT_FOUND_MESSAGE)
        return self._file(request, INDEX_FILE)

    @route(router, "/page/{name}", methods=("GET", "HEAD"), access=Access.PUBLIC)
    async def asset(self, request: Request) -> Response:
        """Return a script, style sheet or image of the web UI."""
        return self._file(request, request.captured["name"])

    @route(router, "/page/{directory}/{name}", methods=("GET", "HEAD"), access=Access.PUBLIC)
    async def nested_asset(self, request: Request) -> Response:
        """Return a file in a subdirectory of the web UI, or a file at its versioned URL."""
        return self._file(request, f"{request.captured['directory']}/{request.captured['name']}")

    @route(router, "/page/{version}/{directory}/{name}", methods=("GET", "HEAD"), access=Access.PUBLIC)
    async def versioned_asset(self, request: Request) -> Response:
        """Return a file in a subdirectory of the web UI at its versioned URL."""
        return self._file(request, "{version}/{directory}/{name}".format_map(request.captured))

    def _file(self, request: Request, name: str) -> Response:
        first, _, rest = name.partition("/")
        # A tab that was opened before an upgrade asks for another version. It gets today's file, but only once.
        file = self._files.get(rest if is_version(first) else name)
        if file is None:
            raise NotFound(_NOT_FOUND_MESSAGE)
        headers = {"Cache-Control": _cache_control(name)}
        headers["Vary"] = "Accept, Accept-Encoding" if name == INDEX_FILE else "Accept-Encoding"
        encoding = {}
        if accepts_gzip(request.headers) and file.compressed is not None:
            file, encoding = file.compressed, {"Content-Encoding": "gzip"}
        headers["ETag"] = file.etag
        if evaluate_read(request.headers, file.etag, None) is ReadOutcome.NOT_MODIFIED:
            return Response(status=304, headers=headers, policy=Policy.PAGE, audience=Audience.ANYONE)
        return Response(
            headers={"Content-Type": file.content_type, **encoding, **headers},
            body=b"" if request.method == "HEAD" else file.content,
            content_length=len(file.content),
            policy=Policy.PAGE,
            audience=Audience.ANYONE,
        )


class SessionResource:
    """
    Routes that set and clear the session cookie with which a browser loads files directly.

    :param now: returns the current wall-clock timestamp.
    :param base_path: the path of ``server.external_url``, such as ``/store``, which prefixes every URL.
    """

    router = Klein()
    runs_in_workers = True

    def __init__(self, sessions: BrowserSessions, now: Callable[[], int], base_path: str = "") -> None:
        self._sessions = sessions
        self._now = now
        self._base_path = base_path.rstrip("/")

    @route(router, "/v1/session", methods=("POST",), status=204)
    @Operation("beginSession", "system", "The cookie is set.", errors=(403,), sends=(response_headers.COOKIE,))
    async def begin(self, request: Request) -> Response:
        """
        Set a session cookie that lets a browser read files.

        The cookie is valid for at most 12 hours, and only for GET and HEAD under /v1/files.
        """
        key = bearer_token(request.header("authorization") or "") or ""
        cookie = self._sessions.cookie(request.principal, key, self._now())
        if cookie is None:
            raise PermissionDenied("sessions are only available to users with an API key")
        return Response(status=204, headers=session_headers(request.host, request.secure, self._base_path, cookie))

    @route(router, "/v1/session", methods=("DELETE",), status=204)
    @Operation("endSession", "system", "The cookie is cleared.", sends=(response_headers.COOKIE,))
    async def end(self, request: Request) -> Response:
        """Clear the session cookie."""
        return Response(status=204, headers=session_headers(request.host, request.secure, self._base_path, None))
