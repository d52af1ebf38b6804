"""The page on containers. ``make test-image`` repeats these tests on a replay of the Dockerfile's build."""

import os
import re
import shutil
import signal
from contextlib import closing
from pathlib import Path

import botocore.session
import pytest
import yaml

from callfs.cli.config import TEMPORARY_PREFIX, initial_configuration, new_key
from callfs.config.schema import Config
from tests.support.containers import BUILT, IMAGE, Host, services
from tests.support.dockerfile import copy_context
from tests.support.http import Trust
from tests.support.manual import ROOT, block
from tests.support.waiting import eventually

SERVICE = services("compose.yaml")["callfs"]
README = (ROOT / "README.rst").read_text()
OWNER = tuple(map(int, IMAGE.user.split(":")))


@pytest.fixture
def host(tmp_path, needs_root):
    with closing(Host(tmp_path, addresses=6)) as host:
        yield host


def printed_key(log):
    (key,) = re.findall(r"API key of the user admin is:\s+(\S+)", log)
    return key


def directory(host, name, owner=OWNER):
    path = host.path(name)
    path.mkdir(parents=True)
    os.chown(path, *owner)
    return path


def test_safe_defaults():
    assert 0 not in OWNER
    assert IMAGE.volumes == [IMAGE.workdir]
    for service in (SERVICE, *services("compose.cluster.yaml").values()):
        assert [re.fullmatch(r"127\.0\.0\.1:\d+:(\d+)", each)[1] for each in service["ports"]] == IMAGE.ports
        assert int(service["stop_grace_period"].removesuffix("s")) > Config().server.shutdown_timeout
        assert service["volumes"][0].endswith(f":{IMAGE.workdir}")


def test_build_context(tmp_path):
    """Every file that the Dockerfile names is in the context, and a development node's keys are not."""
    copy_context(tmp_path)
    for name in ("debian/requirements.txt", *re.findall(r" (etc/\S+)", (ROOT / "Dockerfile").read_text())):
        assert (tmp_path / name).exists()
    assert not [*tmp_path.glob(".*"), *tmp_path.rglob("config.yaml"), *tmp_path.rglob("*.pyc")]


def test_one_node(host):
    """The key is printed once, and the files survive a kill and the re-creation of the container."""
    host.key = printed_key(host.run(block("containers", "compose.yaml up")))
    first = host.containers["callfs"]
    if BUILT:
        software = first.exec("callfs", "version", "--verbose").stdout
        assert re.search(r"container image in /opt/callfs\nPython: .* in /opt/callfs/bin/", software)
    host.run(block("containers", "http://localhost:8443/v1/files/"))
    s3 = botocore.session.Session().create_client(
        "s3",
        "us-east-1",
        endpoint_url=f"http://{first.address}:9000",
        aws_access_key_id="admin",
        aws_secret_access_key=host.key,
    )
    with host.network.router.entered(), closing(s3):
        s3.create_bucket(Bucket="bucket")
    assert "<html" in host.run("curl --location --header 'Accept: text/html' http://localhost:8443/")
    assert host.run(block("containers", "user add alice")).endswith("ready\n")
    assert not re.search(r'"level": ?"(warn|error|critical)', first.log)
    first.stop(signal.SIGKILL)

    directory(host, "/srv/backup")
    (directory(host, "/srv/photos", (0, 0)) / "cat.jpg").write_bytes(b"a cat")
    second = host.create(SERVICE | yaml.safe_load(block("containers", "/import:ro"))).wait_healthy()
    assert "Backed up" in host.run(block("containers", "callfs import /import"))
    client = second.client(host.key)
    assert client.content("/README.rst").decode() == README
    assert client.content("/photos/cat.jpg") == b"a cat"
    host.path("/srv/photos/cat.jpg").chmod(0o600)
    assert "Permission denied" in second.exec("callfs", "import", "/import", "/private").stderr
    assert second.exec("callfs", "import", "/import", "/private", user="0:0").returncode == 0
    assert client.content("/private/cat.jpg") == b"a cat"
    assert {each.stat().st_uid for each in host.path("data").rglob("*")} == {OWNER[0]}

    with client.connect() as wire:
        headers = {**client.authorization(), "Content-Length": "4", "Expect": "100-continue"}
        wire.send_request("PUT", "/v1/files/in-flight", headers)
        assert wire.read_head().status == 100
        second.signal(signal.SIGTERM)
        eventually(lambda: second.exec(*IMAGE.healthcheck).returncode == 1, what="the shutdown")
        wire.send(b"late")
        assert wire.read_answer().status == 201
    assert second.wait() == 0
    assert host.key not in second.log
    assert "Clean" in host.run(block("containers", "callfs restore"))


def application_service(secret):
    text = block("minio", "CALLFS_BUCKETS").replace("${S3_SECRET_KEY}", secret)
    return yaml.safe_load(text)["services"]["minio"]


def preflight(container):
    asked = {"Origin": "https://app.example.org", "Access-Control-Request-Method": "PUT"}
    return container.client(None, 9000).request("OPTIONS", "/uploads/a", None, asked).status


def test_s3_for_an_application(host):
    """Another container reaches http://minio:9000. The next container has another password, from a secret."""
    old, new = new_key(), new_key()
    (host.path("files") / f"{TEMPORARY_PREFIX}0").touch()  # as a killed first start leaves it
    service = application_service(old)
    first = host.create(service, "minio").wait_healthy()
    first.client(old).stored("/assets/a", b"content")
    application = host.create(SERVICE).wait_healthy()
    fetch = "import urllib.request as u; print(u.urlopen('http://minio:9000/assets/a').read())"
    assert application.exec("python3", "-c", fetch).stdout == "b'content'\n"
    first.client(old).stored("/uploads/a", b"content")
    for path in ("/assets", "/uploads/a"):
        assert first.client(None, 9000).request("GET", path).status == 403
    assert (preflight(first), preflight(application)) == (200, 403)
    assert first.exec("callfs", "config", "validate").stderr == ""
    assert not re.search(rf'{old}|API key|"level": ?"(warn|error|critical)', first.log)
    first.stop(signal.SIGKILL)

    (directory(host, "/srv/secrets") / "password").write_text(f"{new}\n")
    del service["environment"]["CALLFS_ROOT_PASSWORD"]
    service["environment"]["CALLFS_ROOT_PASSWORD_FILE"] = "/secrets/password"
    service["volumes"].append("/srv/secrets:/secrets:ro")
    with (host.path("files") / "config.yaml").open("a") as file:
        file.write("s3: {default_cors_origins: []}\n")
    second = host.create(service, "minio").wait_healthy()
    assert second.client(old).get("/").status == 401
    assert second.client(new).names("/") == ["assets", "uploads"]
    assert preflight(second) == 403


@pytest.mark.parametrize(
    ("secret", "command", "message"),
    [("minioadmin", "server", "at least 16 characters"), (new_key(), "server /data", "Remove the command")],
    ids=["short secret", "command"],
)
def test_leftovers_from_minio(host, secret, command, message):
    container = host.create(application_service(secret) | {"command": command})
    assert container.wait() != 0
    assert message in container.log
    assert os.listdir(host.path("files")) == []


@pytest.mark.full
def test_without_compose(host):
    key = printed_key(host.run(block("containers", "docker build")))
    container = host.containers["callfs"]
    container.client(key).stored("/a", b"content")
    host.run(block("containers", "--volumes-from"))
    assert container.client(key).content("/a") == b"content"
    assert container.log.count(key) == 1


def test_https_with_own_key_and_user(host):
    user, key = (1234, 1234), "a-key-from-a-secret-0123456789"
    directory(host, "/srv/data", user)
    tls = directory(host, "/srv/tls", user)
    (tls / "key").write_text(f"{key}\n")
    service = SERVICE | yaml.safe_load(block("containers", "CERT_FILE")) | {"user": "1234:1234"}
    service["volumes"][0] = "/srv/data:/var/lib/callfs"
    service["environment"]["CALLFS_AUTH__API_KEY_USERS__ADMIN__FILE"] = "/tls/key"
    command = "callfs tls self-signed --directory /tls --name 10.77.2.2"
    assert (
        host.create(service | {"command": command, "volumes": [service["volumes"][0], "/srv/tls:/tls"]}).wait() == 0
    )
    container = host.create(service).wait_healthy()
    trust = Trust(str(tls / "server.crt"))
    assert container.client(key, tls=trust).names("/") == []
    assert container.client(None, 9000, tls=trust).request("GET", "/").status == 403
    assert "API key" not in container.log


@pytest.mark.parametrize("command", ["server", services("compose.cluster.yaml")["node-1"]["command"]])
def test_volume_is_not_writable(host, command):
    directory(host, "/of-root", (0, 0))
    (directory(host, "/data-of-root") / "data").mkdir()
    for volume in ("/of-root:/var/lib/callfs", "/data-of-root:/var/lib/callfs", "data:/var/lib/callfs:ro"):
        container = host.create(SERVICE | {"command": command, "volumes": [volume]})
        assert container.wait() == 1
        assert "is not writable by the container's user (10001:10001)" in container.log


@pytest.mark.full
def test_mounted_configuration(host):
    """The volume is left to the configuration, which a signal to the container reloads."""
    data = Path(IMAGE.workdir)
    config = directory(host, "/srv") / "config.yaml"
    config.write_text(initial_configuration(data, new_key))
    volumes = [*SERVICE["volumes"], "/srv/config.yaml:/etc/callfs/config.yaml:ro"]
    container = host.create(SERVICE | {"volumes": volumes, "environment": {"CALLFS_S3__LISTEN_ADDR": ""}})
    container.wait_healthy()
    assert not (host.path("data") / "config.yaml").exists()
    key = new_key()
    config.write_text(re.sub(r'admin: ".*"', f'admin: "{key}"', config.read_text()))
    host.run(block("containers", "kill -HUP"))
    eventually(lambda: "reloaded" in container.log, what="the reload")
    assert container.client(key).names("/") == []


def test_an_empty_configuration_is_kept(host):
    (host.path("data") / "config.yaml").touch()
    key = new_key()
    secrets = {"API_KEY_USERS__ADMIN": key, "INTERNAL_PROXY_SECRET": new_key(), "SINGLE_USE_LINK_SECRET": new_key()}
    environment = {f"CALLFS_AUTH__{name}": value for name, value in secrets.items()}
    assert host.create(SERVICE | {"environment": environment}).wait_healthy().client(key).names("/") == []
    assert (host.path("data") / "config.yaml").read_text() == ""


def test_logs_rotate():
    for service in (SERVICE, *services("compose.cluster.yaml").values()):
        assert service["logging"] == {"driver": "local"}
    assert "--log-driver local" in block("containers", "docker build")


def test_volume_has_other_files(host):
    (host.path("data") / "cat.jpg").write_bytes(b"a cat")
    container = host.create(SERVICE)
    assert container.wait() == 1
    assert "callfs import" in container.log
    assert os.listdir(host.path("data")) == ["cat.jpg"]


def test_stop_during_startup(host):
    container = host.create(SERVICE)
    eventually(lambda: container.log, within_seconds=60, what="the configuration")
    assert container.stop() in (0, 128 + signal.SIGTERM)
    assert printed_key(container.log)


def download(host, port):
    """Return the response of a cluster's node, even if it is an error."""
    command = block("containers", "cluster status").splitlines()[-1]
    return host.run(f"{command.replace('8445', str(port))} --no-fail")


def test_three_nodes(host):
    host.key = printed_key(host.run(block("containers", "compose.cluster.yaml up")))
    first = list(host.containers.values())
    assert host.run(block("containers", "cluster status")).endswith(README)
    token = (host.path("join") / "token").read_text().strip()
    assert not [each for each in first if token in each.log]
    assert not [each for each in first[1:] if host.key in each.log]
    assert "default_cors_origins" not in (host.path("node-2") / "config.yaml").read_text()


@pytest.mark.full
def test_recreated_cluster(host):
    """The cluster forms again at new addresses, and then survives the loss of a node."""
    host.key = printed_key(host.run(block("containers", "compose.cluster.yaml up")))
    host.run(block("containers", "cluster status"))
    assert [each.stop() for each in host.containers.values()] == [0, 0, 0]
    (host.path("join") / "token").unlink()
    second = [each.wait_healthy() for each in host.up("compose.cluster.yaml")]
    assert os.listdir(host.path("join")) == ["cluster-exists"]
    assert not [each for each in second if host.key in each.log]
    second[0].stop(signal.SIGKILL)
    eventually(lambda: download(host, 8445) == README, within_seconds=30, what="a new leader")


@pytest.mark.full
@pytest.mark.parametrize(("name", "port"), [("node-1", 8443), ("node-3", 8445)])
def test_lost_volume(host, name, port):
    host.key = printed_key(host.run(block("containers", "compose.cluster.yaml up")))
    host.run(block("containers", "cluster status"))
    lost = host.containers[f"callfs-{name}"]
    lost.stop(signal.SIGKILL)
    shutil.rmtree(host.path(name))
    if name == "node-1":
        (host.path("join") / "token").unlink()
    refused = host.create(lost.service, name)
    assert refused.wait() == 1
    assert "--replace" in refused.log
    host.run(block("containers", "cluster token"))
    command = yaml.safe_load(block("containers", "--replace").replace("node-1", name))
    new = host.create(lost.service | command, name).wait_healthy()
    assert new.stop() == 0
    new.start().wait_healthy()
    eventually(lambda: download(host, port) == README, within_seconds=30, what="the file")
