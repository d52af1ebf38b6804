"""What an operator types on an ordinary day: users, where bytes are, what is wrong, completion."""

import re
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import boto3
import pytest

from callfs.cli.tls import self_signed_pair
from tests.support.daemon import Daemon, callfs, callfs_begun
from tests.support.forking import begin, child_environment
from tests.support.http import Client
from tests.support.ports import free_port
from tests.support.waiting import eventually


@pytest.fixture
def daemon(tmp_path: Path) -> Iterator[Daemon]:
    """A running node."""
    daemon = Daemon(tmp_path).start()
    yield daemon
    daemon.close()


def command(daemon: Daemon, *arguments: str, status: int = 0) -> subprocess.CompletedProcess[str]:
    """Run a command with the node's configuration, and expect this exit status."""
    done = callfs(*arguments, "-c", str(daemon.config_path), folder=daemon.folder)
    assert done.returncode == status, done.stderr
    return done


def accepts(daemon: Daemon, key: str) -> bool:
    """Whether the node takes a key."""
    client = Client(daemon.address, key)
    try:
        return client.get("/").status == 200
    finally:
        client.close()


def test_configured_users(daemon: Daemon) -> None:
    """After a rotation, the last key works until it leaves the named line; after --now or a removal, no more."""
    daemon.config_path.chmod(0o640)
    first, rotated = daemon.keys["bob"], command(daemon, "user", "rotate", "bob")
    second = rotated.stdout.strip()
    eventually(lambda: accepts(daemon, second), what="the new key")
    assert accepts(daemon, first)
    (number,) = re.findall(rf"second key of bob in {daemon.config_path}, line (\d+)", rotated.stderr)
    assert daemon.config_path.read_text().splitlines()[int(number) - 1].endswith(f'"{second}", "{first}"]')
    third = command(daemon, "user", "rotate", "--now", "bob").stdout.strip()
    eventually(lambda: not accepts(daemon, second), what="the end of the old keys")
    assert accepts(daemon, third)
    listed = command(daemon, "user", "list").stdout
    assert re.search(r"^bob +1$", listed, re.MULTILINE)
    assert third not in listed
    command(daemon, "user", "remove", "bob")
    eventually(lambda: not accepts(daemon, third), what="the end of the user")
    assert accepts(daemon, daemon.keys["alice"])
    assert daemon.config_path.stat().st_mode & 0o777 == 0o640


def test_refused_users(daemon: Daemon) -> None:
    """A name that cannot be added is refused with the reason."""
    assert "already" in command(daemon, "user", "add", "alice", status=5).stderr
    assert "reserved" in command(daemon, "user", "add", "root", status=1).stderr
    malformed = command(daemon, "user", "add", "Jörg", status=1).stderr
    assert malformed.endswith("; run: callfs user add NAME --display-name 'Jörg'\n")


def test_an_unnamed_key_is_left_to_its_owner(daemon: Daemon) -> None:
    """The commands name the line of auth.api_keys, and leave the file as it is."""
    daemon.terminate()
    daemon.write_config({"auth": {"api_keys": ["a-key-that-is-long-enough"]}})
    daemon.start()
    before = daemon.config_path.read_bytes()
    for verb in ("rotate", "remove"):
        message = command(daemon, "user", verb, "api-user-0", status=5).stderr
        assert re.search(r"auth\.api_keys \(.*config\.yaml, line \d+\)", message)
    assert daemon.config_path.read_bytes() == before


def test_users_at_once(tmp_path: Path) -> None:
    """Of several changes at the same time none undoes another."""
    users = {f"user-{number}": f"the-key-of-the-user-{number}" for number in range(6)}
    daemon = Daemon(tmp_path, {"auth": {"api_key_users": users}})
    with ThreadPoolExecutor(len(users)) as threads:
        keys = list(threads.map(lambda name: command(daemon, "user", "rotate", name).stdout.strip(), users))
    assert [key for key in keys if key not in daemon.config_path.read_text()] == []


def test_users_elsewhere(tmp_path: Path) -> None:
    """Users whom the environment or a file of their own has can't be changed here, and that is said."""
    path = tmp_path / "config.yaml"
    assert callfs("config", "init", "-c", str(path)).returncode == 0
    users = '{"admin": "a-key-that-is-long-enough", "bob": "another-key-that-is-long-enough"}'
    for name in ("admin", "bob"):
        refused = callfs("user", "rotate", name, "-c", str(path), environment={"CALLFS_AUTH__API_KEY_USERS": users})
        assert (refused.returncode, refused.stdout) == (1, "")
        assert "environment CALLFS_AUTH__API_KEY_USERS" in refused.stderr
    (tmp_path / "users.json").write_text(users)
    text = re.sub(r"api_key_users:\n.*\n", "api_key_users: {file: users.json}\n", path.read_text())
    path.write_text(text)
    in_file = callfs("user", "rotate", "bob", "-c", str(path))
    assert (in_file.returncode, in_file.stdout) == (1, "")
    assert "is stored in the file users.json" in in_file.stderr
    assert path.read_text() == text


def test_notes_beside_administrators(tmp_path: Path) -> None:
    """Who isn't changed stays as people wrote it."""
    config = tmp_path / "config.yaml"
    assert callfs("config", "init", "-c", str(config)).returncode == 0
    config.write_text(config.read_text().replace("admins: [admin]", "admins: [admin]  # the boss"))
    assert callfs("user", "rotate", "admin", "-c", str(config)).returncode == 0
    assert "admins: [admin]  # the boss\n" in config.read_text()


def test_where(daemon: Daemon) -> None:
    """A path, or a blob, leads to the file, its blob, and the node that has it."""
    daemon.client().stored("/d/f", b"content")
    (blob,) = (daemon.root / "blobs").glob("*/*")
    for name in ("/d/f", blob.name):
        said = command(daemon, "where", name).stdout
        assert said.startswith("/d/f: 7 B, owned by alice\n")
        assert re.search(rf"^{blob.name} +localfs +node-1 +{daemon.origin} +node-1$", said, re.MULTILINE)
    assert "/x does not exist" in command(daemon, "where", "/x", status=1).stderr
    assert "directory" in command(daemon, "where", "/d", status=1).stderr


def test_doctor(daemon: Daemon) -> None:
    """All is well on a running node; of a stopped one, and of a disk without room, it says what to do."""
    assert "FINDING" not in command(daemon, "doctor").stdout
    daemon.terminate()
    daemon.write_config({"server": {"min_free_bytes": "8192TiB"}})
    said = command(daemon, "doctor", status=1).stdout
    assert "free up space" in said
    assert "systemctl start callfs" in said


def test_a_used_store_starts_with_a_probably_wrong_unit_and_an_alarm(daemon: Daemon) -> None:
    daemon.write_config({"integrity": {"max_backup_age": "30m"}})
    daemon.restart()
    mistake = "integrity.max_backup_age: 30m means minutes"
    assert f"FINDING configuration: {mistake}" in command(daemon, "doctor", status=1).stdout
    assert f"Warning: {mistake}" in command(daemon, "node", "list").stderr
    assert mistake in daemon.log_text()

    def severities() -> list[str]:
        findings = daemon.client("carol").request("GET", "/v1/status").json()["findings"]
        return [each["severity"] for each in findings if each["code"] == "configuration_warning"]

    assert severities() == ["warning"]
    daemon.write_config({"integrity": {"max_backup_age": "1800s"}})
    daemon.restart()
    assert severities() == []
    assert '"1800s"' in command(daemon, "config", "show").stdout


def test_a_reload_refuses_a_probably_wrong_unit(daemon: Daemon) -> None:
    daemon.write_config({"limits": {"protect_history_for": "6m"}})
    daemon.signal(signal.SIGHUP)
    (event,) = eventually(lambda: [each for each in daemon.events() if each.get("event") == "reload_failed"])
    assert "6m means minutes" in event["problems"]


def test_a_new_store_refuses_a_probably_wrong_unit(tmp_path: Path) -> None:
    node = Daemon(tmp_path, {"server": {"min_free_bytes": "20"}})
    for _ in range(2):  # the first attempt does not make it a used store
        status, said = node.refuses_to_start()
        assert status
        assert "20 means bytes; add a unit as in 20MiB, or write 20B" in said
    node.write_config({"server": {"min_free_bytes": "20B"}})
    with closing(node.start()):
        assert node.client().put("/file", b"content").status == 201


def test_sqlite_with_peers_is_refused_until_the_store_is_used(tmp_path: Path) -> None:
    node, discovery = Daemon(tmp_path), "instance_discovery"
    peers, mistake = {discovery: {"peer_endpoints": {"node-2": "http://127.0.0.1:1"}}}, "is a separate server"
    node.write_config(peers)
    status, said = node.refuses_to_start()
    assert (bool(status), mistake in said) == (True, True)
    del node.settings[discovery]["peer_endpoints"]
    node.write_config()
    with closing(node.start()):
        node.write_config(peers)
        node.restart()
        findings = node.client("carol").request("GET", "/v1/status").json()["findings"]
        assert [each["severity"] for each in findings if mistake in str(each)] == ["warning"]


def test_a_restored_copy_may_redirect_the_nodes_that_its_store_knows(tmp_path: Path) -> None:
    for name in ("original", "copy"):
        (tmp_path / name).mkdir()
    original, copy = Daemon(tmp_path / "original"), Daemon(tmp_path / "copy")
    original.write_config({"instance_discovery": {"instance_id": "node-2"}})
    with closing(original.start()):
        original.terminate()
    export, mistake = str(tmp_path / "export"), "is a separate server"
    assert callfs("metadata", "export", "--config", str(original.config_path), export).returncode == 0
    isolated = {"instance_discovery": {"peer_endpoints": {"node-2": original.origin}}}
    copy.write_config(isolated)
    restored = callfs("metadata", "import", "--config", str(copy.config_path), export)
    assert (restored.returncode, mistake in restored.stderr) == (0, False), restored.stderr

    def reload(settings: dict[str, object]) -> str:
        def outcomes() -> list[str]:
            return [each["event"] for each in copy.events() if each.get("event") in ("reloaded", "reload_failed")]

        before = len(outcomes())
        copy.write_config(settings)
        copy.signal(signal.SIGHUP)
        return eventually(lambda: outcomes()[before:])[0]

    with closing(copy.start()):
        assert mistake not in copy.client("carol").request("GET", "/v1/status").body.decode()
        assert mistake not in callfs("doctor", "--config", str(copy.config_path)).stdout
        assert mistake not in copy.log_text()
        del copy.settings["instance_discovery"]["peer_endpoints"]
        copy.write_config()
        copy.restart()
        assert reload(isolated) == "reloaded"
        assert reload({"instance_discovery": {"peer_endpoints": {"node-3": original.origin}}}) == "reload_failed"
        said = callfs("doctor", "--config", str(copy.config_path)).stdout
        assert ("peer_endpoints.node-2" in said, "peer_endpoints.node-3" in said) == (False, True)


def test_a_used_node_that_is_switched_to_raft_names_the_migration(tmp_path: Path) -> None:
    node = Daemon(tmp_path)
    node.start().close()
    raft = {"bootstrap": True, "bind_addr": f"127.0.0.1:{free_port()}"}
    node.write_config({"metadata_store": {"type": "raft"}, "raft": raft})
    assert "callfs cluster init --convert" in node.refuses_to_start()[1]


def test_an_upload_that_asks_for_disabled_erasure_coding_names_the_setting(daemon: Daemon) -> None:
    assert "erasure.enabled" in daemon.client().put("/coded", b"content", "erasure=true").json()["message"]


def test_doctor_with_a_certificate_of_ones_own(tmp_path: Path) -> None:
    """A node alone needs no authority that others know."""
    daemon = Daemon(tmp_path, secure=True)
    for path, content in zip(
        (daemon.cert_path, daemon.key_path), self_signed_pair([daemon.host], 365), strict=True
    ):
        path.write_text(content)
    daemon.start()
    try:
        assert "FINDING" not in command(daemon, "doctor").stdout
    finally:
        daemon.close()


@pytest.fixture
def taken_port() -> Iterator[int]:
    """A port at which another program listens."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        yield taken.getsockname()[1]


@pytest.mark.parametrize("is_taken", [False, True])
def test_serve_with_the_s3_api(tmp_path: Path, taken_port: int, is_taken: bool) -> None:
    """The printed settings work. If the port is taken, the node starts without the S3 API."""
    address, output = f"127.0.0.1:{taken_port if is_taken else free_port()}", tmp_path / "output"
    environment = child_environment({"CALLFS_S3__LISTEN_ADDR": address, "CALLFS_METRICS__LISTEN_ADDR": ""})
    arguments = ["serve", "--listen", f"127.0.0.1:{free_port()}", str(tmp_path / "node")]
    with output.open("wb") as file:
        process = begin([sys.executable, "-m", "callfs", *arguments], stderr=file.fileno(), environment=environment)
    try:
        eventually(lambda: ("Web UI" if is_taken else "s3 mb") in output.read_text(), what="the announcement")
        printed = dict(re.findall(r"AWS_(\w+)=(\S+)", output.read_text()))
        assert ("starting without the S3 API" in output.read_text()) == is_taken == (not printed)
        if not is_taken:
            assert printed["ENDPOINT_URL"] == f"http://{address}"
            client = boto3.client(
                "s3",
                endpoint_url=printed["ENDPOINT_URL"],
                region_name=printed["DEFAULT_REGION"],
                aws_access_key_id=printed["ACCESS_KEY_ID"],
                aws_secret_access_key=printed["SECRET_ACCESS_KEY"],
            )
            client.create_bucket(Bucket="my-bucket")
    finally:
        process.kill()
        process.wait(10)


def test_serve(tmp_path: Path, taken_port: int) -> None:
    """Out of nothing comes a node whose key stays; the port of its metrics may be taken."""
    folder, port = tmp_path / "node", free_port()
    keys = []
    for _ in range(2):
        arguments = ["serve", "--listen", f"127.0.0.1:{port}", str(folder)]
        with callfs_begun(*arguments):
            config = folder / "config.yaml"
            eventually(config.exists, what="the configuration")
            (key,) = re.findall(r'^ *admin: "(.+)"$', config.read_text(), re.MULTILINE)
            client = Client(("127.0.0.1", port), key)
            eventually(lambda client=client: _serves(client), what="the node")
            client.close()
            keys.append(key)
        with config.open("a") as file:
            file.write(f'metrics: {{listen_addr: "127.0.0.1:{taken_port}"}}\n')
    assert keys[0] == keys[1]


@pytest.mark.parametrize("names", [(), ("data/callfs.sqlite3", "config.yaml.old")])
def test_serve_after_the_configuration_was_removed(tmp_path: Path, taken_port: int, names: tuple[str, ...]) -> None:
    """A directory that still has its data directory gets a new configuration."""
    (tmp_path / "data").mkdir()
    for name in names:
        (tmp_path / name).touch()
    assert "already in use" in callfs("serve", "--listen", f"127.0.0.1:{taken_port}", str(tmp_path)).stderr
    assert (tmp_path / "config.yaml").exists()


def test_serve_where_another_program_listens(tmp_path: Path, taken_port: int) -> None:
    """It says at once how to choose another address."""
    done = callfs("serve", "--listen", f"127.0.0.1:{taken_port}", str(tmp_path / "node"))
    assert done.returncode == 1
    assert f"127.0.0.1:{taken_port} is already in use" in done.stderr
    assert "--listen" in done.stderr


def test_no_room_for_the_configuration(tmp_path: Path) -> None:
    """The file that can't be written is named, and nothing of it stays."""
    command = f"unset COVERAGE_PROCESS_START; ulimit -f 0; {sys.executable} -m callfs serve {tmp_path}"
    done = subprocess.run(["bash", "-c", command], capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert done.stderr == f"callfs serve: {tmp_path}/config.yaml: File too large\n"
    assert list(tmp_path.iterdir()) == []


def _serves(client: Client) -> bool:
    try:
        return client.get("/").status == 200
    except OSError, EOFError:
        return False
