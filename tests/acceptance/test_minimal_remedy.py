"""Following one error message gives a minimal configuration an administrator, tokens and S3 keys."""

import re
import subprocess
from contextlib import closing

import pytest

from callfs.client import ApiError, Client, PermissionDenied
from tests.support.daemon import Daemon, callfs
from tests.support.ports import free_port
from tests.support.s3_api import s3_client

KEY = "the-only-key-of-this-server"
MINIMAL = """\
server: {{listen_addr: "{node.host}:{node.port}", protocol: http, external_url: "{node.origin}"}}
auth:
  api_keys: ["{key}"]
  internal_proxy_secret: "{node.internal_secret}"
  single_use_link_secret: "{node.link_secret}"
backend: {{localfs_root_path: ./data}}
metadata_store: {{type: sqlite, sqlite_path: ./callfs.sqlite3}}
dlm: {{type: local}}
instance_discovery: {{instance_id: node-1}}
metrics: {{listen_addr: ""}}
"""


@pytest.fixture
def node(tmp_path):
    with closing(Daemon(tmp_path)) as daemon:
        daemon.config_path.write_text(MINIMAL.format(node=daemon, key=KEY))
        yield daemon.start()


def remedy_in(message):
    return message[message.index("In the server's configuration") :].partition("restart the server")[0]


def refusal(request):
    with pytest.raises(ApiError) as caught:
        request()
    return str(caught.value)


def test_every_refusal_has_the_whole_remedy(node):
    login = {"CALLFS_CLIENT_URL": node.origin, "CALLFS_CLIENT_KEY": KEY}
    with Client(node.origin, KEY) as owner, closing(node.client(None)) as raw:
        owner.write("/f", b"")
        messages = [
            refusal(lambda: owner.add_user("dora")),
            refusal(lambda: owner.add_to_group("team")),
            refusal(lambda: owner.change("/f", owner="dora")),
            refusal(lambda: owner.create_key(s3=True)),
            refusal(lambda: owner.create_key(signing=True)),
            raw.request("POST", "/v1/tokens", b"{}", {"Authorization": f"Bearer {KEY}"}).json()["message"],
        ]
    messages += [callfs(*line.split(), environment=login).stderr for line in ("status", "webhook list")]
    messages.append(callfs("key", "create", "--s3", "--user", "api-user-0", folder=node.folder).stderr)
    assert len(set(map(remedy_in, messages))) == 1


@pytest.mark.tools
def test_following_the_remedy(node):
    with Client(node.origin, KEY) as owner:
        *lines, place, command, top_line = re.findall("`(.*?)`", refusal(lambda: owner.add_user("dora")))
    secret = subprocess.check_output(command.split(), text=True).strip()
    added = "".join(f"  {line.replace('SECRET', secret)}\n" for line in lines)
    s3_address = f"{node.host}:{free_port(node.host)}"  # the suggested port may be taken on this machine
    text = node.config_path.read_text().replace(f"{place}\n", f"{place}\n{added}")
    node.config_path.write_text(f"{text}{top_line.replace(':9000', s3_address)}\n")
    node.terminate()
    node.start()
    with Client(node.origin, KEY) as owner:
        assert owner.add_user("dora").home == "/home/dora"
        owner.write("/bucket/f", b"content")
        s3_key, signing_key = owner.create_key(s3=True), owner.create_key(signing=True)
    node.settings["s3"] = {"listen_addr": s3_address}
    s3 = s3_client(node, (s3_key.access_key_id, s3_key.key))
    assert s3.get_object(Bucket="bucket", Key="f")["Body"].read() == b"content"
    with Client(node.origin, signing_key.key) as application, closing(node.client(None)) as browser:
        url = application.token("/bucket/f", ["read"], seconds=60).url
        assert browser.request("GET", url.removeprefix(node.origin)).body == b"content"


def test_an_added_user_is_not_told_to_become_an_administrator(node):
    with Client(node.origin, callfs("user", "add", "dora", folder=node.folder).stdout.strip()) as dora:
        with pytest.raises(PermissionDenied, match=r"only administrators may add users$"):
            dora.add_user("erin")
        assert "admins" not in refusal(lambda: dora.create_key(s3=True))
