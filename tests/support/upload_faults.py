"""Holds back a page's uploads, and loses their responses. Playwright's routes cannot pass on a file's content."""

from collections.abc import Callable
from pathlib import Path

from playwright.sync_api import Dialog, Page

from tests.support.browser import wait_for

_SCRIPT = """(() => {
  const send = XMLHttpRequest.prototype.send;
  const gate = window.gate = { allowed: 0, toLose: 0, held: [], active: 0, sent: 0, bytes: 0 };
  gate.pump = () => {
    while (gate.allowed > 0 && gate.held.length) {
      const [request, body] = gate.held.shift();
      gate.allowed--, gate.active++, gate.sent++, gate.bytes += body?.size ?? 0;
      if (gate.toLose > 0) {
        gate.toLose--;
        request.onload = request.onerror;
        Object.defineProperty(request, "status", { value: 0 });
        Object.defineProperty(request, "response", { value: null });
      }
      request.addEventListener("loadend", () => gate.active--);
      send.call(request, body);
    }
  };
  XMLHttpRequest.prototype.send = function (body) {
    gate.held.push([this, body]);
    gate.pump();
  };
  const abort = XMLHttpRequest.prototype.abort;
  XMLHttpRequest.prototype.abort = function () {
    gate.held = gate.held.filter(([request]) => request !== this);
    abort.call(this);
  };
})()"""
_PLAIN_HTTP = "delete Navigator.prototype.locks; delete Crypto.prototype.subtle;"
ALL = 1 << 30


def install(page: Page, is_plain_http: bool = False, on_dialog: Callable[[Dialog], None] = Dialog.accept) -> None:
    """
    Hold the uploads of every page that a profile loads from now on, and accept its questions before a reload.

    :param is_plain_http: also remove the features that a browser offers only with HTTPS.
    :param on_dialog: answers the browser's questions instead.
    """
    page.context.add_init_script(_PLAIN_HTTP * is_plain_http + _SCRIPT)
    page.context.on("dialog", lambda dialog: on_dialog(dialog))


def allow(page: Page, count: int = ALL, lose: int = 0) -> None:
    """Let requests pass, and lose the responses to the first ``lose`` of them."""
    page.evaluate("([allowed, toLose]) => Object.assign(gate, { allowed, toLose }).pump()", [count, lose])


def advance(page: Page, count: int, lose: int = 0) -> None:
    """Let some requests pass, and wait until the server has answered them."""
    allow(page, count, lose)
    wait_for(page, lambda: page.evaluate("gate.allowed + gate.active === 0"))


def drop(page: Page, *paths: Path, x: float = 400, y: float = 400) -> None:
    """Drop local files or folders on the page."""
    data = {"items": [], "files": [str(path) for path in paths], "dragOperationsMask": 1}
    session = page.context.new_cdp_session(page)
    for step in ("dragEnter", "dragOver", "drop"):
        session.send("Input.dispatchDragEvent", {"type": step, "x": x, "y": y, "data": data})
