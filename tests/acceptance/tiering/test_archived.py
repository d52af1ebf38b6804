"""Objects that a lifecycle rule has archived, with a real daemon and a real bucket."""

import os

import pytest
from botocore.exceptions import ClientError

from callfs.client import Client, Unavailable
from callfs.client.retries import on_retry
from tests.support.advice import follows_advice
from tests.support.s3 import shared_server
from tests.support.s3_api import s3_client, s3_settings
from tests.support.tiering import bucket_settings, findings, objects, run, wait_for, wait_for_end

pytestmark = [pytest.mark.moto, pytest.mark.timeout(180)]


def set_class(keys, storage_class):
    s3 = shared_server()
    for key in keys:
        source = {"Bucket": s3.bucket, "Key": key}
        s3.client().copy_object(**source, CopySource=source, StorageClass=storage_class)


def restore(keys):
    s3 = shared_server()
    for key in keys:
        s3.client().restore_object(Bucket=s3.bucket, Key=key, RestoreRequest={"Days": 1})
    set_class(keys, "STANDARD")


@pytest.mark.parametrize("is_coded", [False, True])
def test_a_read_fails_at_once(start_daemon, is_coded):
    erasure = {"erasure": {"enabled": True, "shard_backend": "s3"}} if is_coded else {}
    node = start_daemon(s3_settings(bucket_settings(default_backend="s3") | erasure))
    s3 = s3_client(node)
    s3.create_bucket(Bucket="cold")
    headers = {"X-CallFS-Erasure": "true"} if is_coded else {}
    assert node.client("alice").request("PUT", "/v1/files/cold/f", os.urandom(2_000_000), headers).status == 201
    assert (len(objects(node)) > 1) == is_coded
    set_class(objects(node), "GLACIER")

    with (
        Client(node.origin, node.keys["alice"]) as client,
        on_retry.set(lambda error: pytest.fail(f"retried after: {error}")),
        pytest.raises(Unavailable, match="archived"),
    ):
        client.read("/cold/f")
    with pytest.raises(ClientError, match="InvalidObjectState") as refusal:
        s3.get_object(Bucket="cold", Key="f")
    assert refusal.value.response["ResponseMetadata"]["HTTPStatusCode"] == 403


@follows_advice("callfs.jobs.bucket.archived", "copy each onto itself")
def test_archived_objects_are_named_and_never_lost(start_daemon, tmp_path):
    node = start_daemon(bucket_settings(default_backend="s3"))
    # More files than the failures after which a backup skips the bucket.
    files = {f"/cold/{number}": os.urandom(300_000 if number else 5000) for number in range(30)}
    for path, content in files.items():
        node.client().stored(path, content)
    set_class(archived := objects(node), "DEEP_ARCHIVE")
    node.client().stored("/warm", b"warm")

    for path in ("/cold/0", "/cold/1"):
        response = node.client().get(path)
        assert (response.status, "DEEP_ARCHIVE" in response.json()["message"]) == (503, True)
    assert "at least one object in DEEP_ARCHIVE" in wait_for(node, "s3_archived")["text"]
    for number, scope in enumerate(("", "--cluster")):
        said = run(node, f"backup {tmp_path}/backups-{number} --include-s3 {scope}", 1)
        assert said.count("archived in DEEP_ARCHIVE: /cold/") == len(files)
        assert "30 files is archived" in said
        assert not any(word in said.replace(str(tmp_path), "") for word in ("missing", "damaged", "/warm"))
    assert "DEEP_ARCHIVE" in run(node, "fsck --deep", 1)
    assert not {"files_lost", "files_damaged", "corruption"} & findings(node).keys()

    restore(archived)
    run(node, "redundancy scrub")
    wait_for_end(node, "s3_archived")
    assert {path: node.client().content(path) for path in files} == files
    run(node, f"backup {tmp_path}/backups-0 --include-s3")

    # Nobody needs to read them.
    set_class(sorted(archived)[:2], "GLACIER")
    run(node, "redundancy scrub")
    found = wait_for(node, "s3_archived")
    assert ("2 objects in GLACIER" in found["text"], found["alarm"]) == (True, "s3_archived")
