"""Compares a first and a second visit to the web UI, over HTTP/2 at 80 ms, with the last release."""

import base64
import contextlib
import hashlib
import shutil
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from playwright.sync_api import Browser, sync_playwright

from benchmarks.figures import Figure, Scale, compare, interleave
from benchmarks.released import versions
from benchmarks.subjects import CALLFS
from tests.support.browser import QUIET, enter_key
from tests.support.daemon import Daemon
from tests.support.releases import PREVIOUS_RELEASE
from tests.support.slow_link import slow_link

_FIGURES = (
    ("first visit, until the sign-in page", "ms"),
    ("first visit, dependent round trips", "round trips"),
    ("second visit, until the files", "ms"),
    ("second visit, requests", "requests"),
)
_TIMES = "performance.getEntriesByType('resource').map((each) => [each.startTime, each.responseEnd])"


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Visit each version with a new profile, sign in, and open the page again."""
    with contextlib.ExitStack() as stack:
        nodes = {}
        for name, environment in versions(directory).items():
            (directory / name).mkdir()
            node = nodes[name] = Daemon(directory / name, fresh=True, secure=True, environment=environment)
            stack.callback(node.close)
            node.start().client().stored("/file")
        # Chromium caches nothing from a server whose certificate it merely tolerates.
        trusted = ",".join(_key_digest(node.cert_path) for node in nodes.values())
        launch = stack.enter_context(sync_playwright()).chromium.launch
        arguments = [*QUIET, f"--ignore-certificate-errors-spki-list={trusted}"]
        browser = stack.enter_context(launch(executable_path=shutil.which("chromium"), args=arguments))
        visits = {
            name: partial(_visit_twice, browser, stack.enter_context(slow_link(node.port)), node.keys["alice"])
            for name, node in nodes.items()
        }
        results = interleave(scale.rounds, visits)
    for index, (title, unit) in enumerate(_FIGURES):
        new, old = ([each[index] for each in results[name]] for name in (CALLFS, PREVIOUS_RELEASE))
        yield compare(f"web UI at 80 ms: {title}", (new, old), unit, PREVIOUS_RELEASE)


def _key_digest(certificate: Path) -> str:
    key = x509.load_pem_x509_certificate(certificate.read_bytes()).public_key()
    digest = hashlib.sha256(key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)).digest()
    return base64.b64encode(digest).decode()


def _visit_twice(browser: Browser, port: int, key: str) -> tuple[float, int, float, int]:
    with browser.new_context() as context:
        page, started = context.new_page(), time.perf_counter()
        page.goto(f"https://127.0.0.1:{port}/")
        page.wait_for_selector("#sign-in")
        first_seconds, depth = time.perf_counter() - started, 1 + _longest_chain(page.evaluate(_TIMES))
        with page.expect_request(lambda request: "wait=" in request.url):  # the last request of a visit
            enter_key(page, key)
        requests: list[object] = []
        session = context.new_cdp_session(page)
        session.on("Network.requestWillBeSentExtraInfo", lambda each: requests.append(each))
        session.send("Network.enable")
        started = time.perf_counter()
        page.reload()
        page.wait_for_selector("#entry-0")
        second_seconds = time.perf_counter() - started
        page.wait_for_timeout(1000)
        return first_seconds * 1000, depth, second_seconds * 1000, len(requests)


def _longest_chain(times: list[list[float]]) -> int:
    """Return the largest number of requests of which each began after the previous one had ended."""
    count, free_at = 0, 0.0
    for start, end in sorted(times, key=lambda each: each[1]):
        if start >= free_at and end - start > 40:  # a shorter one came from the cache
            count, free_at = count + 1, end
    return count
