"""An application's page on another origin, against the node that one ``callfs serve`` command starts."""

import io
import threading
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from PIL import Image
from playwright.sync_api import expect

from tests.browser.samples import picture, silence
from tests.support.browser import WAIT_MS, wait_for
from tests.support.s3_api import RawS3, s3_client, s3_endpoint
from tests.support.served import PASSWORD, Served

SHOWS_PDF = True

PUT = """async ([url, type, bytes]) => {
  const body = new Uint8Array(bytes);
  const response = await fetch(url, { method: "PUT", headers: { "Content-Type": type }, body });
  return [response.status, response.headers.get("ETag")];
}"""
POST = """async ({ url, fields }) => {
  const body = new FormData();
  for (const [name, value] of Object.entries(fields)) body.append(name, value);
  body.append("file", new Blob(["form"]));
  return (await fetch(url, { method: "POST", body })).status;
}"""
SCRIPT = "<script>document.documentElement.setAttribute('id', 'ran')</script>"
ACTIVE = {
    "text/html": f"<html id='inert'>{SCRIPT}</html>",
    "image/svg+xml": f"<svg xmlns='http://www.w3.org/2000/svg' id='inert'>{SCRIPT}</svg>",
    "application/xml": f"<html xmlns='http://www.w3.org/1999/xhtml' id='inert'>{SCRIPT}</html>",
}
RED, TEAL = (255, 0, 0), (0, 128, 128)


class _EmptyPage(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        self.wfile.write(b"<!doctype html><title>Application</title>")

    def log_message(self, *arguments):
        pass


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with closing(
        Served(tmp_path_factory.mktemp("node"), "--bucket", "uploads", "--bucket", "assets:public")
    ) as node:
        yield node.start()


@pytest.fixture
def s3(node):
    with closing(s3_client(node, "app", signature_version="s3v4")) as client:
        yield client


@pytest.fixture
def application(browser):
    """A page on another site. Unlike ``window``, it allows the violations of a policy that some tests cause."""
    with (
        ThreadingHTTPServer(("127.0.0.1", 0), _EmptyPage) as server,
        browser.new_context(ignore_https_errors=True) as context,
    ):
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        context.set_default_timeout(WAIT_MS)
        page = context.new_page()
        page.goto(f"http://localhost:{server.server_port}/")
        yield page
        server.shutdown()


@pytest.fixture
def upload(application, s3, node):
    """Return a function that uploads from the page to the public bucket, and returns the public URL."""

    def upload(key, content_type, content):
        url = s3.generate_presigned_url("put_object", {"Bucket": "assets", "Key": key, "ContentType": content_type})
        assert application.evaluate(PUT, [url, content_type, list(content)])[0] == 200
        return f"{s3_endpoint(node)}/assets/{key}"

    return upload


def red_pdf():
    content = io.BytesIO()
    Image.new("RGB", (400, 400), RED).save(content, "PDF")
    return content.getvalue()


def shows(element, color):
    """Return whether a tenth of an element has about this color on the screen."""
    image = Image.open(io.BytesIO(element.screenshot())).convert("RGB")
    colors = image.getcolors(image.width * image.height)
    count = sum(number for number, each in colors if all(abs(a - b) < 8 for a, b in zip(each, color, strict=True)))
    return count > image.width * image.height / 10


def assert_plays(page, selector="video"):
    page.locator(selector).evaluate(
        "player => { player.muted = true; player.play(); }"
    )  # its promise may never settle
    wait_for(page, lambda: page.locator(selector).evaluate("player => player.currentTime > 0"))


def test_upload_and_show(application, upload, video, node):
    pdf = upload("a.pdf", "application/pdf", red_pdf())
    image = upload("a.png", "image/png", picture(200, 200))
    film = upload("a.webm", "video/webm", video)
    size = "width=380 height=330"
    # One at a time, because each PDF viewer takes seconds of CPU time to start.
    for name, attribute in (("iframe", "src"), ("embed", "src"), ("object", "data")):
        application.set_content(f"<{name} {attribute}='{pdf}' {size}></{name}>")
        wait_for(application, lambda name=name: shows(application.locator(name), RED))
    application.set_content(f"<img src='{image}'><video src='{film}'></video>")
    wait_for(application, lambda: shows(application.locator("img"), TEAL))
    assert_plays(application)
    assert application.locator("video").evaluate("player => player.videoWidth") == 320
    assert application.evaluate("async url => (await fetch(url)).status", image) == 200, "despite the cached copy"

    listings = ("", "/", "?list-type=2", "?prefix=a", "?versions", "?uploads", "?policy", "?acl")
    for target in ("/", *(f"/assets{each}" for each in listings)):
        assert RawS3(node, None)("GET", target).status == 403, target
    nobody = node.client(None)
    for target in ("", "/assets", "/assets/", "/assets/?archive=zip", "/assets?archive=zip", "/?archive=zip"):
        for accept in ("text/html", "application/json"):
            assert nobody.request("GET", f"/public{target}", None, {"Accept": accept}).status == 404, target
    for route in ("files", "directories", "search", "changes", "history"):
        assert nobody.request("GET", f"/v1/{route}/assets/").status == 401, route
    assert nobody.request("PROPFIND", "/dav/assets/", None, {"Depth": "1"}).status == 401
    assert (
        RawS3(node, None)("PUT", "/assets/b", b"").status
        == RawS3(node, None)("DELETE", "/assets/a.pdf").status
        == 403
    )


def test_open_directly(application, upload, video):
    sound = upload("b.wav", "audio/wav", silence(1))
    film = upload("b.webm", "video/webm", video)
    pdf = upload("b.pdf", "application/pdf", red_pdf())
    image = upload("b.png", "image/png", picture(200, 200))
    for url in (sound, film):
        application.goto(url)
        assert_plays(application)
    application.goto(pdf)
    wait_for(application, lambda: shows(application, RED))
    application.goto(image)
    wait_for(application, lambda: shows(application.locator("img"), TEAL))


def test_active_content_runs_no_script(application, upload):
    urls = [upload(f"active-{number}", kind, text.encode()) for number, (kind, text) in enumerate(ACTIVE.items())]
    disguised = [upload(kind, kind, ACTIVE["text/html"].encode()) for kind in ("image/png", "application/pdf")]
    application.set_content("".join(f"<iframe src='{url}'></iframe>" for url in urls))
    assert not [
        frame for frame in application.frames if frame.url in urls and frame.locator("#inert, #ran").count()
    ]
    for url in urls:
        application.goto(url)
        assert application.evaluate("[document.documentElement.id, origin]") == ["inert", "null"]
    for url in disguised:
        application.goto(url)
        assert application.locator("#inert, #ran").count() == 0


def test_forms_and_multipart_uploads(application, s3):
    assert application.evaluate(POST, s3.generate_presigned_post("uploads", "form")) == 204
    assert s3.get_object(Bucket="uploads", Key="form")["Body"].read() == b"form"
    names = {"Bucket": "uploads", "Key": "parts"}
    names["UploadId"] = s3.create_multipart_upload(**names)["UploadId"]
    url = s3.generate_presigned_url("upload_part", names | {"PartNumber": 1})
    _, etag = application.evaluate(PUT, [url, "text/plain", list(b"part")])
    s3.complete_multipart_upload(**names, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})
    assert s3.get_object(Bucket="uploads", Key="parts")["Body"].read() == b"part"


def test_the_root_user_signs_in_to_the_web_ui(blank, node):
    blank.goto(node.origin)
    blank.fill("#user", "admin")
    blank.fill("#password", PASSWORD)
    blank.keyboard.press("Enter")
    expect(blank.get_by_text("incorrect user name or password")).to_be_visible()
    blank.fill("#user", "app")
    blank.keyboard.press("Enter")
    expect(blank.get_by_role("option")).to_contain_text(["assets", "uploads"])
    assert PASSWORD not in blank.evaluate("JSON.stringify([{...localStorage}, {...sessionStorage}])")
    node.client("app").put("/uploads/c.wav", silence(1), headers={"Content-Type": "audio/wav"})
    blank.goto(f"{node.origin}/v1/files/uploads/c.wav")
    assert_plays(blank)
