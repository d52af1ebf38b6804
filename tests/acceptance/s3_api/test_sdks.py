"""The S3 libraries of web applications, used as applications use them. The user is an administrator."""

import io
import json
import os
import random
import secrets
import subprocess
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from tests.support.npm import node_modules
from tests.support.s3_api import RawS3, form_request, new_bucket, s3_address, s3_endpoint, target_of

pytestmark = pytest.mark.tools

LARGE = random.Random(0).randbytes(6 << 20)
"""Two parts of the smallest size."""
NAME = "2026/Grüße & co+.txt"


@pytest.fixture
def name():
    """The name of a bucket that does not exist yet."""
    return f"sdk-{secrets.token_hex(6)}"


@pytest.fixture
def fetch(daemon):
    """Return a function that requests a URL without credentials."""
    return lambda url, method="GET", *more: RawS3(daemon, None).send(method, target_of(url), *more)


def test_minio(daemon, fetch, name):
    from minio import Minio, S3Error
    from minio.commonconfig import ComposeSource, CopySource, Tags
    from minio.datatypes import PostPolicy
    from minio.deleteobjects import DeleteObject

    endpoint = s3_endpoint(daemon)
    client = Minio(endpoint.removeprefix("http://"), "carol", daemon.keys["carol"], secure=False)
    assert not client.bucket_exists(name)
    client.make_bucket(name, location="eu-west-1")
    tags = Tags.new_object_tags()
    tags["state"] = "new"
    client.put_object(name, NAME, io.BytesIO(b"hello"), 5, "text/plain", metadata={"User": "7"}, tags=tags)
    client.put_object(name, "large", io.BytesIO(LARGE), -1, part_size=5 << 20)
    client.copy_object(name, "public/copy", CopySource(name, NAME))
    client.compose_object(name, "joined", [ComposeSource(name, "large"), ComposeSource(name, NAME)])
    assert client.get_object(name, "joined").read() == LARGE + b"hello"
    found = client.stat_object(name, "public/copy")
    assert (found.content_type, found.metadata["x-amz-meta-user"]) == ("text/plain", "7")
    assert client.get_object_tags(name, "public/copy") == tags
    (listed,) = client.list_objects(name, "2026/", include_user_meta=True)
    assert (listed.object_name, listed.metadata["X-Amz-Meta-User"]) == (NAME, "7")
    with pytest.raises(S3Error, match="NoSuchKey"):
        client.stat_object(name, "missing")

    assert fetch(client.presigned_put_object(name, "put"), "PUT", b"1").status == 200
    assert fetch(client.presigned_get_object(name, NAME)).body == b"hello"
    form = PostPolicy(name, datetime.now(UTC) + timedelta(hours=1))
    form.add_starts_with_condition("key", "form/")
    fields = client.presigned_post_policy(form) | {"key": "form/a"}
    assert fetch(f"{endpoint}/{name}", "POST", *form_request(fields)).status == 204

    with pytest.raises(S3Error, match="NoSuchBucketPolicy"):
        client.get_bucket_policy(name)
    statement = {"Effect": "Allow", "Principal": {"AWS": ["*"]}, "Action": ["s3:GetObject"]}
    policy = {"Version": "2012-10-17", "Statement": [statement | {"Resource": [f"arn:aws:s3:::{name}/public/*"]}]}
    client.set_bucket_policy(name, json.dumps(policy))
    assert [fetch(f"{endpoint}/{name}/{key}").status for key in ("public/copy", "put", "")] == [200, 403, 403]

    everything = [DeleteObject(each.object_name) for each in client.list_objects(name, recursive=True)]
    assert (len(everything), list(client.remove_objects(name, everything))) == (6, [])
    client.remove_bucket(name)


def test_libcloud(daemon, fetch, name, tmp_path):
    from libcloud.storage.drivers.minio import MinIOStorageDriver
    from libcloud.storage.types import ContainerDoesNotExistError, ContainerIsNotEmptyError, ObjectDoesNotExistError

    host, port = s3_address(daemon)
    driver = MinIOStorageDriver("carol", daemon.keys["carol"], secure=False, host=host, port=port)
    with pytest.raises(ContainerDoesNotExistError):
        driver.get_container(name)
    container = driver.create_container(name)
    assert name in [each.name for each in driver.list_containers()]
    (tmp_path / "small").write_bytes(b"hello")
    extra = {"content_type": "text/plain", "meta_data": {"user": "7"}, "acl": "public-read"}
    container.upload_object(str(tmp_path / "small"), NAME, extra)
    container.upload_object_via_stream(iter([LARGE]), "large")
    small, large = container.get_object(NAME), container.get_object("large")
    assert (small.size, small.meta_data, small.extra["content_type"]) == (5, {"user": "7"}, "text/plain")
    assert b"".join(large.as_stream()) == LARGE
    assert b"".join(small.range_as_stream(1, 4)) == b"ell"
    assert [each.name for each in container.list_objects(prefix="2026/")] == [NAME]
    public = f"{s3_endpoint(daemon)}/{name}/2026/Gr%C3%BC%C3%9Fe%20%26%20co%2B.txt"
    assert (fetch(public).body, fetch(f"{s3_endpoint(daemon)}/{name}/large").status) == (b"hello", 403)
    with pytest.raises(ContainerIsNotEmptyError):
        container.delete()
    assert [small.delete(), large.delete()] == [True, True]
    with pytest.raises(ObjectDoesNotExistError):
        container.get_object(NAME)
    assert container.delete()


def test_django_storages(daemon, fetch, s3_admin):
    from django.conf import settings
    from django.core.files.base import ContentFile
    from storages.backends.s3 import S3Storage

    if not settings.configured:
        settings.configure(USE_TZ=True)
    options = {"bucket_name": new_bucket(s3_admin), "endpoint_url": s3_endpoint(daemon), "proxies": {}}
    options |= {"access_key": "carol", "secret_key": daemon.keys["carol"], "file_overwrite": False}
    media = S3Storage(**options, location="media")
    static = S3Storage(**options, location="static", default_acl="public-read", querystring_auth=False, gzip=True)

    assert media.save(NAME, ContentFile(b"hello")) == NAME
    second = media.save(NAME, ContentFile(b"again"))
    with media.open("large", "wb") as file:
        file.write(LARGE[: 5 << 20])
        file.write(LARGE[5 << 20 :])
    with media.open("large") as file:
        assert file.read() == LARGE
    assert (media.listdir(""), media.size(second)) == ((["2026"], ["large"]), 5)
    assert abs(media.get_modified_time(NAME) - datetime.now(UTC)) < timedelta(hours=1)
    assert fetch(media.url(NAME)).body == b"hello"
    assert fetch(media.url(NAME).partition("?")[0]).status == 403

    static.save("site.css", ContentFile(b"body {}"))
    with static.open("app.bin", "wb") as file:
        file.write(b"in parts")
    style = fetch(url := static.url("site.css"))
    assert ("?" in url, style.status, style["Content-Type"], style["Content-Encoding"]) == (
        False,
        200,
        "text/css",
        "gzip",
    )
    assert fetch(static.url("app.bin")).body == b"in parts"
    assert fetch(url.removesuffix("static/site.css")).status == 403
    static.delete("site.css")
    assert not static.exists("site.css")


def test_aws_sdk_for_javascript(daemon, name, tmp_path):
    # The version is the newest that all four packages have.
    packages = ("client-s3", "lib-storage", "s3-presigned-post", "s3-request-presigner")
    environment = {
        "PATH": os.environ["PATH"],
        "HOME": str(tmp_path),
        "NODE_PATH": str(node_modules("3.1197.0", *(f"@aws-sdk/{each}" for each in packages))),
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_ENDPOINT_URL": s3_endpoint(daemon),
        "AWS_REGION": "auto",
        "AWS_ACCESS_KEY_ID": "carol",
        "AWS_SECRET_ACCESS_KEY": daemon.keys["carol"],
    }
    command = ["node", Path(__file__).with_name("aws_sdk.cjs"), name]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stdout) == (0, "done\n"), done.stderr
