"""Requests that schemathesis makes from the API's own description."""

import random
import re
import subprocess
import sys

import pytest

from tests.acceptance.conftest import ROOMY_LIMITS, StartDaemon
from tests.support.examples import TIMES
from tests.tiers import sized

NOT_CHECKED = {
    "positive_data_acceptance": "what follows the description can be refused for what is there, or isn't",
    "allow_header_conformance": "OPTIONS gives the same answer for every URL, so that it tells nothing",
}
"""The only checks that are left out, each with the reason."""

WEBSOCKETS = "/v1/files/ws/{path}"
"""Without an upgrade it is the path of a file, and described as such."""
PREFIXED = "^/t/"
"""The key in the header would override the token. ``test_described_messages.py`` covers these."""


# A request with a mistake may be refused for another reason first, such as 410 for a link that has expired.
CONFIGURATION = """
[headers]
Authorization = "Bearer {key}"
[[operations]]
include-path = "/v1/changes/{{path}}"
parameters = {{ "query.wait" = 0 }}
[[operations]]
include-operation-id = "takeLock"
parameters = {{ "query.wait" = 0, "query.ttl" = 1 }}
[checks.negative_data_rejection]
expected-statuses = ["4xx", "5xx"]
"""


@pytest.mark.tools
@pytest.mark.hypothesis
@pytest.mark.timeout(0 if TIMES else 600)
def test_description_holds(start_daemon: StartDaemon) -> None:
    """
    No request makes the server fail, and all answers are as described: status, type, headers, body.

    The suite sends the same requests each time, ``make fuzz`` more, and new ones, in sequences as well.
    """
    daemon = start_daemon({"limits": ROOMY_LIMITS})
    alice = daemon.client("alice")
    # The first name that is tried: so some requests find something.
    alice.put("/0", b"content")
    description = daemon.folder / "openapi.json"
    description.write_bytes(alice.request("GET", "/v1/openapi.json").body)
    (daemon.folder / "schemathesis.toml").write_text(CONFIGURATION.format(key=alice.key))
    options = {
        "--url": daemon.origin,
        "--exclude-path": WEBSOCKETS,
        "--exclude-path-regex": PREFIXED,
        "--exclude-checks": ",".join(NOT_CHECKED),
        "--phases": "examples,fuzzing" + (",coverage,stateful" if TIMES else sized("", ",coverage")),
        "--max-examples": str(5 * TIMES if TIMES else sized(2, 5)),
        "--seed": str(random.randrange(2**32) if TIMES else 1),
        "--request-timeout": "60",
        "--suppress-health-check": "all",
    }
    ended = subprocess.run(
        [sys.executable, "-m", "schemathesis.cli", "run", description.name, "--continue-on-failure", "--no-color"]
        + [word for option in options.items() for word in option],
        cwd=daemon.folder,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    assert ended.returncode == 0, ended.stdout[-20_000:] + ended.stderr[-2000:]
    assert re.search(r"Selected: +(\d+)/\d+\s+Tested: +\1\n", ended.stdout), ended.stdout[-3000:]
    assert not [event for event in daemon.access_events() if event["status"] == 500]
