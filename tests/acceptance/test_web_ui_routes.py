"""The routes that serve the web UI, and its session cookie."""

import gzip
import re

import pytest

from callfs.web.ui.assets import page_files, version


def test_only_browsers_get_the_page(nobody):
    nobody.request("GET", "/").refused(404, "NOT_FOUND")
    nobody.request("GET", "/", headers={"Accept": "*/*"}).refused(404, "NOT_FOUND")
    found = nobody.request("GET", "/", headers={"Accept": "text/html,*/*;q=0.8"})
    assert found["Content-Type"] == "text/html; charset=utf-8"
    assert "script-src 'self'" in found["Content-Security-Policy"]
    assert nobody.request("GET", "/page/app.js", headers={"If-None-Match": "*"}).status == 304


def test_disabled(start_daemon):
    client = start_daemon({"server": {"page": False}}).client(None)
    client.request("GET", "/", headers={"Accept": "text/html"}).refused(404, "NOT_FOUND")
    client.close()


def test_assets(nobody):
    for name, file in page_files().items():
        found = nobody.request("GET", f"/page/{name}")
        assert found["Content-Type"] == file.content_type
        assert found["Cache-Control"] == "no-cache" or name.endswith((".webmanifest", ".png", ".svg"))
        assert found.body == file.content or name == "index.html"  # see support/no_preloads.py
    for name in ("common", "common/missing.js", "../resource.py", "..%2Fresource.py", "common/../../resource.py"):
        assert nobody.request("GET", f"/page/{name}").status == 404


def test_only_the_current_version_is_cached(nobody):
    index = nobody.request("GET", "/", headers={"Accept": "text/html"})
    assert index["Cache-Control"] == "no-cache"
    urls = set(re.findall('"(page/[^"]+)"', index.body.decode()))
    assert {url for url in urls if not url.startswith(f"page/{version()}/")} == {"page/manifest.webmanifest"}
    for name in ("app.js", "common/api.js"):
        current, other = (nobody.request("GET", f"/page/{each}/{name}") for each in (version(), "v-" + "0" * 12))
        assert current.body == other.body == page_files()[name].content
        assert (current["Cache-Control"], other["Cache-Control"]) == ("max-age=31536000, immutable", "no-cache")
    assert nobody.request("GET", "/page/files/common/api.js").status == 404


def test_assets_are_compressed_on_request(nobody):
    plain = nobody.request("GET", "/page/app.js", headers={"Accept-Encoding": "gzip;q=0, br"})
    packed = nobody.request("GET", "/page/app.js", headers={"Accept-Encoding": "br, gzip"})
    assert (plain.get("Content-Encoding"), packed["Content-Encoding"]) == (None, "gzip")
    assert gzip.decompress(packed.body) == plain.body
    assert plain["ETag"] != packed["ETag"]
    assert "Accept-Encoding" in plain["Vary"]


class TestCookie:
    @pytest.fixture
    def cookie(self, alice):
        return {"Cookie": alice.request("POST", "/v1/session")["Set-Cookie"].partition(";")[0]}

    def test_reads_files(self, alice, nobody, home, cookie):
        alice.stored(f"{home}/f", b"text")
        alice.request("PATCH", f"/v1/files{home}/f", b'{"mode": "0600"}')
        assert nobody.request("GET", f"/v1/files{home}/f", headers=cookie).body == b"text"

    def test_changes_nothing(self, alice, nobody, home, cookie):
        alice.stored(f"{home}/f", b"text")
        target = f"/v1/files{home}/f"
        upgrade = {"Upgrade": "websocket", "Connection": "Upgrade", "Sec-WebSocket-Version": "13"}
        for method, path, more in (
            ("DELETE", target, {}),
            ("PUT", target, {}),
            ("GET", f"/v1/directories{home}", {}),
            ("POST", "/v1/links/generate", {}),
            ("GET", target, {"Sec-Fetch-Site": "cross-site"}),
            ("GET", target, {"Sec-Fetch-Site": "same-site"}),
            ("GET", f"/v1/files/ws{home}/f?mode=upload", upgrade),
        ):
            nobody.request(method, path, headers={**cookie, **more}).refused(401, "AUTHENTICATION_FAILED")

    def test_forged(self, nobody, home, cookie):
        name, _, value = cookie["Cookie"].partition("=")
        user, end, signature = value.split(".")
        for forged in (
            f"{user}.{int(end) + 1}.{signature}",
            f"Y2Fyb2w.{end}.{signature}",
            f"{user}.{end}.",
            "",
            ".",
        ):
            headers = {"Cookie": f"{name}={forged}"}
            nobody.request("GET", f"/v1/files{home}", headers=headers).refused(401, "AUTHENTICATION_FAILED")
