"""The pages for users of a node."""

from __future__ import annotations

import re

from tests.support.manual import block, blocks, fill, shown

GENERATED_KEY = "3f9c1a7e" * 8
"""A key that is also valid base64, which rclone takes for an obscured password unless it is told otherwise."""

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
    transfer = block("README", "hello.txt")
    assert machine.run(fill(transfer, key=key)) == shown("README", transfer)
    assert "<html" in machine.run("curl -fsS -H 'Accept: text/html' http://127.0.0.1:8443/")


def test_rest_api(node):
    """Only the requests fail that the page says will fail."""
    node.run(fill(block("rest", "KEY=..."), key=node.key))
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
    assert error_codes("".join(node.run(each) for each in examples)) == [
        "PRECONDITION_FAILED",
        "BAD_REQUEST",  # no bucket
        "BAD_REQUEST",  # no second node
        "LINK_USED",
        "DIRECTORY_NOT_EMPTY",
    ]
    session = block("rest", language="console")
    assert node.run(session).strip() == session.splitlines()[1]
    assert '"openapi"' in node.run(block("routes"))


def test_uploads(node):
    node.run(TUS_REQUESTS)
    assert not error_codes(node.output)
    assert node.client().content("/films/film.mp4") == node.path("film.mp4").read_bytes()


def test_command_line(node):
    node.fork_commands()
    assert "--verify" in node.run(block("cli"))
    password = "correct horse battery\n"
    node.run("callfs policy set / --sharing explicit --overwrites")
    key = node.run("callfs user add alice --restricted --password", typed=password).strip()
    login, *examples = blocks("commands")
    assert node.run(login, typed=password).startswith("alice on ")
    with_output = block("commands", "callfs sync"), block("commands", "callfs tag")
    for each in examples:
        node.run(each)
        if each in with_output:
            assert shown("commands", each) in node.output
    assert node.read("here/spring/1.jpg") == "one\n"

    node.run('callfs login "$BASE" --name work', typed=key)
    node.run("callfs sync :/home/alice/mirror work:/home/alice/second")
    node.run("callfs sync --delete work:/home/alice/second copy; diff -r photos copy")
    node.run("callfs --server work tree /home/alice; callfs key list --server work; callfs upload list")

    for each in blocks("links"):
        assert node.run(each)
    assert node.client(key).request("GET", "/v1/links").json()["links"] == []


def test_search(node):
    outputs = [node.run(each) for each in blocks("rest", section="Tag and search files")]
    assert '"count":1' in outputs[-1]
    assert '"tags":{"status":"paid"},"metadata":{"order":"4711","paid-on":"2026-06-01"}' in outputs[-1]


def test_rclone(machine):
    """rclone synchronizes a tree with its times, detects changes by checksum, and mounts it."""
    machine.trust_new_certificate("/etc/callfs/server", "files.example.org")
    machine.configure(block("https", "external_url: https://files.example.org:8443"))
    machine.configure({"auth": {"api_key_users": {"alice": GENERATED_KEY}}})
    machine.run(block("https", "chown root:callfs"))
    machine.run(block("https", "--cacert"))
    for number in range(12):
        machine.write(f"photos/d{number % 4}/f {number} & é.txt", "x" * number)
    commands, _, mount = fill(block("clients", "rclone mount"), key=GENERATED_KEY).strip().rpartition("\n")

    def transfers(script):
        machine.run(f"export RCLONE_VERBOSE=1\n{script}")
        return machine.output.count("Copied (")

    assert transfers(commands) == 12
    sync = "rclone sync photos files:home/alice/photos"
    assert transfers(f"{sync}; {sync} --checksum") == 0
    machine.write("photos/d3/f 11 & é.txt", "same length")
    assert transfers(f"{sync} --checksum") == 1
    machine.run(f"mkdir -p /mnt/files\n{mount} &")
    machine.wait_for("test -d /mnt/files/home/alice/photos")
    machine.run("diff -r photos /mnt/files/home/alice/photos; umount /mnt/files")


def test_sftp(machine):
    """A share is mounted and edited, and a partner can read and add files but change none."""
    machine.configure(block("clients", 'listen_addr: ":2022"'))
    machine.run("systemctl start callfs; mkdir -p ~/.ssh; rm -rf /root/.ssh; ln -s ~/.ssh /root/.ssh")
    machine.run('echo "$KEY" | callfs login "$BASE"')
    machine.run(block("clients", "id_ed25519.pub"))
    printed = machine.output
    assert "Connect with: sftp sftp://admin@" in printed
    machine.run("ssh-keyscan -p 2022 localhost > ~/.ssh/known_hosts")
    fingerprints = re.findall(r"SHA256:\S+", machine.run("ssh-keygen -lf ~/.ssh/known_hosts"))
    assert sorted(fingerprints) == sorted(re.findall(r"Host key: (\S+)", printed))

    machine.write("site/index.html", "Draft\n")
    machine.run("tar -czf site.tar.gz site; callfs group add team; callfs mkdir /project --share-with group:team")
    machine.run(block("clients", "sshfs -p"))
    assert machine.client().content("/project/site/index.html") == b"Final\n"

    machine.run("ssh-keygen -q -t ecdsa -N '' -f acme; echo order > order.csv")
    machine.run(block("clients", "user add acme"))
    machine.client().stored("/exchange/prices.csv", b"prices")
    machine.run(block("clients", "put order.csv"))
    assert (machine.client().content("/exchange/order.csv"), machine.read("prices.csv")) == (b"order\n", "prices")
    for command in ("put order.csv", "rm order.csv", "rename order.csv other", "ls /project/site"):
        assert machine.attempt(f"echo {command} | sftp -P 2022 -i acme -b - acme@localhost")
    assert machine.client().names("/exchange") == ["order.csv", "prices.csv"]


def test_changes(node):
    """The recipe handles an upload that arrives while it is stopped, and the receiver verifies its messages."""
    node.run(f"{{ {block('changes', 'callfs watch')} }} > watched 2>&1 &")
    node.wait_for("grep -q watching watched")
    node.write("inbox.py", block("changes", "inbox.cursor"))
    node.run(f"{{ {block('changes', 'python3 inbox.py')} }} > processed")
    node.wait_for("grep -q 'hello.txt has 6 bytes' processed && grep -q 'created.*hello.txt' watched")
    node.run("echo again | callfs put - /inbox/again.txt")
    node.wait_for("grep -q again.txt processed && test -e inbox.cursor")
    node.run("kill $!; echo late | callfs put - /inbox/late.txt; python3 inbox.py > resumed &")
    node.wait_for("grep -q 'late.txt has 5 bytes' resumed")
    assert '"path":"/notes/a.txt"' in node.run(block("changes", "CURSOR="))

    node.configure(block("changes", "allowed_networks"))
    node.run("systemctl reload callfs")
    node.wait_for(block("changes", "webhook add") + 'test -n "$WEBHOOK_SECRET"')
    node.write("receiver.py", block("changes", "class Receiver"))
    node.run(f"{{ {block('changes', 'python3 receiver.py')} }} > received")
    node.run("echo new | callfs put - /inbox/new.txt")
    node.wait_for("grep -q 'created /inbox/new.txt' received")
    assert "accepted the test message" in node.run(block("changes", "webhook test"))
    node.run(block("changes", "webhook remove"))
