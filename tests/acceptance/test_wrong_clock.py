"""A single node that boots with a fast clock."""

import json
import sys
import time
from contextlib import closing
from urllib.parse import urlsplit

import pyotp
import pytest

from callfs.client import Client
from tests.support.daemon import Daemon
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow

PASSWORD = "a long enough password"
FAST = """
import pathlib, sys, time
from callfs.cli.server import run_server
from callfs.jobs import clock

clock.INTERVAL_SECONDS, clock.MAX_DOUBT_DOWNTIME = 0.1, 0  # as if the correction came after more than an hour
true_time, corrected = time.time_ns, pathlib.Path("corrected")
time.time_ns = lambda: true_time() + (0 if corrected.exists() else 2 * 3600 * 10**9)
sys.exit(run_server(pathlib.Path(sys.argv[-1])))
"""


def test_codes_and_links_work_as_soon_as_the_clock_is_corrected(tmp_path):
    with closing(Daemon(tmp_path).start()) as node, Client(node.origin, node.keys["carol"]) as admin:
        admin.write("/a", b"text")
        link = urlsplit(admin.share("/a", seconds=3600).url).path
        admin.add_user("grace")
        admin.set_password("grace", PASSWORD)
        node.keys["grace"] = admin.sign_in("grace", PASSWORD)
        assert node.terminate() == 0

        node.start(launcher=(sys.executable, "-c", FAST))
        with closing(node.client(None)) as guest, closing(node.client("grace")) as grace:
            assert guest.request("GET", link).status == 410
            (tmp_path / "corrected").touch()
            eventually(lambda: "history_expiry_paused" in node.log_path.read_text(), what="doubt")
            assert guest.request("GET", link).body == b"text"

            def post(step, **order):
                headers = {"Content-Type": "application/json"}
                return grace.request("POST", f"/v1/me/second-factor/{step}", json.dumps(order).encode(), headers)

            app = pyotp.parse_uri(post("secret").json()["uri"])
            assert post("enable", secret=app.secret, code=app.now(), current_password=PASSWORD).status == 200
        assert admin.sign_in("grace", PASSWORD, code=app.at(int(time.time()) + 30))
