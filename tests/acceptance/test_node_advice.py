"""The advice about misconfigured and crashed diskless nodes."""

import pytest

from tests.acceptance.test_rewinds import diskless as diskless
from tests.acceptance.test_rewinds import findings, on_redis
from tests.support.advice import follows_advice
from tests.support.daemon import callfs
from tests.support.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.moto]


@follows_advice("callfs.jobs.health.store", "auth.internal_proxy_secret", "forgotten within three minutes")
def test_a_peer_with_a_wrong_secret_and_a_crashed_peer(start_daemon, redis, diskless):
    def advice():
        return "".join(
            each["next_step"] or ""
            for each in findings(node)
            if (each["subject_kind"], each["subject_name"]) == ("node", "peer")
        )

    node = start_daemon(settings := on_redis(redis) | diskless)
    auth = node.settings["auth"]
    wrong = auth | {"internal_proxy_secret": node.internal_secret[::-1]}
    peer = start_daemon(settings | {"auth": wrong, "instance_discovery": {"instance_id": "peer"}})
    assert "auth.internal_proxy_secret" in advice()
    peer.write_config({"auth": auth})
    peer.restart()
    assert advice() == ""

    config = ("-c", str(node.config_path))
    assert peer.terminate() == 0  # it unregisters, but scripts still remove it
    removed = callfs("node", "drain", "peer", "--forget", *config)
    assert removed.returncode == 0, removed.stderr
    assert "unknown node" in callfs("node", "forget", "typo", *config).stderr

    peer.start().kill()
    assert "forgotten within three minutes" in advice()
    drained = callfs("node", "drain", "peer", *config)
    assert (drained.returncode, "Nothing is left on peer" in drained.stdout) == (0, True), drained.stderr
    assert callfs("node", "forget", "peer", "--force", *config).returncode == 0
    assert advice() == ""


@pytest.mark.full
@pytest.mark.timeout(150)
def test_two_nodes_with_one_id(start_daemon, redis, diskless):
    settings = on_redis(redis) | diskless | {"instance_discovery": {"instance_id": "twin"}}
    node = start_daemon(settings)
    start_daemon(settings | {"auth": node.settings["auth"]})
    eventually(
        lambda: b"duplicate_id" in node.client("carol").request("GET", "/metrics").body,
        within_seconds=90,
        what="the alarm",
    )
    assert "duplicate_id" in [each["alarm"] for each in findings(node)]
