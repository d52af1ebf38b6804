"""The pages for users of a node."""

from __future__ import annotations

import re

from tests.support.manual import block, blocks, fill, shown

GENERATED_KEY = "3f9c1a7e" * 8
"""A key that is also valid base64, which rclone takes for an obscured password unless it is told otherwise."""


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
        *blocks("rest", section="Preview who gains or loses access"),
        *blocks("rest", section="List recent files"),
        block("policies", "requires a bucket"),
        *blocks("rest", section="Download a ZIP archive"),
        *blocks("rest", section="Create share links"),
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
    for each in blocks("rest", language="", section="Resume large uploads"):
        node.run(each)
        assert not error_codes(node.output)
    assert node.client().content("/films/film.mp4") == node.path("film.mp4").read_bytes()


def test_command_line(node):
    node.fork_commands()
    assert "--verify" in node.run(block("cli"))
    outputs = {each: node.run(each) for each in blocks("commands")}
    assert node.read("here/spring/1.jpg") == "one\n"
    tagging = block("commands", "callfs tag")
    assert outputs[tagging].endswith(shown("commands", tagging))

    node.client().stored("/album/two.jpg")
    for each in blocks("links"):
        assert node.run(each)
    assert node.client().request("GET", "/v1/links").json()["links"] == []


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
    assert transfers("rclone sync photos files:photos; rclone sync --checksum photos files:photos") == 0
    machine.write("photos/d3/f 11 & é.txt", "same length")
    assert transfers("rclone sync --checksum photos files:photos") == 1
    machine.run(f"mkdir -p /mnt/files\n{mount} &")
    machine.wait_for("test -d /mnt/files/photos")
    machine.run("diff -r photos /mnt/files/photos; umount /mnt/files")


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
