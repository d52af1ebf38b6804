"""A regular multipart upload writes each byte once, on every node that has a copy."""

import hashlib
import os
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import replace
from http.client import HTTPConnection
from pathlib import Path

import pytest
from botocore.exceptions import BotoCoreError

from callfs.ids import is_blob_id
from callfs.offline.generation import generations
from tests.acceptance.s3_api.test_multipart import MIB, Upload
from tests.acceptance.test_cluster_recovery import succeeds
from tests.contract.backends import content
from tests.support.damage import flip
from tests.support.loop_disks import loop_disks
from tests.support.raftcluster import RaftCluster
from tests.support.s3_api import RawS3, new_bucket, refused, s3_address, s3_client, s3_endpoint, s3_settings
from tests.support.waiting import eventually

PARTS = [content(8 * MIB, seed) for seed in range(4)] + [content(MIB + 1, 9)]
WHOLE = b"".join(PARTS)
BOOKKEEPING_BYTES = 3 * MIB
SLOW_SCRUBBER = {"erasure": {"scrub_rate": "64KiB"}}
"""Keeps the reads for the SHA-256 from being counted as those of the completion."""


def transferred(nodes):
    """Return the bytes that each node has read from files, and has written to them."""
    texts = [Path(f"/proc/{node.pid}/io").read_text() for node in nodes]
    return [[int(re.search(rf"{name}: (\d+)", text)[1]) for text in texts] for name in ("rchar", "wchar")]


def growth(after, before):
    return sorted(new - old for new, old in zip(after, before, strict=True))


def send_at_once(upload, clients, parts=PARTS):
    def send(index):
        client = clients[index % len(clients)]
        return client.upload_part(**upload.target, PartNumber=index + 1, Body=parts[index])["ETag"]

    with ThreadPoolExecutor(len(parts)) as threads:
        etags = threads.map(send, range(len(parts)))
    upload.parts = [{"PartNumber": number, "ETag": etag} for number, etag in enumerate(etags, 1)]
    return upload


def begin(node, **config):
    s3 = s3_client(node, **config)
    return Upload.begin(s3, new_bucket(s3))


def check_counts(nodes, upload, copies):
    _, written_before = transferred(nodes)
    send_at_once(upload, [upload.s3, *map(s3_client, nodes[1:])])
    read_before, _ = transferred(nodes)
    upload.s3 = s3_client(nodes[-1])
    etag = upload.complete()["ETag"]
    read, written = transferred(nodes)
    digests = b"".join(hashlib.md5(part).digest() for part in PARTS)
    assert etag == f'"{hashlib.md5(digests).hexdigest()}-{len(PARTS)}"'
    # The kernel reads the last part to copy it, and the node to verify it.
    assert max(growth(read, read_before)) < 2 * len(PARTS[-1]) + BOOKKEEPING_BYTES
    for count, expected in zip(growth(written, written_before)[::-1], (*[len(WHOLE)] * copies, 0), strict=False):
        assert expected <= count < expected + 2 * len(PARTS[-1]) + BOOKKEEPING_BYTES
    assert upload.read()["Body"].read() == WHOLE
    eventually(lambda: sum(len(node.blobs()) for node in nodes) == copies, what="the deletion of the parts")
    eventually(
        lambda: not any(os.listdir(node.root / "staging") for node in nodes if node.blobs()), what="no names"
    )


@pytest.mark.parametrize("is_signed", [True, False])
def test_one_node(start_s3, is_signed):
    node = start_s3(SLOW_SCRUBBER | {"server": {"workers": 1}})
    check_counts([node], begin(node, s3={"payload_signing_enabled": is_signed}), copies=1)


@pytest.fixture
def nodes(tmp_path):
    with closing(RaftCluster(tmp_path)) as cluster:
        for number, node in enumerate(cluster.nodes, 1):
            node.write_config(s3_settings(SLOW_SCRUBBER | {"server": {"workers": 1}}, f"127.0.0.{number}"))
        cluster.start()
        cluster.whole()
        yield cluster.nodes


@pytest.mark.slow
def test_a_replica_and_parts_through_every_node(nodes):
    check_counts(nodes, begin(nodes[0]), copies=2)


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["kill", "stop", "lose a part"])
def test_a_replica_that_cannot_join_is_copied(nodes, fault):
    upload = begin(nodes[0]).add(*PARTS)
    (replica,) = [node for node in nodes[1:] if node.blobs()]
    if fault == "lose a part":
        replica.blobs()[0].unlink()
    else:
        getattr(replica, fault)()
    upload.complete()
    assert sum(len(node.blobs_of(WHOLE)) > 0 for node in nodes) == 2
    assert upload.read()["Body"].read() == WHOLE
    replica.kill()


def test_workers_share_the_file(daemon, s3, bucket):
    upload = send_at_once(Upload.begin(s3, bucket), [s3_client(daemon) for _ in PARTS])
    (shared,) = {path.stat().st_ino for path in daemon.blobs_of(b"".join(PARTS[:-1]))}
    upload.complete()
    assert {path.stat().st_ino for path in daemon.blobs_of(WHOLE)} == {shared}


def test_a_refused_completion_can_be_repeated(s3, bucket):
    upload = Upload.begin(s3, bucket).add(*(parts := PARTS[1:]))
    s3.put_object(Bucket=bucket, Key="key", Body=b"first")
    with refused(412, "PreconditionFailed"):
        upload.complete(IfNoneMatch="*")
    upload.complete()
    assert upload.read()["Body"].read() == b"".join(parts)


@pytest.mark.parametrize("step", ["blob.written", "blob.renamed", "write.before_command"])
def test_a_crash_after_the_shared_file_was_taken(start_s3, step):
    node = start_s3(launcher=(sys.executable, "-m", "tests.support.failing_daemon", step, str(len(PARTS) + 1)))
    upload = begin(node).add(*PARTS)
    with pytest.raises(BotoCoreError):
        upload.complete()
    node.wait_ended()
    node.start()
    upload.complete()
    assert upload.read()["Body"].read() == WHOLE
    assert node.fsck("--deep").returncode == 0
    assert "foreign_files" not in node.log_path.read_text()


def start_part(node, upload, number):
    """Send half of a part, wait until the node writes it, and return the connection."""
    target = "/{Bucket}/{Key}?uploadId={UploadId}".format(**upload.target) + f"&partNumber={number}"
    connection = HTTPConnection(*s3_address(node))
    headers = RawS3(node).sign("PUT", target, PARTS[0]) | {"Content-Length": str(len(PARTS[0]))}
    connection.request("PUT", target, PARTS[0][: 4 * MIB], headers)
    eventually(lambda: staged_blobs(node), what="the staged part")
    return connection


def staged_blobs(node):
    return list(filter(is_blob_id, os.listdir(node.root / "staging")))


def test_a_part_that_was_cut_off_is_repeated_in_place(start_s3):
    node = start_s3()
    upload = begin(node).add(PARTS[1])
    start_part(node, upload, 2).close()
    eventually(lambda: not staged_blobs(node), what="the end of the part")
    upload.add(PARTS[2])
    assert len({path.stat().st_ino for path in node.blobs()}) == 1
    upload.complete()
    assert upload.read()["Body"].read() == PARTS[1] + PARTS[2]


@pytest.mark.slow
def test_a_part_that_outlasts_the_abort_leaves_nothing(start_s3):
    node = start_s3()
    upload = begin(node).add(PARTS[1])
    with closing(start_part(node, upload, 2)) as connection:
        upload.s3.abort_multipart_upload(**upload.target)
        connection.send(PARTS[0][4 * MIB :])
        assert connection.getresponse().status == 404
    eventually(lambda: not node.blobs() and not os.listdir(node.root / "staging"), what="an empty disk")


def test_concurrent_completions_all_succeed(daemon, s3, bucket):
    upload = Upload.begin(s3, bucket).add(*(parts := PARTS[::-1][1:]))
    with ThreadPoolExecutor(4) as threads:
        results = threads.map(Upload.complete, [replace(upload, s3=s3_client(daemon)) for _ in range(4)])
    assert len({result["ETag"] for result in results}) == 1
    assert upload.read()["Body"].read() == b"".join(parts)


def test_copied_parts(s3, bucket):
    s3.put_object(Bucket=bucket, Key="source", Body=PARTS[0])
    upload = Upload.begin(s3, bucket)
    for number in (1, 2):
        copied = s3.upload_part_copy(**upload.target, PartNumber=number, CopySource=f"{bucket}/source")
        upload.parts.append({"PartNumber": number, "ETag": copied["CopyPartResult"]["ETag"]})
    upload.complete()
    assert upload.read()["Body"].read() == PARTS[0] * 2


def test_a_part_that_rots_in_place_is_never_served(start_s3):
    node = start_s3()
    upload = begin(node).add(*PARTS[:2])
    flip(node.blobs()[0], 9 * MIB)
    upload.complete()
    with pytest.raises(BotoCoreError):
        upload.read()["Body"].read()


@pytest.mark.slow
def test_replaced_and_aborted_parts_free_their_space(start_s3):
    node = start_s3()
    upload = begin(node).add(*PARTS[:4])
    shared = os.open(node.blobs()[0], os.O_RDONLY)
    for number in (2, 3, 4):
        upload.s3.upload_part(**upload.target, PartNumber=number, Body=b"tiny")
    eventually(lambda: os.fstat(shared).st_blocks * 512 < 9 * MIB, what="the freed ranges")
    upload.s3.abort_multipart_upload(**upload.target)
    eventually(lambda: os.fstat(shared).st_nlink == 0, what="the removal of the shared file")
    os.close(shared)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["--keep=1", "--cluster"])
def test_a_backup_holds_each_part_once(start_s3, tmp_path, kind):
    node, backups = start_s3(), tmp_path / "backups"
    upload = begin(node).add(*PARTS)
    succeeds(node, "backup", kind, str(backups))
    upload.complete()
    (backup,) = generations(backups)
    assert sorted(path.read_bytes() for path in backup.glob("blobs/*/*")) == sorted(PARTS)
    new = start_s3(start=False)
    succeeds(new, "restore", str(backups), "--deep")
    upload.s3 = s3_client(new.start())
    upload.complete()
    assert upload.read()["Body"].read() == WHOLE


@pytest.fixture
def on_disk(start_s3):
    """Return a function that starts a node on a file system of its own, and returns both."""
    with ExitStack() as stack:

        def start(mkfs, size="1G"):
            node = start_s3(start=False)
            disk = stack.enter_context(loop_disks(node.folder))
            disk.size = size
            disk.create(mkfs, "a")
            stack.callback(node.close)
            node.wrapper = disk.forking_wrapper
            node.write_config(disk.settings())
            return node.start(), disk

        yield start


def cut_power(node, disk):
    node.kill()
    disk.cut_power()
    disk.mount("a")
    node.start()


@pytest.mark.root
@pytest.mark.slow
@pytest.mark.parametrize("mkfs", ["mkfs.ext4", "mkfs.xfs"])
def test_power_cuts_after_the_parts_and_after_the_completion(on_disk, mkfs):
    node, disk = on_disk(mkfs)
    resumed, finished = (send_at_once(upload, [upload.s3]) for upload in (begin(node), begin(node)))
    finished.complete()
    cut_power(node, disk)
    resumed.s3 = finished.s3 = s3_client(node)
    assert finished.read()["Body"].read() == WHOLE
    with refused(400, "BadDigest"):  # this must not overwrite the acknowledged part
        resumed.s3.upload_part(**resumed.target, PartNumber=2, Body=PARTS[0], ContentMD5="A" * 22 + "==")
    resumed.complete()
    cut_power(node, disk)
    resumed.s3 = s3_client(node)
    assert resumed.read()["Body"].read() == WHOLE


@pytest.mark.root
@pytest.mark.full
@pytest.mark.tools
@pytest.mark.timeout(600)
def test_4_gib_from_the_aws_cli_survive_a_power_cut(on_disk):
    node, disk = on_disk("mkfs.ext4", "6G")
    bucket, source, sent = new_bucket(s3_client(node)), node.folder / "source", hashlib.sha256()
    with source.open("wb") as file:
        for seed in range(64):
            sent.update(data := content(64 * MIB, seed))
            file.write(data)
    key = {"AWS_ACCESS_KEY_ID": "alice", "AWS_SECRET_ACCESS_KEY": node.keys["alice"]}
    command = ["aws", "--endpoint-url", s3_endpoint(node), "s3", "cp", "--quiet", source, f"s3://{bucket}/film"]
    subprocess.run(command, env=os.environ | key | {"AWS_EC2_METADATA_DISABLED": "true"}, check=True)
    cut_power(node, disk)
    source.unlink()
    raw, first_byte = RawS3(node), {"Range": "bytes=0-0"}
    # The cut may have lost the sidecar, which is then rebuilt before the first read.
    eventually(
        lambda: raw("GET", f"/{bucket}/film", b"", first_byte).status != 503,
        within_seconds=120,
        what="the checksums",
    )
    stored = s3_client(node).get_object(Bucket=bucket, Key="film")["Body"]
    received = hashlib.sha256()
    for chunk in stored.iter_chunks(MIB):
        received.update(chunk)
    assert received.digest() == sent.digest()


@pytest.mark.root
@pytest.mark.slow
def test_a_full_disk(on_disk):
    node, disk = on_disk("mkfs.ext4 -m 0")
    upload = begin(node, retries={"total_max_attempts": 1}).add(*PARTS[:2])
    status, filler = os.statvfs(disk.inside), disk.inside / "filler"
    with filler.open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, status.f_bavail * status.f_frsize - 6 * MIB)
    with refused(507, "InsufficientStorage"):
        upload.add(PARTS[2])
    upload.complete()  # the object needs no space of its own
    assert upload.read()["Body"].read() == PARTS[0] + PARTS[1]
