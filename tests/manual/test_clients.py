"""The pages for users of a node."""

import re

import pytest
import yaml

from tests.support.home_server import PASSWORD
from tests.support.machine import CONFIG
from tests.support.manual import block, blocks, fill, shown

LINK_REQUESTS = r"""
TOKEN=$(call -X POST -d '{"path": "/papers/2026/greeting.txt", "expiry_seconds": 600}' $BASE/v1/links/generate |
    sed -n 's/.*"token":"\([^"]*\)".*/\1/p')
curl -sSI $BASE/download/$TOKEN           # HEAD does not count as a use
curl -sS $BASE/download/$TOKEN            # the file
curl -sS $BASE/download/$TOKEN            # 410 LINK_USED
call -X POST -d '{"path": "/papers", "kind": "download", "expiry_seconds": 600, "max_uses": 5}' \
    $BASE/v1/links/generate
TOKEN=$(call -X POST -d '{"path": "/papers", "kind": "download", "expiry_seconds": 604800, "max_uses": 0}' \
    $BASE/v1/links/generate | sed -n 's/.*"token":"\([^"]*\)".*/\1/p')
curl -sS $BASE/download/$TOKEN/2026/                          # a listing
curl -sS $BASE/download/$TOKEN/2026/greeting.txt              # a file
curl -sS "$BASE/download/$TOKEN/2026/?archive=zip" > 2026.zip
call $BASE/v1/links                       # your links, with their IDs
ID=$(call $BASE/v1/links | sed -n 's/.*"id":"\([^"]*\)".*/\1/p')
call -X POST $BASE/v1/links/$ID/address   # its URL again
call -X DELETE $BASE/v1/links/$ID         # revoke one
"""

TUS_REQUESTS = r"""
head -c 3000000 /dev/urandom > film.mp4
SIZE=$(stat -c %s film.mp4)
WHERE=$(printf /films/film.mp4 | base64 -w0)
URL=$(call -i -X POST -H "Upload-Length: $SIZE" -H "Upload-Metadata: path $WHERE" $BASE/v1/uploads |
    tr -d '\r' | sed -n 's/^location: //Ip')
TYPE='Content-Type: application/offset+octet-stream'
send() { call -i -X PATCH -H "$TYPE" -H "Upload-Offset: $1" -T - $BASE$URL; }
head -c 1000000 film.mp4 | send 0
OFFSET=$(call -I $BASE$URL | tr -d '\r' | sed -n 's/^upload-offset: //Ip')
tail -c +$((OFFSET + 1)) film.mp4 | send $OFFSET
call -I $BASE/v1/files/films/film.mp4
call $BASE/v1/uploads
"""


def error_codes(output):
    return re.findall(r'\{"code":"([A-Z_]+)"', output)


def test_readme(new_machine):
    """``make run`` prints a key that works, in a checkout whose dependencies are installed."""
    machine = new_machine()
    machine.run('cp -r "$SOURCE"/{Makefile,setup.cfg,debian} . && ln -s "$VENV" .venv && unset VENV')
    machine.run("touch .venv/constraints.txt .venv/.run-installed")
    machine.run(f"{{ {block('README', 'make run')} }} > printed 2>&1 &")
    machine.wait_ready()
    machine.wait_for("grep Bearer printed")
    key = re.search(r"Bearer ([\w-]+)", machine.output)[1]
    assert machine.client(key).request("GET", "/v1/whoami").json()["is_admin"]
    # tests/browser/test_readme.py runs the browser's part.
    url = machine.run(block("README", "--signing")).split()[-1]
    machine.run(f"curl -fsS -X PUT -d hello {url}hello.txt")
    assert machine.client(key).request("GET", "/v1/files/eve/hello.txt").body == b"hello"
    assert "needs list on /eve," in machine.run(f"curl -sS {url}")
    for refused in (f"{url}hello.txt", url.replace("/eve/", "/bob/hello.txt")):
        assert machine.attempt(f"curl -fsS -X PUT -d other {refused}")
    assert '"openapi"' in machine.run(block("routes", "curl") + "cat openapi.json")
    assert "<html" in machine.run("curl -fsS -H 'Accept: text/html' http://127.0.0.1:8443/")


def test_rest_api(server):
    """Only the requests fail that the page says will fail."""
    server.run(fill(block("rest", "KEY=..."), key=server.key))
    examples = [
        *blocks("rest", section="Upload a file"),
        *blocks("rest", section="Download a file"),
        *blocks("rest", section="Avoid overwriting other changes"),
        *blocks("rest", section="Create and list directories"),
        *blocks("rest", section="Copy, move and change attributes"),
        """call -d '{"operation": "make_private", "entries": [{"source": "/papers"}]}' $BASE/v1/readers/preview""",
        "call $BASE/v1/recent/",
        block("policies", "requires a bucket"),
        *blocks("rest", section="Download a ZIP archive"),
        *blocks("rest", section="Create share links"),
        LINK_REQUESTS,
        *blocks("rest", section="Delete files"),
    ]
    assert error_codes("".join(server.run(each) for each in examples)) == [
        "PRECONDITION_FAILED",
        "BAD_REQUEST",  # no bucket
        "BAD_REQUEST",  # no second node
        "LINK_USED",
        "DIRECTORY_NOT_EMPTY",
    ]
    session = block("rest", language="console")
    assert server.run(session).strip() == session.splitlines()[1]

    server.run(TUS_REQUESTS)
    assert not error_codes(server.output)
    assert server.client().content("/films/film.mp4") == server.path("film.mp4").read_bytes()

    found = [server.run(each) for each in blocks("rest", section="Tag and search files")][-1]
    assert '"count":1' in found
    assert '"tags":{"status":"paid"},"metadata":{"order":"4711","paid-on":"2026-06-01"}' in found


def test_command_line(server):
    assert "--verify" in server.run(block("cli"))
    server.as_member().run("rm -r $XDG_CONFIG_HOME/callfs")
    login, *examples = blocks("commands")
    assert server.run(login, typed=PASSWORD).startswith(shown("commands", login))
    with_output = block("commands", "callfs sync"), block("commands", "callfs tag")
    for each in examples:
        server.run(each)
        if each in with_output:
            assert shown("commands", each) in server.output
    assert server.read("here/spring/1.jpg") == "one\n"

    server.run('callfs login "$BASE" --name work', typed=server.key)
    server.run("callfs sync :/home/alice/mirror work:/home/alice/second")
    server.run("callfs sync --delete work:/home/alice/second copy; diff -r photos copy")
    server.run("callfs --server work tree /home/alice; callfs key list --server work; callfs upload list")

    for each in blocks("links"):
        assert server.run(each)
    assert server.client().request("GET", "/v1/links").json()["links"] == []


def test_python(server):
    server.as_member().write("examples.py", "\n".join(blocks("python")))
    assert "FILE_NOT_FOUND 404" in server.run("python3 examples.py")
    assert server.client().content("/home/alice/papers/old notes.txt") == b"hello"


@pytest.mark.tools
def test_ffmpeg(server):
    """The stored stream equals the one that ffmpeg writes to a local disk."""
    server.as_member().run("ffmpeg -nostdin -v error -f lavfi -i testsrc=duration=30:size=320x240 film.mp4")
    server.run("mkdir local; ffmpeg -nostdin -v error -i film.mp4 -f hls -hls_playlist_type vod local/index.m3u8")
    server.run(block("clients", "ffmpeg"))
    server.wait_for("callfs sync :/home/alice/film stored && diff -r local stored")
    assert len(server.client().names("/home/alice/film")) == 4


@pytest.mark.full  # tests/acceptance/s3_api/test_clients.py runs the same blocks
def test_s3_clients(server):
    """The administrator creates buckets, and a member uses a share as one."""
    server.run("callfs setup --yes --s3; mkdir photos; seq 1000 | tee photos/1.jpg > film.mp4")
    credentials = block("clients", "export S3_ENDPOINT") + "export $(callfs key create --s3)\n"
    server.run(credentials + block("clients", "aws --endpoint-url") + "diff -r photos restored")
    server.write("example.py", block("clients", "import boto3"))
    server.run('curl -fsS "$(python3 example.py)" | cmp - film.mp4; cmp film.mp4 copy.mp4')
    server.run("unset AWS_CA_BUNDLE; callfs mkdir /albums --share-with group:family")
    server.as_member().run(credentials + block("clients", "rclone check"))
    assert server.client().names("/albums/photos") == ["1.jpg"]


def test_rclone(server):
    """rclone synchronizes a tree with its times, detects changes by checksum, and mounts it."""
    server.as_member()
    for number in range(12):
        server.write(f"photos/d{number % 4}/f {number} & é.txt", "x" * number)
    commands, _, mount = fill(block("clients", "rclone mount"), key=server.key).strip().rpartition("\n")

    def transfers(script):
        server.run(f"export RCLONE_VERBOSE=1\n{script}")
        return server.output.count("Copied (")

    assert transfers(commands) == 12
    sync = "rclone sync photos files:home/alice/photos"
    assert transfers(f"{sync}; {sync} --checksum") == 0
    server.write("photos/d3/f 11 & é.txt", "same length")
    assert transfers(f"{sync} --checksum") == 1
    server.run(f"mkdir -p /mnt/files\n{mount} &")
    server.wait_for("test -d /mnt/files/home/alice/photos")
    server.run("diff -r photos /mnt/files/home/alice/photos; umount /mnt/files")


def test_sftp(server):
    """A share is mounted and edited, and a partner can read and add files but change none."""
    server.run("callfs setup --yes --sftp; callfs mkdir /project --share-with group:family")
    setting = yaml.safe_load(block("clients", 'listen_addr: ":2022"'))
    assert yaml.safe_load(server.read(CONFIG))["sftp"] == setting["sftp"]
    server.as_member().run("mkdir -p ~/.ssh; rm -rf /root/.ssh; ln -s ~/.ssh /root/.ssh")
    server.run(block("clients", "id_ed25519.pub"))
    printed = server.output
    assert "Connect with: sftp sftp://alice@files.example.org" in printed
    server.run("ssh-keyscan -p 2022 files.example.org > ~/.ssh/known_hosts")
    fingerprints = re.findall(r"SHA256:\S+", server.run("ssh-keygen -lf ~/.ssh/known_hosts"))
    assert sorted(fingerprints) == sorted(re.findall(r"Host key: (\S+)", printed))

    server.write("site/index.html", "Draft\n")
    server.run("tar -czf site.tar.gz site")
    server.run(block("clients", "sshfs -p"))
    assert server.client().content("/project/site/index.html") == b"Final\n"

    server.run("ssh-keygen -q -t ecdsa -N '' -f acme; echo order > order.csv")
    server.as_administrator().run(block("clients", "user add acme"))
    server.client().stored("/exchange/prices.csv", b"prices")
    server.run(block("clients", "put order.csv"))
    assert (server.client().content("/exchange/order.csv"), server.read("prices.csv")) == (b"order\n", "prices")
    for command in ("put order.csv", "rm order.csv", "rename order.csv other", "ls /project/site"):
        assert server.attempt(f"echo {command} | sftp -P 2022 -i acme -b - acme@files.example.org")
    assert server.client().names("/exchange") == ["order.csv", "prices.csv"]


def test_locks(server):
    server.run(block("locks", "callfs lock /inbox"))
    server.write("archive.py", block("locks", "lock.files.write"))
    server.run("python3 archive.py")
    assert error_codes(server.run(block("locks", "LOCK="))) == ["LOCK_LOST"]
    assert server.run("callfs cat /archive/job.txt").strip() == "hello"


def test_changes(server):
    """The recipe handles an upload that arrives while it is stopped, and the receiver verifies its messages."""
    server.run(f"{{ {block('changes', 'callfs watch')} }} > watched 2>&1 &")
    server.wait_for("grep -q watching watched")
    server.write("inbox.py", block("changes", "inbox.cursor"))
    server.run(f"{{ {block('changes', 'python3 inbox.py')} }} > processed")
    server.wait_for("grep -q 'hello.txt has 6 bytes' processed && grep -q 'created.*hello.txt' watched")
    server.run("echo again | callfs put - /inbox/again.txt")
    server.wait_for("grep -q again.txt processed && test -e inbox.cursor")
    server.run("kill $!; echo late | callfs put - /inbox/late.txt; python3 inbox.py > resumed &")
    server.wait_for("grep -q 'late.txt has 5 bytes' resumed")
    assert '"path":"/notes/a.txt"' in server.run(block("changes", "CURSOR="))

    server.configure(block("changes", "allowed_networks"))
    server.run("systemctl reload callfs")
    server.wait_for(block("changes", "webhook add") + 'test -n "$WEBHOOK_SECRET"')
    server.write("receiver.py", block("changes", "class Receiver"))
    server.run(f"{{ {block('changes', 'python3 receiver.py')} }} > received")
    server.run("echo new | callfs put - /inbox/new.txt")
    server.wait_for("grep -q 'created /inbox/new.txt' received")
    assert "accepted the test message" in server.run(block("changes", "webhook test"))
    server.run(block("changes", "webhook remove"))
