"""The SFTP server with OpenSSH, sshfs, rclone and restic. Bob belongs to the team whose directory they write."""

import os
import secrets
import shlex
import sqlite3
import subprocess
from contextlib import closing
from types import SimpleNamespace

import pytest

from callfs.client import Client
from tests.acceptance.conftest import ROOMY_LIMITS, shown_on_failure
from tests.support.daemon import Daemon
from tests.support.sftp import openssh_options, sftp_address, sftp_settings
from tests.support.waiting import eventually

pytestmark = pytest.mark.tools

LARGE = os.urandom(5_000_003)


@pytest.fixture(scope="module")
def daemon(tmp_path_factory):
    settings = {
        "limits": ROOMY_LIMITS,
        "server": {"workers": 2},
        **sftp_settings(),
    }
    with closing(Daemon(tmp_path_factory.mktemp("sftp"), settings)) as daemon:
        yield daemon.start()
        assert not [event for event in daemon.events() if event["level"] in ("error", "critical")]


@pytest.fixture
def team(daemon, tmp_path, request, bob):
    """A share, a local tree that was made under ``umask 077``, and a shell that has Alice's key for the share."""
    shown_on_failure(request, daemon)
    share = f"/team-{secrets.token_hex(4)}"
    options = shlex.join(openssh_options(daemon, tmp_path, tmp_path / "id"))
    variables = {"SHARE": share, "AT": "alice@127.0.0.1", "O": options, "HOME": str(tmp_path)}

    def run(script, check=True):
        command = ["bash", "-euo", "pipefail", "-c", f"umask 077\n{script}"]
        done = subprocess.run(command, cwd=tmp_path, env=os.environ | variables, capture_output=True, text=True)
        assert not (check and done.returncode), f"{script}\n{done.stdout}{done.stderr}"
        return done

    run("ssh-keygen -q -t rsa -b 2048 -N '' -f id; mkdir -p tree/sub/empty; echo text > 'tree/sub/a é'; : > tree/0")
    (tmp_path / "tree/large").write_bytes(LARGE)
    run("chmod 600 tree/large; touch -d 2020-02-02 tree/large")
    with Client(daemon.origin, daemon.keys["carol"]) as admin:
        admin.create_share(share, {"user:alice": "write", "user:bob": "write"})
        level = getattr(request, "param", "manage")
        admin.create_key(user="alice", path=share, level=level, ssh_public_key=(tmp_path / "id.pub").read_text())
    return SimpleNamespace(run=run, share=share, content=lambda name: bob.content(f"{share}/{name}"))


def test_sftp(team, bob):
    script = """
        put -r tree
        put -r tree
        put part resumed
        reput tree/large resumed
        put -pf tree/large preserved
        mkdir private
        chmod 700 private
        rename resumed renamed
        get -r tree copy
        get -p preserved
        df
        ls -l
    """
    output = team.run(f"head -c 1000000 tree/large > part; sftp $O -b - $AT <<EOF{script}\nEOF").stdout
    team.run("diff -r tree copy; test $(stat -c %Y preserved) = $(stat -c %Y tree/large)")
    assert "Capacity" in output
    assert (team.content("tree/sub/a é"), team.content("tree/large")) == (b"text\n", LARGE)
    assert team.content("renamed") == LARGE
    assert [bob.get(f"{team.share}/{name}").status for name in ("preserved", "private")] == [200, 200]
    assert "unsupported" in team.run("echo ln -s renamed link | sftp $O -b - $AT", check=False).stderr


def test_scp(team):
    team.run("scp $O -oRekeyLimit=1M -r tree $AT:; scp $O -oRekeyLimit=1M -r $AT:tree copy; diff -r tree copy")
    assert team.content("tree/large") == LARGE
    team.run("scp $O 'tree/sub/a é' $AT:tree/large")
    assert team.content("tree/large") == b"text\n"
    legacy = team.run("scp $O -O tree/large $AT:", check=False)
    assert (legacy.returncode, "only SFTP" in legacy.stderr) == (1, True)


@pytest.fixture
def remote(daemon):
    """The server's name for rclone."""
    return (
        f":sftp,host=127.0.0.1,port={sftp_address(daemon)[1]},user=alice,key_file=id,known_hosts_file=known_hosts:"
    )


def test_rclone(team, remote):
    team.run(f"rclone sync tree {remote}tree; rclone check --download tree {remote}tree")
    assert team.content("tree/large") == LARGE
    assert "Copied" not in team.run(f"rclone sync -v tree {remote}tree").stderr
    team.run(f"rm tree/large; rclone sync tree {remote}tree; rclone move {remote}tree {remote}moved")
    assert team.run(f"rclone lsf -R --files-only {remote}").stdout.splitlines() == ["moved/0", "moved/sub/a é"]


def test_restic(team):
    team.run("""
        export RESTIC_PASSWORD=password
        backup() { restic -r "sftp:$AT:repository" -o "sftp.command=ssh $O $AT -s sftp" "$@"; }
        backup init
        backup backup tree
        backup backup tree/sub
        backup forget --group-by host --keep-last 1 --prune
        backup backup tree
        backup check --read-data
        backup restore latest --target restored
        diff -r tree restored/tree
    """)


@pytest.fixture
def mounted(team, needs_root):
    team.run("mkdir m; sshfs $O -o idmap=user $AT: m")
    yield team
    team.run("fusermount3 -uz m")


def test_sshfs(mounted, bob, daemon):
    run, content = mounted.run, mounted.content
    with Client(daemon.origin, daemon.keys["alice"]) as alice:
        alice.write(f"{mounted.share}/secret", b"two", private=True)
        alice.mkdir(f"{mounted.share}/private", private=True)
    run("tar -cf tree.tar tree; tar -xf tree.tar -C m --no-same-permissions; diff -r tree m/tree; df m")
    run("""
        cd m
        test $(stat -c %Y tree/large) = $(stat -c %Y ../tree/large)
        echo one > log; echo two >> log; sed -i s/one/three/ log; sync log
        printf PATCH | dd of=tree/large bs=1 seek=3000000 conv=notrunc,fsync
        cp secret copy; sed -i s/two/four/ secret; sync secret copy
        exec 3> open; echo unfinished >&3; test "$(cat open)" = unfinished; ls | grep -x open
        mv open renamed; echo later >&3; exec 3>&-
        exec 4< log; mv log old; rm old; test "$(head -1 <&4)" = three
        echo text > private/file; cp -r private copies
        if ln -s renamed link || rmdir tree; then exit 1; fi
    """)
    eventually(lambda: content("renamed") == b"unfinished\nlater\n", what="the closed file")
    assert content("tree/sub/a é") == b"text\n"
    assert content("tree/large") == LARGE[:3_000_000] + b"PATCH" + LARGE[3_000_005:]
    assert [bob.get(f"{mounted.share}/{name}").status for name in ("secret", "copy", "private", "copies")] == [
        403
    ] * 4


def test_sshfs_reports_a_full_quota(mounted, daemon):
    with Client(daemon.origin, daemon.keys["carol"]) as admin:
        admin.set_policy(mounted.share, quota={"bytes": 1000})
    for source in ("tree/large", "id"):
        assert mounted.run(f"cp {source} m/", check=False).returncode == 1
    assert mounted.run("ls -A m").stdout == ""


def test_sshfs_reports_a_full_protected_history(team, daemon, tmp_path, needs_root):
    with Client(daemon.origin, daemon.keys["carol"]) as admin:
        admin.add_user("dora", quota={"bytes": 4 * 2**20})
        admin.create_key(user="dora", ssh_public_key=(tmp_path / "id.pub").read_text())
        admin.set_policy("/home/dora", history={"keep": 86_400, "overwrites": True})
    team.run("""
        mkdir m; sshfs $O dora@127.0.0.1: m; trap 'fusermount3 -uz m' EXIT
        for n in 1 2 3 4 5; do rm -f m/file*; head -c 1500000 tree/large > m/file$n; done
        head -c 1000000 tree/large > only-copy
        if mv only-copy m/; then exit 1; fi
        test -s only-copy
    """)


def test_commits_on_sshfs_do_not_exhaust_the_history(team, daemon, tmp_path, needs_root):
    with Client(daemon.origin, daemon.keys["carol"]) as admin:
        admin.add_user("emil", quota={"bytes": 2**20})
        admin.create_key(user="emil", ssh_public_key=(tmp_path / "id.pub").read_text())
        admin.set_policy("/home/emil", history={"keep": 86_400, "overwrites": True})
    team.run("mkdir m; sshfs $O emil@127.0.0.1: m")
    try:
        with closing(sqlite3.connect(tmp_path / "m/db", isolation_level=None)) as database:
            database.execute("CREATE TABLE t AS SELECT zeroblob(100000) AS x")
            for _ in range(50):
                database.execute("INSERT INTO t VALUES (1)")
        team.run("""
            cd m; head -c 100000 /dev/zero > text
            for n in $(seq 15); do head -c 100000 /dev/zero > text; sed -i "1i$n" text; done
        """)
    finally:
        team.run("fusermount3 -uz m")
    with closing(sqlite3.connect(":memory:")) as stored:
        stored.deserialize(daemon.client("carol").get("/home/emil/db").body)
        assert stored.execute("SELECT count(*) FROM t").fetchall() == [(51,)]


@pytest.mark.parametrize("team", ["append"], indirect=True)
def test_default_uploads_to_a_drop_box(mounted, remote):
    mounted.run(f"""
        chmod -R go+rX tree
        scp $O -rp tree $AT:scp
        echo put -rpf tree sftp | sftp $O -b - $AT
        rclone copy --retries 1 tree {remote}rclone
        cp -rp tree m/cp
        rsync -a --no-group tree/ m/rsync
        cp -a tree moved; mv moved m/mv
        touch m/touched; echo text > m/touched; sync m/touched
        for name in scp sftp rclone cp rsync mv; do
            diff -r -x empty tree m/$name
            test $(stat -c %Y m/$name/large) = $(stat -c %Y tree/large)
            if cp -f id m/$name/large || rm m/$name/large || rsync id m/$name/large; then exit 1; fi
        done
        test -z "$(find m -name '.*')"
    """)
    assert (mounted.content("rsync/large"), mounted.content("touched")) == (LARGE, b"text\n")
