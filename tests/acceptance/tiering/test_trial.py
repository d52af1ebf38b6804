"""A trial on the bucket of a running original."""

import pytest

from tests.acceptance.tiering.test_second_database import collections, with_files
from tests.support.daemon import merged
from tests.support.s3 import shared_server
from tests.support.tiering import EAGER, bucket_settings, findings, objects, run
from tests.support.waiting import eventually

pytestmark = [pytest.mark.moto, pytest.mark.timeout(180)]


def bucket_state(node):
    s3, prefix = shared_server(), node.settings["backend"]["s3_key_prefix"]
    listed = s3.client().list_objects_v2(Bucket=s3.bucket, Prefix=prefix)["Contents"]
    return {each["Key"]: (each["ETag"], each["LastModified"]) for each in listed}


def test_a_trial_only_reads_the_bucket(start_daemon, tmp_path):
    settings = bucket_settings(default_backend="s3", garbage_delay=0)
    original = with_files(start_daemon(settings, launcher=EAGER))
    original.client().stored("/gone", b"gone")
    run(original, f"backup --include-s3 {tmp_path}/backups")
    assert original.client().request("DELETE", "/v1/files/gone").status == 204
    eventually(lambda: len(objects(original)) == 2, within_seconds=30, what="the deletion")
    before = bucket_state(original)

    trial = start_daemon(merged(settings, {"server": {"trial": True}}), start=False)
    assert "A trial does not write to the bucket" in run(trial, f"restore {tmp_path}/backups", 1)
    client = trial.start(launcher=EAGER).client()
    assert client.content("/a") == b"a"
    refused = client.put("/new", b"new")
    assert (refused.status, b"is a trial" in refused.body) == (507, True)
    assert client.request("DELETE", "/v1/files/a").status == 204
    for _ in range(2):
        last = collections(trial)
        eventually(lambda last=last: collections(trial) != last, within_seconds=30, what="the janitor")
    assert findings(trial)["trial"]["needs_action"]
    assert not {"second_database", "s3_claim_failed"} & {*findings(trial), *findings(original)}
    assert trial.terminate() == 0
    assert bucket_state(original) == before

    original.client().stored("/during the trial")
    assert original.terminate() == 0
    trial.write_config({"server": {"trial": False}})
    assert trial.start(launcher=EAGER).client().put("/new", b"new").status == 201
    assert trial.terminate() == 0
    assert "Adopted 1 file" in run(trial, "fsck --adopt-unclaimed")


def test_a_trial_refuses_the_bucket_of_another_store(start_daemon):
    other, trial = start_daemon(bucket_settings()), start_daemon({"server": {"trial": True}})
    assert trial.terminate() == 0
    trial.write_config(
        {"backend": {key: value for key, value in other.settings["backend"].items() if "s3_" in key}}
    )
    assert trial.launch().wait_ended() == 1
    assert "belongs to the metadata store" in trial.log_text()
