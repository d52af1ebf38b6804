"""The parts of ``callfs setup`` that need no service. ``tests/manual/test_setup.py`` runs the command."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from callfs.cli.setup import backups
from callfs.cli.setup.checks import WrongAnswer
from callfs.cli.setup.notifications import HEARTBEAT, URLS, ask_settings
from callfs.cli.setup.plan import write_file
from callfs.cli.setup.questions import is_good_self_signed
from callfs.cli.setup.settings import ACME, FILES, Answers, changed_settings
from callfs.cli.tls import self_signed_pair
from callfs.client import InvalidLogin, servers
from callfs.config.schema import BackendConfig, Config, ServerConfig
from callfs.config.secret import Secret
from callfs.runtime.certificates import CertificateAuthority, certificate_pem, general_name, generate_key, key_pem
from tests.support.disk_calls import DiskCalls

PAIR = (Path("/etc/a.crt"), Path("/etc/a.key"))
HOST, WEEK = "files.example.org", 7 * 86_400


def changes(answers, **server):
    return changed_settings(Config(server=ServerConfig(**server)), answers)


def test_a_forwarded_port_and_further_names_stay():
    answers = Answers(host=HOST, port=8443, certificate=ACME)
    assert changes(answers, external_url=f"https://{HOST}", acme_domains=("www.example.org", HOST)) == {}


def test_a_chosen_interface_stays_and_an_address_gets_brackets():
    answers = Answers(host="2001:db8::1", port=443, certificate=FILES, files=PAIR)
    assert changes(answers, listen_addr="192.0.2.1:8443", protocol="http", cert_file=PAIR[0], key_file=PAIR[1]) == {
        "server.listen_addr": "192.0.2.1:443",
        "server.external_url": "https://[2001:db8::1]",
        "server.protocol": "https",
    }


@pytest.mark.parametrize(
    ("answer", "expected"),
    [
        ({}, None),
        ({"files": PAIR[::-1]}, None),
        ({"host": "localhost"}, None),
        ({"host": "other.example.org"}, ":8443"),
        ({"port": 443}, ":443"),
        ({"certificate": ACME, "files": None}, ":8443"),
    ],
)
def test_loopback_with_tls_opens_only_for_an_answer_that_needs_it(answer, expected):
    answers = Answers(**{"host": HOST, "port": 8443, "certificate": FILES, "files": PAIR} | answer)
    server = {"listen_addr": "127.0.0.1:8443", "external_url": f"https://{HOST}"}
    assert changes(answers, **server, cert_file=PAIR[0], key_file=PAIR[1]).get("server.listen_addr") == expected


def test_acme_replaces_the_files():
    answers = Answers(host=HOST, port=8443, certificate=ACME)
    assert changes(answers, external_url=f"https://{HOST}:8443", cert_file=PAIR[0], key_file=PAIR[1]) == {
        "server.cert_file": None,
        "server.key_file": None,
        "server.acme_domains": (HOST,),
    }


def test_a_login_keeps_its_address(tmp_path):
    saved = {"a": servers.Server("https://a", "key"), "b": servers.Server("https://b", "key", None, "[::1]:443")}
    servers.save(path := tmp_path / "servers.json", saved)
    assert servers.load(path) == saved
    with pytest.raises(InvalidLogin, match="host:port"):
        servers.Server("https://a", "key", None, "localhost").client()


def test_a_file_is_replaced_durably_and_keeps_its_mode(tmp_path):
    write_file(path := tmp_path / "config.yaml", b"old", 0o640)
    with DiskCalls(tmp_path) as calls:
        write_file(path, b"new")
    assert [call.kind for call in calls.of("fsync", "rename")] == ["fsync", "rename", "fsync"]
    assert (path.read_bytes(), path.stat().st_mode & 0o777) == (b"new", 0o640)


def test_only_a_lasting_self_signed_certificate_for_the_host_is_reused(tmp_path):
    def is_reused(certificate, key):
        files = tmp_path / "crt", tmp_path / "key"
        files[0].write_text(certificate)
        files[1].write_text(key)
        return is_good_self_signed(files, HOST)

    key = generate_key()
    issued = CertificateAuthority.create().issue(key, "node", [general_name(HOST)])
    assert is_reused(*self_signed_pair([HOST], 31))
    assert not is_reused(*self_signed_pair([HOST], 29))
    assert not is_reused(*self_signed_pair(["other.example.org"], 365))
    assert not is_reused(certificate_pem(issued), key_pem(key))


def test_an_empty_file_turns_notifications_off_and_a_wrong_one_gets_examples(tmp_path):
    file = tmp_path / "urls"
    options = SimpleNamespace(notify_file=str(file), heartbeat_file=str(file), no_notifications=False)
    file.touch()
    assert ask_settings(options, Config(), False) == {URLS: (), HEARTBEAT: None}
    for text in ("me@example.org", "http://127.0.0.1/token"):
        file.write_text(text)
        with pytest.raises(WrongAnswer, match=r"mailto://.*json://") as raised:
            ask_settings(options, Config(), False)
        assert text not in str(raised.value)
        assert URLS not in str(raised.value)


def test_the_urls_in_the_files_become_settings(tmp_path):
    urls, heartbeat = ("json://127.0.0.1/first", "json://127.0.0.1/second"), "https://127.0.0.1/token"
    (tmp_path / "urls").write_text("\r\n\n".join(urls) + "\n")
    (tmp_path / "beat").write_text(f"{heartbeat}\n")
    options = SimpleNamespace(
        notify_file=f"{tmp_path}/urls", heartbeat_file=f"{tmp_path}/beat", no_notifications=False
    )
    settings = changes(Answers(services=ask_settings(options, Config(), False)))
    assert settings == {URLS: tuple(map(Secret, urls)), HEARTBEAT: Secret(heartbeat)}


@pytest.mark.parametrize(("disk", "shared"), [("data", ["data"]), ("backup", ["local backups"]), ("third", [])])
def test_a_local_repository_needs_its_own_disk(monkeypatch, disk, shared):
    monkeypatch.setattr("callfs.jobs.health.arrays._disks_of", lambda path, _: set(path.parts[1:2]))
    config = Config(backend=BackendConfig(localfs_root_path=Path("/data/files")))
    warnings = backups.repository_warnings(config, Path("/backup/nightly"), Path("/", disk, "restic"))
    assert [each.partition("same disk as the ")[2].partition(",")[0] for each in warnings] == shared
