"""Other projects' clients of REST, WebDAV, S3, tus and WebSocket. Only the delays differ from their defaults."""

import asyncio
import functools
import shutil
import subprocess
import tempfile
from contextlib import closing
from pathlib import Path
from unittest import mock

import aiohttp
import boto3
from boto3.exceptions import Boto3Error
from boto3.s3.transfer import TransferConfig
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from tusclient.client import TusClient
from tusclient.exceptions import TusCommunicationError

from tests.interruptions.clients import DIRECTIONS, STALL_SECONDS, Client, Result
from tests.support.s3_api import REGION
from tests.support.waiting import eventually

MIB = 1024 * 1024


def origin(transfer):
    return f"http://127.0.0.1:{transfer.port}"


def ordered(transfer, local, remote):
    """Return the source and the destination."""
    return (local, remote) if transfer.is_upload else (remote, local)


def library(*errors):
    """Decorate a function that reports a failure by raising one of these exceptions."""

    def decorate(function):
        def run(transfer, **options):
            try:
                function(transfer, **options)
            except errors as error:
                return Result(1, repr(error))
            return Result(0)

        return run

    return decorate


def _bearer(transfer):
    return {"Authorization": f"Bearer {transfer.server.key}"}


def _curl(transfer, route):
    server = transfer.server
    login = ("-u", f"{server.user}:{server.key}") if route == "/dav" else ("--oauth2-bearer", server.key)
    return transfer.run(
        *("curl", "-fsS", "--retry", "2", "--retry-delay", "1", *login),
        *(("-C", "-") if transfer.resumes else ()),
        *("-T" if transfer.is_upload else "-o", transfer.local, origin(transfer) + route + transfer.remote),
    )


def _lftp(transfer):
    server = transfer.server
    commands = (
        "set net:reconnect-interval-base 1",
        f"set net:timeout {60 if transfer.port == server.port else 3}",  # only the proxy withholds responses
        "set xfer:clobber on",
        f"open -u {server.user},{server.key} {origin(transfer)}/dav{server.directory}/",
        f"{'put' if transfer.is_upload else 'get'} {'-c' if transfer.resumes else ''} {transfer.name}",
    )
    return transfer.run("lftp", "-c", "; ".join(commands))


def _rclone(transfer, **settings):
    environment = {f"RCLONE_CONFIG_FILES_{name.upper()}": value for name, value in settings.items()}
    paths = ordered(transfer, transfer.local, f"files:{transfer.remote[1:]}")
    return transfer.run("rclone", "copyto", *paths, environment=environment)


@functools.cache
def _obscured(key):
    assert shutil.which("rclone"), "rclone is missing: install it with 'make servers'"
    return subprocess.check_output(["rclone", "obscure", key], text=True).strip()


def _rclone_webdav(transfer):
    login = {"user": transfer.server.user, "pass": _obscured(transfer.server.key)}
    return _rclone(transfer, type="webdav", vendor="owncloud", url=f"{origin(transfer)}/dav/", **login)


def _rclone_s3(transfer):
    login = {"access_key_id": transfer.server.access_key_id, "secret_access_key": transfer.server.key}
    return _rclone(transfer, type="s3", provider="Other", endpoint=origin(transfer), **login)


def _davfs2(transfer):
    """
    Mount, copy and unmount.

    davfs2 uploads after ``cp`` has ended. It reports a failure only by keeping the file in its cache, either for
    the next mount or in ``lost+found``, so that counts as an error too.
    """
    server = transfer.server
    with tempfile.TemporaryDirectory() as name:
        top = Path(name)
        top.chmod(0o711)  # davfs2 drops its privileges before it uses its cache
        mount, cache, config = top / "mnt", top / "cache", top / "davfs2.conf"
        mount.mkdir()
        made = transfer.run("install", "-d", "-g", "davfs2", "-m", "775", cache)
        assert made.status == 0, "davfs2 is missing: install it with 'make servers'"
        config.write_text(f"cache_dir {cache}\ndelay_upload 0\nretry 1\n")
        options, url = f"conf={config},username={server.user}", f"{origin(transfer)}/dav{server.directory}/"
        result = transfer.run("mount", "-t", "davfs", "-o", options, url, mount, stdin=f"{server.key}\n")
        if result.status != 0:
            return result
        pid_file = Path("/var/run/mount.davfs", "-".join(mount.parts[1:]) + ".pid")
        try:
            eventually(pid_file.exists, what="the start of davfs2")
            result = transfer.run("cp", *ordered(transfer, transfer.local, mount / transfer.name))
        finally:
            transfer.run("umount", "--internal-only", "--lazy", mount)  # the helper polls only every three seconds
            eventually(lambda: not pid_file.exists(), within_seconds=STALL_SECONDS, what="the end of davfs2")
        index = "".join(each.read_text() for each in cache.glob("*/index"))
        if "<dirty>1" in index or transfer.name in index.partition("lost+found")[2].partition("</dir>")[0]:
            return Result(1, index)
        return result


_boto3_session = functools.cache(boto3.session.Session)


@library(Boto3Error, BotoCoreError, ClientError, KeyError)  # it takes truncated headers for complete ones
def _boto3(transfer, threshold):
    client = _boto3_session().client(
        "s3",
        endpoint_url=origin(transfer),
        region_name=REGION,
        aws_access_key_id=transfer.server.access_key_id,
        aws_secret_access_key=transfer.server.key,
        config=Config(proxies={}),
    )
    method = client.upload_file if transfer.is_upload else client.download_file
    config = TransferConfig(multipart_threshold=threshold, multipart_chunksize=MIB)  # an upload's parts get 5 MiB
    with closing(client), mock.patch("botocore.endpoint.time"):  # it only sleeps between attempts
        method(Filename=str(transfer.local), Bucket=transfer.server.directory[1:], Key=transfer.name, Config=config)


@library(TusCommunicationError)
def _tuspy(transfer):
    saved = transfer.home / "upload-url"
    url = saved.read_text() if transfer.resumes else None
    client = TusClient(f"{origin(transfer)}/v1/uploads", headers=_bearer(transfer))
    with transfer.local.open("rb") as file:
        uploader = client.uploader(
            file_stream=file, url=url, metadata={"path": transfer.remote, "overwrite": "true"}
        )
        try:
            uploader.upload()
        finally:
            saved.write_text(uploader.url or "")


@library(aiohttp.ClientError, ConnectionError)
def _websocket(transfer):
    asyncio.run(_transfer_over_websocket(transfer))


async def _transfer_over_websocket(transfer):
    """Follow the manual, with aiohttp."""
    part = transfer.home / "part"
    with part.open("ab" if transfer.resumes else "wb") as received:
        content = transfer.local.read_bytes() if transfer.is_upload else b""
        query = f"mode=upload&size={len(content)}" if transfer.is_upload else f"offset={received.tell()}"
        url = f"{origin(transfer)}/v1/files/ws{transfer.remote}?{query}"
        async with aiohttp.ClientSession(headers=_bearer(transfer)) as session, session.ws_connect(url) as socket:
            for start in range(0, len(content), MIB):
                await socket.send_bytes(content[start : start + MIB])
            while (message := await socket.receive()).type in (aiohttp.WSMsgType.BINARY, aiohttp.WSMsgType.TEXT):
                if not transfer.is_upload:
                    received.write(message.data)
    if (message.type, message.data) != (aiohttp.WSMsgType.CLOSE, 1000):
        raise ConnectionError(f"the transfer ended with {message}")
    if not transfer.is_upload:
        part.replace(transfer.local)


def _resumes_onto_old_file(case):
    return case.direction == "download" and case.resumes and case.old_size is not None


def _replaces_file_at_least_as_large(case):
    return case.direction == "upload" and (case.old_size or 0) >= case.size


_BLIND_RETRY = {"A repeated upload takes the old file for its complete result.": _replaces_file_at_least_as_large}
_BLIND_RESUME = {"A resumed download takes an older local file for its first part.": _resumes_onto_old_file}

CURL_REST = Client(
    "curl-rest", functools.partial(_curl, route="/v1/files"), resumable=DIRECTIONS, known_failures=_BLIND_RESUME
)
CURL_WEBDAV = Client(
    "curl-webdav", functools.partial(_curl, route="/dav"), resumable=DIRECTIONS, known_failures=_BLIND_RESUME
)
LFTP = Client("lftp-webdav", _lftp, resumable=DIRECTIONS, known_failures=_BLIND_RETRY)
RCLONE_WEBDAV = Client("rclone-webdav", _rclone_webdav)
RCLONE_S3 = Client("rclone-s3", _rclone_s3)
DAVFS2 = Client("davfs2", _davfs2)
BOTO3 = Client("boto3-single", functools.partial(_boto3, threshold=1024 * MIB))
BOTO3_MULTIPART = Client("boto3-multipart", functools.partial(_boto3, threshold=1))
TUSPY = Client("tuspy", _tuspy, directions=("upload",), resumable=("upload",))
WEBSOCKET = Client("websocket", _websocket, resumable=("download",))

S3_CLIENTS = (RCLONE_S3, BOTO3, BOTO3_MULTIPART)
CLIENTS = (CURL_REST, CURL_WEBDAV, LFTP, RCLONE_WEBDAV, DAVFS2, TUSPY, WEBSOCKET, *S3_CLIENTS)
