"""Takeovers, restores from a repository, and providers that refuse requests, with the real restic."""

import json
import os
import random
import shlex
import signal
import threading
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from callfs.cli.setup.checks import WrongAnswer
from callfs.cli.setup.offsite import find_snapshot
from callfs.offline.generation import METADATA
from callfs.offline.offsite.repository import Repository
from callfs.offline.offsite.restic import Restic, ResticFailed
from callfs.offline.offsite.transfer import list_snapshots, send
from callfs.offline.reporting import SILENT
from callfs.runtime.certificates import CertificateAuthority, certificate_pem
from tests.acceptance.test_offsite import FILES, PASSWORD, SIZE, Site
from tests.support.advice import follows_advice
from tests.support.daemon import Daemon, callfs, callfs_begun
from tests.support.diskless import RecordedBucket
from tests.support.postgres import shared_server
from tests.support.restic import Provider, create_repository, use_restic
from tests.support.s3_api import s3_endpoint, s3_settings
from tests.support.waiting import eventually

pytestmark = [pytest.mark.tools, pytest.mark.slow]


@pytest.fixture(params=["debian", "current"])
def _both_versions(request, monkeypatch):
    use_restic(monkeypatch, request.param)


both_versions = pytest.mark.usefixtures("_both_versions")


@pytest.fixture
def provider(tmp_path):
    with closing(Provider(create_repository(tmp_path / "repository", PASSWORD))) as provider:
        yield provider


@pytest.fixture
def site(tmp_path, provider):
    with closing(Site(tmp_path)) as site:
        site.restic = site.use(provider.address)
        yield site


@pytest.fixture
def new_node(site, tmp_path_factory):
    """Return a function that configures an empty node with the secrets of the site."""
    with ExitStack() as stack:

        def create(**settings):
            node = Daemon(tmp_path_factory.mktemp("node"), {"auth": site.node.settings["auth"], **settings})
            node.keys = site.node.keys
            node.config_path.write_text(json.dumps(node.settings))
            return stack.enter_context(closing(node))

        yield create


def arguments(command, site, node, *options):
    return map(str, [command, "-c", node.config_path, "--offsite", site.file, *options, node.folder / "backups"])


def run(*words, status=0, **options):
    done = callfs(*arguments(*words), timeout_seconds=120, **options)
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout + done.stderr


def ids(site):
    return [each.id[:8] for each in list_snapshots(site.restic)]


def content(number):
    return random.Random(number).randbytes(SIZE)


def intact_files(node):
    with closing(node.start().client()) as client:
        return sum(client.request("GET", f"/v1/files/{number}").body == content(number) for number in range(FILES))


def put(node, path, data):
    with closing(node.client()) as client:
        assert client.request("PUT", f"/v1/files{path}", data).status == 201


def store_small_files_apart(site):
    """Keep them out of the packs with blobs. Restic also downloads what lies between two parts that it needs."""
    assert callfs("backup", "-c", str(site.node.config_path), str(site.backups)).returncode == 0
    site.restic.run("backup", "--exclude=blobs", ".", cwd=site.backups)


def largest_pack(provider):
    return max(provider.directory.glob("data/*/*"), key=os.path.getsize)


@both_versions
def test_damaged_snapshot_files_are_named_and_skipped(site, provider, new_node):
    older = [site.back_up("--keep=9")["snapshot"] for _ in range(2)]
    put(site.node, "/newest", b"new")
    newest = site.back_up("--keep=9")["snapshot"]
    emptied, changed = (next(provider.directory.glob(f"snapshots/{each}*")) for each in older)
    emptied.write_bytes(b"")
    changed.write_bytes(changed.read_bytes()[::-1])
    remedies = [f"move the file snapshots/{each.name} out of the repository" for each in (emptied, changed)]

    output = run("restore", site, new_node(), "--to", out := site.node.folder / "out", "--snapshot", newest)
    assert ([each in output for each in remedies], "message_type" in output) == ([True, True], False)
    assert (out / "newest").read_bytes() == b"new"

    output = run("backup", site, site.node, "--keep=1", status=1)
    assert (len(ids(site)), "message_type" in output, "restic check" in output) == (2, False, False)
    assert site.finding()["code"] == "offsite_damaged"
    assert all(each in output and each in site.finding()["text"] for each in remedies)

    emptied.unlink()
    changed.unlink()
    assert (site.back_up("--keep=1")["ok"], site.finding()["alarm"], len(ids(site))) == (True, None, 1)


@both_versions
def test_an_older_snapshot_never_passes_for_a_damaged_newest_one(site, provider, new_node):
    older = site.back_up("--keep=9")["snapshot"]
    put(site.node, "/newest", b"new")
    newest = site.back_up("--keep=9")["snapshot"]
    next(provider.directory.glob(f"snapshots/{newest}*")).write_bytes(b"")

    node, out = new_node(), site.node.folder / "out"
    for options in ((), ("--to", out)):
        output = run("restore", site, node, *options, status=1)
        assert f"{newest} is damaged" in output
        assert older in output.partition("name it with --snapshot")[2]
    assert not out.exists()
    with pytest.raises(WrongAnswer, match="name it with --snapshot"):
        find_snapshot(site.restic.repository, None, SILENT)
    run("restore", site, node, "--snapshot", older)


@pytest.mark.parametrize("damaged", ["metadata", "snapshot file"])
def test_a_search_takes_no_older_version_for_one_in_a_damaged_snapshot(site, provider, damaged):
    put(site.node, "/report", b"first")
    first = site.back_up("--keep=9")["snapshot"]
    with closing(site.node.client()) as client:
        client.put("/report", b"second")
        generation = Path(site.back_up("--keep=9")["path"])
        client.delete("/report")
    last = site.back_up("--keep=9")["snapshot"]
    intact = list_snapshots(site.restic)[1]
    if damaged == "metadata":
        (generation / METADATA).write_bytes(b"damaged")
        send(site.restic, generation, intact, None)
        site.restic.run("forget", intact.id)
    else:
        (provider.directory / "snapshots" / intact.id).write_bytes(b"")

    options = ("--path=/report", "--search", "--to", out := site.node.folder / "out")
    assert f"add --snapshot {first}" in run("restore", site, site.node, *options, "--snapshot", last, status=1)
    assert not out.exists()
    run("restore", site, site.node, *options, "--snapshot", first)
    assert (out / "report").read_bytes() == b"first"


@both_versions
def test_a_damaged_copy_in_the_cache_is_not_blamed_on_the_repository(site):
    first = site.back_up("--keep=9")["snapshot"]
    (cached,) = site.backups.glob(f".offsite-cache/*/snapshots/*/{first}*")
    cached.chmod(0o600)
    cached.write_bytes(cached.read_bytes()[::-1])
    assert "is damaged" not in run("backup", site, site.node, "--keep=9")
    assert (ids(site)[0], site.finding()["alarm"]) == (first, None)


@follows_advice("callfs.jobs.health.second_copy", "the server to keep")
def test_a_takeover_and_its_reversal(site, new_node):
    run("backup", site, site.node)
    assert "takes over" in run("restore", site, new := new_node())
    run("backup", site, site.node)
    assert "has not taken over" in run("backup", site, new, "--prune", "--keep=1", status=1)
    assert len(ids(site)) == 2

    assert "has taken over" in run("backup", site, new, "--keep=2")
    before, result = ids(site), site.back_up("--keep=1")
    assert (result["exit_status"], Path(result["path"]).is_dir()) == (1, True)
    assert "another installation" in run("backup", site, site.node, "--prune", "--keep=1", status=1)
    assert (ids(site), site.finding()["code"]) == ([before[0], result["snapshot"], before[1]], "offsite_taken_over")

    advice = site.finding()["next_step"].partition("run callfs ")[2].partition(";")[0]
    assert callfs(*shlex.split(advice)).returncode == 0
    assert (len(ids(site)), site.finding()["alarm"]) == (4, None)
    assert (site.back_up("--keep=1")["removed_snapshots"], ids(site)[0]) == (3, before[1])
    assert "another installation" in run("backup", site, new, status=1)


def test_only_a_restore_that_has_seen_the_newest_snapshot_takes_over(site, new_node):
    monday = site.back_up()["snapshot"]
    run("restore", site, drill := new_node())
    put(site.node, "/tuesday", b"new")
    tuesday = site.back_up()["snapshot"]
    assert "lacks changes" in run("backup", site, drill, "--keep=1", status=1)
    assert "is not restored" in run("restore", site, new_node(), "--to", site.node.folder / "out")
    assert (site.node.folder / "out/tuesday").exists()
    assert (site.back_up()["ok"], site.finding()["code"]) == (True, "backup_second_writer")

    run("restore", site, older := new_node(), "--snapshot", monday)
    assert "has taken over" in run("backup", site, older, "--keep=1")
    assert (len(ids(site)), {monday, tuesday} & set(ids(site))) == (3, set())


@pytest.mark.postgres
@pytest.mark.moto
def test_nodes_without_disks_take_over(site, new_node):
    with closing(RecordedBucket()) as bucket:
        stores = [{"type": "postgres", "dsn": shared_server().new_schema()} for _ in range(2)]
        old, new = (new_node(metadata_store=each, **bucket.settings()) for each in stores)
        put(old.start(), "/0", content(0))
        run("backup", site, old, "--cluster", "--include-s3")
        run("restore", site, new)
        assert "has taken over" in run("backup", site, new, "--include-s3")
        assert "--take-over" in run("backup", site, old, "--cluster", "--include-s3", status=1)
        with closing(old.client("carol")) as client:
            assert b"has taken over" in client.request("GET", "/v1/status").body
        old.kill()
        assert intact_files(new) == 1
        new.kill()


def test_a_takeover_during_an_upload_stops_the_expiry(site, provider, new_node):
    first = site.back_up()["snapshot"]
    run("restore", site, new := new_node())

    def take_over_first(method, *_):
        if method == "POST":
            provider.refuses = lambda *_: False
            run("backup", site, new)

    provider.refuses = take_over_first
    assert "another installation" in run("backup", site, site.node, "--keep=1", status=1)
    assert (len(ids(site)), ids(site)[0]) == (3, first)


@both_versions
def test_a_killed_download_resumes(site, provider, new_node):
    store_small_files_apart(site)
    run("backup", site, site.node)
    put(site.node, "/later", content(FILES))
    run("backup", site, site.node)
    new, killed, arrived = new_node(), threading.Event(), {content(number) for number in range(FILES)}
    provider.refuses = lambda _method, _kind, size: SIZE <= size < 2 * SIZE and killed.wait(120)

    def blobs():
        return list(new.folder.glob("backups/.offsite-incoming/**/blobs/*/*"))

    with callfs_begun(*arguments("restore", site, new)) as command:
        eventually(lambda: {each.read_bytes() for each in blobs()} == arrived, within_seconds=60, what="a pack")
        children = Path(f"/proc/{command.pid}/task/{command.pid}/children").read_text().split()
        for pid in (command.pid, *map(int, children)):
            os.kill(pid, signal.SIGKILL)
    killed.set()
    blobs()[0].write_bytes(bytes(SIZE))  # as restic allocates it
    provider.refuses, provider.sent = lambda *_: False, 0
    run("restore", site, new)
    assert 2 * SIZE < provider.sent < 3 * SIZE
    assert (intact_files(new), len(os.listdir(new.folder / "backups"))) == (FILES, 1)


@both_versions
def test_a_flipped_bit_costs_one_file(site, provider, new_node):
    run("backup", site, site.node)
    pack = largest_pack(provider)
    data = bytearray(pack.read_bytes())
    data[SIZE // 2] ^= 1
    pack.write_bytes(data)
    assert "--allow-damage" in run("restore", site, new := new_node(), status=1)
    assert not new.database.exists()
    provider.sent = 0
    assert "the content of 1 file is missing" in run("restore", site, new, "--allow-damage", status=1)
    assert (provider.sent, intact_files(new)) == (0, FILES - 1)
    for share in (1, 0):
        run("backup", site, site.node, f"--offsite-verify-every={share}", status=1)
        assert site.finding()["code"] == "offsite_damaged"
    assert "'restic check' failed" in run("backup", site, new, "--offsite-verify-every=0", status=1)


@both_versions
def test_a_download_cap_is_not_damage(site, provider, new_node):
    provider.refuses = lambda method, _kind, size: method == "GET" and size > SIZE
    assert "--offsite-verify-every" in run("backup", site, site.node, "--verify-every=1", status=1)
    assert site.finding()["code"] == "offsite_failed"
    run("backup", site, site.node, "--verify-every=1", "--offsite-verify-every=0")
    assert site.finding()["alarm"] is None
    assert "continue the download" in run("restore", site, new := new_node(), "--allow-damage", status=1)
    assert not new.database.exists()


def test_a_thirtieth_is_checked_by_default(site, provider):
    run("backup", site, site.node)
    (record,) = site.node.root.glob(".offsite-backup-*")
    share = int(largest_pack(provider).name[:2], 16) % 30
    for checks, is_read in ((share + 15, False), (share + 30, True)):
        record.write_text(json.dumps(json.loads(record.read_text()) | {"checks": checks}))
        provider.sent = 0
        run("backup", site, site.node)
        assert (provider.sent > SIZE) == is_read


@both_versions
def test_locks_must_be_deletable(site, provider):
    site.use(provider.address, KEEP_ALL_SNAPSHOTS="yes")
    provider.refuses = lambda method, *_: method == "DELETE"
    assert "delete below locks/" in run("backup", site, site.node, status=1)
    provider.refuses = lambda method, kind, _: method == "DELETE" and kind != "locks"
    run("backup", site, site.node, "--keep=1")
    assert (len(ids(site)), site.finding()["alarm"]) == (2, None)


@both_versions
def test_the_probe_decides_at_the_first_message(tmp_path):
    with closing(Daemon(tmp_path, s3_settings()).start()) as far:
        address = f"s3:{s3_endpoint(far)}/new-bucket"

        def exists(key):
            access = {"AWS_ACCESS_KEY_ID": "alice", "AWS_SECRET_ACCESS_KEY": key}
            repository = Repository({"RESTIC_REPOSITORY": address, "RESTIC_PASSWORD": PASSWORD, **access})
            return Restic(repository, seconds=50, is_probe=True).exists()

        assert not exists(far.keys["alice"])
        with pytest.raises(ResticFailed, match="signature"):
            exists("wrong")


@pytest.mark.parametrize(("version", "scope"), [("debian", []), ("current", ["--cluster"])])
def test_a_path_needs_only_its_own_content(site, provider, monkeypatch, version, scope):
    use_restic(monkeypatch, version)
    store_small_files_apart(site)
    run("backup", site, site.node, *scope)
    with closing(site.node.client()) as client:
        assert client.request("DELETE", "/v1/files/3").status == 204
    run("backup", site, site.node, *scope)
    before = os.listdir(site.backups)
    assert "--search" in run("restore", site, site.node, "--path=/3", status=3)
    provider.sent = 0
    run("restore", site, site.node, "--path=/3", "--search")
    assert SIZE < provider.sent < 2 * SIZE
    assert set(os.listdir(site.backups)) == set(before)
    with closing(site.node.client()) as client:
        assert client.request("GET", "/v1/files/3").body == content(3)


@pytest.mark.parametrize(
    "command",
    [
        "restore --snapshot=1",
        "restore --allow-damage",
        "restore --offsite=file --path=/a --allow-damage",
        "backup --verify --take-over",
        "backup --offsite-verify-every=0",
        "backup --offsite=file --prune --keep=1 --take-over",
    ],
)
def test_an_option_without_effect_is_refused(tmp_path, command):
    done = callfs(*command.split(), str(tmp_path))
    assert (done.returncode, command.split()[-1].partition("=")[0] in done.stderr) == (2, True)


def test_pruning_needs_neither_the_daemon_nor_the_database(site, new_node):
    site.back_up()
    run("restore", site, new := new_node())
    run("backup", site, new)
    site.node.terminate()
    for node in (site.node, new):
        node.database.write_bytes(b"damaged" * 1000)
    assert "another installation" in run("backup", site, site.node, "--prune", "--keep=1", status=1)
    assert "Removed 1 older snapshot" in run("backup", site, new, "--prune", "--keep=1")


def test_only_the_scheduled_cluster_backup_expires_the_snapshots_of_the_node(site):
    first = site.back_up()["snapshot"]
    run("backup", site, site.node, "--cluster", "--keep=1")
    assert first in ids(site)
    run("backup", site, site.node, "--cluster", "--keep=1", environment={"BACKUP_DIRECTORY": str(site.backups)})
    assert len(ids(site)) == 1


def test_a_restore_finds_the_ca_beside_the_variables(site, provider, new_node):
    site.back_up()
    site.use(provider.address, RESTIC_CACERT="/lost/offsite-ca.pem")
    site.file.with_name("offsite-ca.pem").write_text(certificate_pem(CertificateAuthority.create().certificate))
    run("restore", site, new_node())


@pytest.mark.postgres
def test_a_snapshot_without_the_files_of_other_nodes_keeps_the_last_complete_one(site, new_node):
    store = {"type": "postgres", "dsn": shared_server().new_schema()}
    first, second = (new_node(metadata_store=store, instance_discovery={"instance_id": name}) for name in "ab")
    run("backup", site, first.start())
    (complete,) = ids(site)
    first.terminate()
    put(second.start(), "/0", content(0))
    for _ in range(2):
        run("backup", site, first, "--keep=1", status=1)
    run("backup", site, first, "--prune", "--keep=1", "--exclude-s3")
    assert ids(site)[:-1] == [complete]
