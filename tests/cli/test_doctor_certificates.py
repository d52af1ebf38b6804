"""``callfs doctor`` says how to trust the certificate at a node's URL, such as that of a proxy."""

from callfs.cli.doctor import check_node
from callfs.config.loader import load
from callfs.model import Instance
from tests.acceptance.conftest import start_daemon

__all__ = ["start_daemon"]


def test_the_advice_for_an_untrusted_certificate_ends_the_finding(start_daemon):
    def check(url):
        # An idle node writes no heartbeats.
        idle = Instance("node-1", "root", url, last_seen_at=0)
        return check_node(load(node.config_path, {}, node.folder).config, idle, False)

    node = start_daemon(secure=True)
    assert "backend.internal_proxy_ca_file" in check(node.origin).line
    node.write_config({"backend": {"internal_proxy_ca_file": str(node.cert_path)}})
    assert "cannot reach" not in check(node.origin).line
    assert "a name that it lists" in check(node.origin.replace(node.host, "localhost")).line
