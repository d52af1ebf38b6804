"""``callfs tls``."""

import os
import stat
from pathlib import Path

import pytest
from click.testing import CliRunner
from cryptography import x509

from callfs.cli import main


def run(*arguments: str) -> tuple[int, str]:
    """Run ``callfs tls self-signed``: its exit status, and what it says."""
    result = CliRunner().invoke(main, ("tls", "self-signed", *arguments))
    return result.exit_code, result.output


def test_pair(tmp_path: Path) -> None:
    """A certificate for the names, and a key for its owner alone; nothing is overwritten."""
    folder = tmp_path / "new"
    status, said = run("--directory", str(folder), "--name", "files.example.org", "--name", "10.0.0.1")
    assert (status, f"cert_file: {folder / 'server.crt'}" in said) == (0, True)
    certificate = x509.load_pem_x509_certificate((folder / "server.crt").read_bytes())
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.DNSName) == ["files.example.org"]
    assert [str(address) for address in names.get_values_for_type(x509.IPAddress)] == ["10.0.0.1"]
    assert stat.S_IMODE((folder / "server.key").stat().st_mode) == 0o600
    before = (folder / "server.key").read_bytes()
    assert run("--directory", str(folder))[0] == 1
    assert (folder / "server.key").read_bytes() == before


@pytest.mark.root
@pytest.mark.parametrize(("owner", "mode", "expected"), [((0, 4242), 0o640, 0o640), ((4242, 4242), 0o604, 0o600)])
def test_daemon_can_read_the_key(tmp_path: Path, owner: tuple[int, int], mode: int, expected: int) -> None:
    """Who may read the configuration may read the key that root makes beside it, but never everybody."""
    config = tmp_path / "config.yaml"
    config.touch()
    os.chown(config, *owner)
    config.chmod(mode)
    assert run("--directory", str(tmp_path))[0] == 0
    key = (tmp_path / "server.key").stat()
    assert ((key.st_uid, key.st_gid), stat.S_IMODE(key.st_mode)) == (owner, expected)


def test_bad_name(tmp_path: Path) -> None:
    """A name that can't be in a certificate is a mistake in usage."""
    assert run("--directory", str(tmp_path), "--name", "bücher")[0] == 2
    assert not list(tmp_path.iterdir())
