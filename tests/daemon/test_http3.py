"""Where HTTP/3 is said to be."""

from pathlib import Path
from typing import Any

import pytest

from callfs.config.schema import Config, ServerConfig
from callfs.daemon.listen import alternative_service

FILES: dict[str, Any] = {"cert_file": Path("/c"), "key_file": Path("/k")}


@pytest.mark.parametrize(
    ("server", "said"),
    [
        ({"enable_quic": True}, 'h3=":8443"; ma=3600'),
        ({"enable_quic": True, "external_url": "https://files.example.org"}, 'h3=":443"; ma=3600'),
        ({"enable_quic": True, "external_url": "files.example.org:9000"}, 'h3=":9000"; ma=3600'),
        (
            {"enable_quic": True, "external_url": "https://files.example.org", "quic_listen_addr": ":443"},
            'h3=":443"; ma=3600',
        ),
        ({"enable_quic": True, "listen_addr": "unix:/x", "quic_listen_addr": ":9443"}, 'h3=":9443"; ma=3600'),
        ({}, ""),
    ],
)
def test_port(server: dict[str, Any], said: str) -> None:
    """Where TCP and UDP share a port here, they share the one that clients see; otherwise it is the one of UDP."""
    assert alternative_service(Config(server=ServerConfig(**FILES, **server))) == said
