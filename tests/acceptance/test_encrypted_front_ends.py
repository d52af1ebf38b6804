"""With encryption enabled, content from any front end reaches no disk and no bucket in plaintext."""

import hashlib
import json
import os
import secrets
from contextlib import closing, suppress
from pathlib import Path

import pytest

from callfs.fs.thumbnails.cache import FILE_NAME as THUMBNAIL_CACHE
from tests.acceptance.importing.conftest import importing, write_tree
from tests.support import images, tus
from tests.support.cluster import running_cluster
from tests.support.encryption import enable, files_with, holds
from tests.support.procfs import process_tree
from tests.support.s3 import shared_server
from tests.support.s3_api import RawS3, form_request, s3_client, s3_settings
from tests.support.sftp import connect, sftp_settings
from tests.support.waiting import eventually
from tests.support.websocket import WebSocket, websocket_target

pytestmark = pytest.mark.slow
TOP = "secret-directory"
LARGE = 1_200_000
STAGED_MARKER = b"a staged copy;"


class Writer:
    """
    Writes through every front end. Each write has its own marker, so that a failure names its route.

    :ivar markers: the marker of each route.
    :ivar files: the content that each path must have in the end.
    """

    def __init__(self, node):
        self.node, self.client, self.s3 = node, node.client(), s3_client(node)
        self.markers, self.files, self.digests = {}, {}, []

    def content(self, route, size=LARGE, is_file=True):
        marker = self.markers[route] = f"the marker of {route};".encode()
        content = (marker + os.urandom(4000 - len(marker))) * (size // 4000) or marker
        self.digests.append(hashlib.sha256(content).digest())
        if is_file:
            self.files[f"/{TOP}/{route}"] = content
        return content

    def rest(self):
        client = self.client
        for route, size, query in (
            ("inline", 0, ""),
            ("small", 20_000, ""),
            ("large", LARGE, ""),
            ("coded", LARGE, "erasure=true"),
            ("small-in-bucket", 20_000, "backend=s3"),
            ("in-bucket", LARGE, "backend=s3"),
        ):
            assert client.put(f"/{TOP}/{route}", self.content(route, size), query).status == 201
            assert client.put(f"/{TOP}/{route}.copy", b"", f"copy_from=/{TOP}/{route}&{query}").status == 201
            self.files[f"/{TOP}/{route}.copy"] = self.files[f"/{TOP}/{route}"]
        chunked = self.content("chunked")
        assert client.put(f"/{TOP}/chunked", iter([chunked[:100], chunked[100:]])).status == 201
        client.stored(f"/{TOP}/relocated", self.content("relocated"))
        assert client.patch(f"/{TOP}/relocated", backend="s3").status == 200
        client.stored(f"/{TOP}/trashed", self.content("trashed", is_file=False))
        assert client.delete(f"/{TOP}/trashed").status == 204

    def others(self, source):
        client = self.client
        assert client.request("PUT", f"/dav/{TOP}/webdav", self.content("webdav")).status == 201
        assert client.request("COPY", f"/dav/{TOP}/webdav", None, {"Destination": f"/dav/{TOP}/c"}).status == 201
        content = self.content("websocket", 400_000)
        with WebSocket(client, websocket_target(f"/{TOP}/websocket", f"mode=upload&size={len(content)}")) as socket:
            socket.send(content)
            assert socket.receive_all()[1] == 1000
        order = json.dumps({"path": f"/{TOP}", "kind": "upload", "expiry_seconds": 600}).encode()
        token = client.request("POST", "/v1/links/generate", order).json()["token"]
        with closing(self.node.client(None)) as guest:
            assert guest.request("PUT", f"/download/{token}/link", self.content("link")).status == 201
        write_tree(source, {"imported": self.content("imported"), "batched": self.content("batched", 20_000)})
        importing(self.node, "--owner", "alice", source, f"/{TOP}")
        client.stored(f"/{TOP}/picture.jpg", images.photo(size=(400, 300)))
        self.markers["thumbnail"] = client.get(f"/{TOP}/picture.jpg", "thumbnail=160").body[700:760]
        assert len(self.markers["thumbnail"]) == 60

    def resumable(self):
        client = self.client
        for route, size in (("tus", LARGE), ("small-tus", 0)):
            content = self.content(route, size)
            assert (
                tus.add(client, tus.begun(client, len(content), path=f"/{TOP}/{route}"), 0, content).status == 204
            )
        part = tus.create(client, LARGE, {"Upload-Concat": "partial"}, self.content("joined"))["Location"]
        assert tus.create(client, 0, {"Upload-Concat": f"final;{part}"}, path=f"/{TOP}/joined").status == 201
        url = tus.begun(client, LARGE + 1, path=f"/{TOP}/unfinished")
        assert tus.add(client, url, 0, self.content("unfinished", is_file=False)).status == 204

    def sftp(self, session):
        """Return two files that are still open: one is streaming, and one has a staged copy."""
        session.write_file(f"/{TOP}/sftp", self.content("sftp"))
        session.write_file(f"/{TOP}/small-sftp", self.content("small-sftp", 0))
        content = self.content("patched-sftp")
        with session.opened(f"/{TOP}/patched-sftp", "wb") as file:
            file.write(content)
            file.seek(0)
            file.write(content[:10])
        session.write_file(f"/{TOP}/sftp", appended := self.content("appended-sftp", is_file=False), "ab")
        self.files[f"/{TOP}/sftp"] += appended
        streamed, staged = (session.open(f"/{TOP}/{name}", "wb", bufsize=0) for name in ("streamed", "staged"))
        staged.seek(1)
        staged.write(STAGED_MARKER * (LARGE // len(STAGED_MARKER)))
        streamed.write(self.content("streaming-sftp", 8 * LARGE, is_file=False))
        return streamed, staged

    def objects(self):
        s3, bucket = self.s3, {"Bucket": TOP}
        s3.put_object(**bucket, Key="object", Body=self.content("old-version", is_file=False))
        s3.put_object(**bucket, Key="object", Body=self.content("object"))
        s3.copy_object(**bucket, Key="object.copy", CopySource=f"{TOP}/object")
        form = form_request(s3.generate_presigned_post(TOP, "form")["fields"], self.content("form"))
        assert RawS3(self.node).send("POST", f"/{TOP}", *form).status == 204
        for key in ("open-multipart", "multipart"):
            upload = {**bucket, "Key": key, "UploadId": s3.create_multipart_upload(**bucket, Key=key)["UploadId"]}
            part = s3.upload_part(**upload, PartNumber=1, Body=self.content(key, is_file=key == "multipart"))
        s3.upload_part_copy(**upload, PartNumber=2, CopySource=f"{TOP}/object")
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]})


def unnamed_files(node):
    """Return the content of each file that a node has open, and that is in no directory."""
    found = []
    for pid in process_tree(node.pid):
        for descriptor in Path(f"/proc/{pid}/fd").glob("*"):
            with suppress(FileNotFoundError):
                if descriptor.is_file() and not descriptor.stat().st_nlink:
                    found.append(descriptor.read_bytes())
    return found


def stored_objects(server, prefix):
    """Return the key, the headers and the content of each object."""
    s3, found = server.client(), []
    for key in server.keys(prefix):
        try:
            response = s3.get_object(Bucket=server.bucket, Key=key)
        except s3.exceptions.NoSuchKey:
            continue
        found.append(f"{key} {response['ResponseMetadata']['HTTPHeaders']}".encode() + response["Body"].read())
    return found


@pytest.mark.parametrize("is_encrypted", [True, False], ids=["encrypted", "plaintext"])
def test_markers_from_every_front_end(start_daemon, tmp_path, needs_moto, is_encrypted):
    server, prefix = shared_server(), f"{secrets.token_hex(8)}/"
    backend = {
        "s3_bucket_name": server.bucket,
        "s3_key_prefix": prefix,
        "s3_endpoint": server.endpoint,
        "s3_addressing": "path",
        "s3_access_key": server.access_key,
        "s3_secret_key": server.secret_key,
        "inline_max_size": 4096,
    }
    settings = {
        "backend": backend,
        "server": {"workers": 2},
        "erasure": {"enabled": True, "data_shards": 2, "parity_shards": 1},
        "ha": {"replication_enabled": True, "replica_backend": "s3", "require_replica_success": True},
        **sftp_settings(),
    }
    node = start_daemon(s3_settings(settings))
    if is_encrypted:
        enable(tmp_path / "saved.keys", node)
    writer = Writer(node)
    writer.s3.create_bucket(Bucket=TOP)
    writer.s3.put_bucket_versioning(Bucket=TOP, VersioningConfiguration={"Status": "Enabled"})
    writer.rest()
    writer.others(tmp_path / "source")
    writer.resumable()
    writer.objects()
    with closing(connect(node)) as session:
        before = sum(map(len, unnamed_files(node)))
        _still_open = writer.sftp(session)
        unnamed = b"".join(unnamed_files(node))
        for path, content in writer.files.items():
            assert writer.client.content(path) == content, path
        node.kill()  # the write-ahead logs stay

    # A staged copy is encrypted even if the stored content is not.
    assert len(unnamed) - before > LARGE // 2
    assert not holds(unnamed, STAGED_MARKER)
    assert not files_with(STAGED_MARKER, node.folder)

    objects = stored_objects(server, prefix)
    files = [each for each in node.folder.rglob("*") if each.is_file()]
    on_disk = b"".join(each.read_bytes() for each in files) + unnamed
    in_bucket = b"".join(objects)
    exposed = {route for route, marker in writer.markers.items() if marker in on_disk or marker in in_bucket}
    assert exposed == (set() if is_encrypted else set(writer.markers))
    assert bool(files_with(b"the marker of", node.folder)) == holds(in_bucket, b"the marker of") != is_encrypted

    # The live metadata and the log have paths and digests, but nothing beside the content may.
    content = [node.root / name for name in ("blobs", "sums", "uploads", "staging")]
    assert bool(files_with(TOP.encode(), *content)) != is_encrypted
    beside = [os.getxattr(blob, name) for blob in node.blobs() for name in os.listxattr(blob)]
    beside += [each.read_bytes() for each in files if each.suffix == ".log" and each.is_relative_to(node.root)]
    beside += [each.read_bytes() for each in files if {"sums", "results"} & set(each.parts)]
    beside += [each[:4096] for each in objects]
    assert any(holds(b"".join(beside), digest) for digest in writer.digests) != is_encrypted
    assert not holds(in_bucket, TOP.encode())


def test_an_upload_survives_a_rotation_and_a_kill(start_daemon, tmp_path):
    node, content = start_daemon({"server": {"workers": 2}}), os.urandom(3_000_000)
    enable(tmp_path / "saved.keys", node)
    client = node.client()
    url = tus.begun(client, len(content), path="/f")
    assert tus.add(client, url, 0, content[:1_000_001]).status == 204
    enable(tmp_path / "saved.keys", node)

    (stored,) = (node.root / "uploads").glob("1" + "?" * 25)
    with client.connect() as wire:
        headers = {**tus.VERSION, **tus.BYTES, "Upload-Offset": "1000001", "Content-Length": "1999999"}
        wire.send_request("PATCH", url, client.authorization() | headers)
        wire.send(content[1_000_001:2_000_000])
        eventually(lambda: stored.stat().st_size > 1_500_000, what="data beyond the checkpoint")
        node.kill()
    client = node.start().client()
    assert tus.offset_of(client, url) == 1_000_001
    assert tus.add(client, url, 1_000_001, content[1_000_001:]).status == 204
    assert client.content("/f") == content
    assert [blob.name[0] for blob in node.blobs()] == ["2"]


def test_parts_on_several_nodes(tmp_path, needs_postgres):
    with running_cluster(tmp_path, "postgres", nodes=2) as cluster:
        enable(tmp_path / "saved.keys", *cluster.nodes)
        clients, pieces = cluster.clients(), [os.urandom(300_000) for _ in cluster.nodes]
        parts = [
            tus.create(client, len(piece), {"Upload-Concat": "partial"}, piece)["Location"]
            for client, piece in zip(clients, pieces, strict=True)
        ]
        assert tus.create(clients[0], 0, {"Upload-Concat": f"final;{' '.join(parts)}"}, path="/f").status == 201
        assert clients[1].content("/f") == b"".join(pieces)
        assert files_with(pieces[1][:40], *(node.root for node in cluster.nodes)) == []


def test_the_thumbnail_cache_is_deleted_when_the_key_changes(start_daemon, tmp_path):
    node = start_daemon({"server": {"workers": 2}})
    client, cache = node.client(), node.root / THUMBNAIL_CACHE
    client.stored("/picture.jpg", images.plain())
    thumbnail = client.get("/picture.jpg", "thumbnail=160").body
    plaintext = {each: each.read_bytes() for each in node.root.glob(f"{THUMBNAIL_CACHE}*")}
    assert files_with(thumbnail[-60:], node.root)
    enable(tmp_path / "saved.keys", node)
    assert list(node.root.glob(f"{THUMBNAIL_CACHE}*")) == []
    assert client.get("/picture.jpg", "thumbnail=160").body == thumbnail
    assert client.get("/picture.jpg", "thumbnail=320").status == 200  # the other size can come from memory
    node.restart()
    assert cache.exists()

    node.terminate()
    for path, content in plaintext.items():  # as on a node of a cluster that was down during the change
        path.write_bytes(content)
    node.start()
    assert list(node.root.glob(f"{THUMBNAIL_CACHE}*")) == []
