"""Work continues as soon as a revocation is acknowledged, on another node too."""

from contextlib import ExitStack, closing

import pytest

from callfs.client import Client
from tests.support import tus
from tests.support.caller import Caller
from tests.support.cluster import WITH_SFTP
from tests.support.raftcluster import running_raft_cluster
from tests.support.s3_api import refused, s3_client, s3_settings
from tests.web.webdav.case import LOCK

HOME = "/home/dora"


@pytest.mark.slow
def test_locks_names_and_quota_are_free_on_all_nodes(tmp_path):
    with ExitStack() as stack:
        near, far, third = stack.enter_context(running_raft_cluster(tmp_path, settings=WITH_SFTP)).nodes
        admin = stack.enter_context(Client(third.origin, third.keys["carol"]))
        own_key = admin.add_user("dora", restricted=True, quota={"bytes": 1000}).key
        lost = admin.create_key(user="dora")
        laptop, beside, dora = (
            stack.enter_context(closing(Caller(node, "dora", key)))
            for node, key in ((near, lost.key), (near, own_key), (far, own_key))
        )
        assert laptop.request("LOCK", f"/dav{HOME}/report", LOCK).status == 201
        tus.begun(laptop, 900, path=f"{HOME}/film")
        _opened = laptop.sftp.open(f"{HOME}/index.lock", "wx")

        def succeeds():
            answers = (
                dora.try_sftp(lambda session: session.write_file(f"{HOME}/index.lock", b"", "wx")),
                dora.put(f"{HOME}/report", b"new"),
                tus.create(beside, 900, path=f"{HOME}/other"),
            )
            return [each.status < 300 for each in answers]

        assert succeeds() == [False] * 3
        admin.revoke_key(lost.id)
        assert succeeds() == [True] * 3


def test_parts_free_their_quota_and_a_legal_hold_stays(start_daemon):
    daemon = start_daemon(s3_settings({"server": {"workers": 2}, "s3": {"managers_may_lock": True}}))
    with Client(daemon.origin, daemon.keys["carol"]) as admin:
        own_key = admin.add_user("dora", restricted=False, quota={"bytes": 1000}).key
        lost = admin.create_key(user="dora", level="manage", s3=True)
        laptop, manager = s3_client(daemon, (lost.access_key_id, lost.key)), s3_client(daemon, "carol")
        laptop.create_bucket(Bucket="records", ObjectLockEnabledForBucket=True)
        target = {"Bucket": "records", "Key": "file"}
        version = laptop.put_object(**target, Body=b"x", ObjectLockLegalHoldStatus="ON")["VersionId"]
        upload_id = laptop.create_multipart_upload(**target)["UploadId"]
        laptop.upload_part(**target, UploadId=upload_id, PartNumber=1, Body=bytes(900))
        with closing(Caller(daemon, "dora", own_key)) as dora:
            assert dora.put(f"{HOME}/file", bytes(900)).status == 507
            admin.revoke_key(lost.id)
            assert dora.put(f"{HOME}/file", bytes(900)).status == 201
    with refused(403, "AccessDenied"):
        manager.delete_object(**target, VersionId=version)
