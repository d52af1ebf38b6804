"""Pages of other origins."""

import re
from pathlib import Path

import callfs
from callfs.web.cors import CorsPolicy, Vocabulary
from callfs.web.front_end import RestFrontEnd
from callfs.web.messages import Policy, Request, Response
from callfs.web.server.http.context import SiteSettings
from callfs.web.tus.front_end import TusFrontEnd
from callfs.web.webdav.front_end import WebdavFrontEnd
from callfs.web.webdav.headers import OPTIONS
from tests.support.site import KEY, SiteCase

ALL = Vocabulary.union(each.vocabulary for each in (RestFrontEnd, TusFrontEnd, WebdavFrontEnd))
APP = "https://app.example.org"
ASKS = {"origin": APP, "access-control-request-method": "PUT"}


def test_allowed() -> None:
    """A page of a configured origin may read answers and their headers, and show files."""
    rules = CorsPolicy([APP])
    found = rules.response_headers({"origin": APP}, Policy.STORED, ALL)
    assert (found["Access-Control-Allow-Origin"], found["Vary"]) == (APP, "Origin")
    assert found["Cross-Origin-Resource-Policy"] == "cross-origin"
    assert "Upload-Offset" in found["Access-Control-Expose-Headers"].split(", ")
    assert "Cross-Origin-Resource-Policy" not in rules.response_headers({"origin": APP}, Policy.OWN, ALL)
    assert "PUT" in rules.preflight_headers(ASKS, ALL)["Access-Control-Allow-Methods"]


def test_other_protocols() -> None:
    """A page may use WebDAV and tus, send a trace context, and read the headers of a download."""
    rules = CorsPolicy([APP])
    found = {**rules.preflight_headers(ASKS, ALL), **rules.response_headers(ASKS, Policy.STORED, ALL)}
    for header, needed in {
        "Allow-Methods": OPTIONS["Allow"],
        "Allow-Headers": "Depth, Destination, Overwrite, Lock-Token, Timeout, traceparent, X-Request-ID",
        "Expose-Headers": "Accept-Ranges, Content-Encoding, DAV, Lock-Token",
    }.items():
        assert set(needed.split(", ")) <= set(found[f"Access-Control-{header}"].split(", "))


def test_others() -> None:
    """Another origin, or none, gets nothing but what caches need; without configured ones nobody gets anything."""
    for headers in ({}, {"origin": "https://evil.example"}, {"origin": APP + ".evil.example"}, {"origin": "null"}):
        assert CorsPolicy([APP]).response_headers(headers, Policy.STORED, ALL) == {"Vary": "Origin"}
        assert CorsPolicy([APP]).preflight_headers({**ASKS, "origin": "", **headers}, ALL) == {}
    assert CorsPolicy().response_headers({"origin": APP}, Policy.STORED, ALL) == {}


def test_every_origin() -> None:
    """Where every origin may, none is named, and nothing that the browser adds by itself ever counts."""
    found = CorsPolicy(["*"]).response_headers({"origin": APP}, Policy.OWN, ALL)
    assert found["Access-Control-Allow-Origin"] == "*"
    assert "Access-Control-Allow-Credentials" not in found


def test_headers_are_complete() -> None:
    """Every header of CallFS's own in the code of the API is exposed, or may be sent; not those between nodes."""
    folder, between_nodes = Path(callfs.__file__).parent / "web", ("blobs.py", "remote.py", "local.py")
    text = "".join(path.read_text() for path in folder.rglob("*.py") if path.name not in between_nodes)
    assert set(re.findall(r"X-CallFS-[\w-]+", text)) <= {*ALL.request_headers, *ALL.response_headers}


class SiteTests(SiteCase):
    """Over HTTP."""

    async def test_page(self) -> None:
        """A page asks before its request, and can read refusals as well as answers."""

        async def varies(request: Request) -> Response:
            return Response(headers={"Vary": "Accept"})

        await self.serve(varies, SiteSettings(cross_origin=CorsPolicy([APP])))
        lines = f"Origin: {APP}\r\nAccess-Control-Request-Method: PUT\r\n"
        asked = await self.ask(f"OPTIONS /v1/files/x HTTP/1.1\r\nHost: x\r\n{lines}\r\n".encode(), "OPTIONS")
        assert asked.status == 204
        assert asked["Access-Control-Allow-Origin"] == APP
        assert "Authorization" in asked["Access-Control-Allow-Headers"]
        answer = await self.get("/v1/files/x", {"Origin": APP})
        assert (answer["Access-Control-Allow-Origin"], answer["Vary"]) == (
            APP,
            "Accept, Origin, Authorization, Cookie",
        )
        refused = await self.get("/v1/files/x", {"Origin": APP, "Authorization": "Bearer wrong"})
        assert (refused.status, refused["Access-Control-Allow-Origin"]) == (401, APP)
        assert (await self.get("/v1/files/x", KEY)).get("Access-Control-Allow-Origin") is None
