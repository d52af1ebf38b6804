"""The settings of automatic HTTPS."""

import pytest

from callfs.config.reload import apply_reload, reloadable_changes

ON = "server: {acme_domains: [files.example.org, www.example.org]"


@pytest.mark.parametrize(
    ("more", "url"),
    [
        ("", "https://files.example.org:8443"),
        (", listen_addr: ':443'", "https://files.example.org"),
        (", listen_addr: 'systemd:domain=INET6:name=callfs.socket'", "https://files.example.org"),
        (", external_url: www.example.org, protocol: https, enable_quic: true", "https://www.example.org"),
    ],
)
def test_domains_turn_on_https(folder, more, url):
    loaded = folder.load(f"{ON}{more}}}")
    assert (loaded.config.tls, loaded.config.external_url, list(loaded.warnings)) == (True, url, [])


@pytest.mark.parametrize(
    "name", ["*.example.org", "192.0.2.1", "2001:db8::1", "localhost", "https://a.org", "A.org", "a..org", "ä.org"]
)
def test_unusable_name(folder, name):
    assert "not a wildcard, an IP address or a URL" in folder.problem(f"server: {{acme_domains: ['{name}']}}")


@pytest.mark.parametrize(
    ("rest", "problem"),
    [
        (", cert_file: config.yaml}", "cannot be used with server.acme_domains"),
        (", protocol: http}", "cannot be used with server.protocol: http"),
        (", external_url: 'http://files.example.org'}", "must start with https://"),
        (", listen_addr: ':80'}", "conflicts with server.listen_addr"),
        (", acme_directory_url: 'http://127.0.0.1/dir'}", "an https:// URL"),
        (", acme_email: nobody}", "an address like"),
        ("}\nmetadata_store: {type: raft}", "only on a single node"),
        ("}\ninstance_discovery: {peer_endpoints: {other: 'https://other.example.org'}}", "only on a single node"),
        (
            "}\nmetadata_store: {type: redis}\n"
            "backend: {localfs_root_path: null, default_backend: s3, s3_bucket_name: b}",
            "needs a directory",
        ),
    ],
)
def test_conflict(folder, rest, problem):
    assert problem in folder.problem(ON + rest)


def test_a_member_needs_a_port_with_the_certificate_of_its_cluster(folder):
    node = f"{ON}}}\nmetadata_store: {{type: raft}}\n"
    port = "instance_discovery: {listen_addr: ':8444', advertise_url: 'https://10.0.0.1:8444'}\n"
    raft = "raft: {tls_cert_file: config.yaml, tls_key_file: config.yaml, tls_ca_file: config.yaml}"
    assert folder.load(node + port + raft).config.external_url == "https://files.example.org:8443"
    assert "raft.tls_cert_file" in folder.problem(node + port)
    assert "needs the HTTPS URL" in folder.problem(node + port.replace("https", "http") + raft)


def test_off_by_default(folder):
    loaded = folder.load("server: {listen_addr: ':80', acme_email: a@example.org}")
    assert (loaded.config.tls, loaded.config.acme_path) == (False, None)
    assert list(loaded.warnings) == ["server.acme_email: has no effect unless server.acme_domains is set"]


def test_switching_needs_a_restart(folder):
    files = folder.load("server: {cert_file: config.yaml, key_file: config.yaml}").config
    automatic = folder.load(ON + "}").config
    for old, new in ((files, automatic), (automatic, files)):
        assert reloadable_changes(old, new).reloadable == ()
        assert apply_reload(old, new) == old
