"""Checks of the answers against this machine. Each raises :class:`WrongAnswer`, and changes nothing."""

import errno
import http.client
import ipaddress
import json
import os
import pwd
import socket
import subprocess  # nosec B404
import time
import urllib.request
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from cryptography import x509
from service_identity import CertificateError, VerificationError
from service_identity.cryptography import verify_certificate_hostname, verify_certificate_ip_address

from callfs.auth.passwords import MAX_LENGTH, MIN_LENGTH
from callfs.cli.files.failures import UsageFailure
from callfs.client.servers import trusting
from callfs.config.addresses import HostPort, is_host
from callfs.config.files import HIDDEN_DIRECTORIES
from callfs.daemon.tls.server_tls import Credentials, UnusableCertificate
from callfs.offline.generation import UNFINISHED, generations, newest_by_store
from callfs.offline.reporting import CommandFailed
from callfs.runtime.disk_check import DiskNotMounted, require_disk
from callfs.runtime.file_status import exists, is_directory, is_file, matching
from callfs.runtime.tls_client import client_context

_CA_TIMEOUT_SECONDS = 30
_MAX_DIRECTORY_BYTES = 65_536
_OTHER_ENTRIES = (f"{UNFINISHED}*", "fetching", "verify-*.position", ".offsite-*")
_TCP_LISTEN = "0A"


class WrongAnswer(UsageFailure):
    """An answer cannot be used. On a terminal, the question is asked again."""


def check_host(text: str) -> str:
    """Return a host name or an IP address that resolves, in its canonical form."""
    host = text.strip().removesuffix(".").lower()
    with suppress(UnicodeError):
        host = host.encode("idna").decode()
    if not is_host(host):
        raise WrongAnswer(
            f"{text!r} is not a host name; use a name like files.example.org, without https:// or a port"
        )
    try:
        socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except socket.gaierror as error:
        raise WrongAnswer(
            f"the name {host} does not resolve ({error.strerror}). Check its spelling, or create a DNS record for "
            "it that points to this machine"
        ) from None
    return host


def check_password(password: str) -> str:
    """Return a password that the node accepts."""
    if not MIN_LENGTH <= len(password) <= MAX_LENGTH:
        raise WrongAnswer(f"a password must be {MIN_LENGTH} to {MAX_LENGTH} characters long")
    return password


def check_port(address: HostPort, service_pid: int, advice: str) -> None:
    """Check that an address is free, or belongs to the service."""
    if address.port in _listening_ports(service_pid):
        return
    is_dual = not address.host and socket.has_dualstack_ipv6()
    family = socket.AF_INET6 if is_dual or ":" in address.host else socket.AF_INET
    try:
        socket.create_server((address.host, address.port), family=family, dualstack_ipv6=is_dual).close()
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            raise WrongAnswer(f"cannot listen on {address}: {error.strerror}") from None
        raise WrongAnswer(
            f"port {address.port} is in use by another program, which 'ss -ltnp' shows. Stop it, or {advice}"
        ) from None


def _listening_ports(pid: int) -> set[int]:
    sockets, ports = set(), set()
    for descriptor in Path(f"/proc/{pid}/fd").glob("*"):
        with suppress(OSError):
            sockets.add(os.readlink(descriptor))
    for table in ("tcp", "tcp6"):
        with suppress(OSError):
            for row in map(str.split, Path(f"/proc/{pid}/net/{table}").read_text().splitlines()):
                if row[3] == _TCP_LISTEN and f"socket:[{row[9]}]" in sockets:
                    ports.add(int(row[1].partition(":")[2], 16))
    return ports


def check_certificate(files: tuple[Path, Path], host: str, for_seconds: float = 0) -> x509.Certificate:
    """Return the certificate in a pair of files, if it is valid for a host from now on."""
    try:
        credentials = Credentials(*files, ())
    except UnusableCertificate as error:
        raise WrongAnswer(str(error)) from None
    certificate, now = credentials.chain[0], time.time()
    if credentials.expires_at < now + for_seconds:
        date = time.strftime("%Y-%m-%d", time.gmtime(credentials.expires_at))
        raise WrongAnswer(
            f"the certificate in {files[0]} expired on {date}; renew it, or check this machine's clock"
        )
    if now < certificate.not_valid_before_utc.timestamp():
        raise WrongAnswer(f"the certificate in {files[0]} is not valid yet; check this machine's clock")
    try:
        (verify_certificate_ip_address if _is_address(host) else verify_certificate_hostname)(certificate, host)
    except VerificationError, CertificateError, ValueError:
        raise WrongAnswer(
            f"the certificate in {files[0]} is not valid for {host}; use a certificate that lists that name"
        ) from None
    return certificate


def _is_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def check_readable(path: Path, account: pwd.struct_passwd) -> Path:
    """Return the absolute path of a file that the service can read. Symlinks stay, because renewals change them."""
    path = path.expanduser().absolute()
    _check_visible(path, "copy the file to /etc/callfs")
    if not is_file(path):
        raise WrongAnswer(f"{path} does not exist or is not a file")
    if not may_access(account, "-r", path):
        raise WrongAnswer(
            f"the service's user {account.pw_name} cannot read {path}. Put the file in /etc/callfs, with the group "
            f"{account.pw_name} and the mode 640"
        )
    return path


def check_backup_directory(
    given: Path, account: pwd.struct_passwd, data_directories: Iterable[Path], store_id: str | None = None
) -> Path:
    """
    Return the real path of a directory that the backup unit can use once it is created or handed over.

    :param store_id: the store whose backups may be there under another user, as on an earlier machine.
    """
    path = Path(os.path.realpath(given.expanduser()))
    _check_visible(path, "mount the disk below /mnt or /srv")
    check_mounted(path)
    for data in data_directories:
        if path.is_relative_to(data.resolve()):
            raise WrongAnswer(f"{path} is in the data directory {data}; choose a directory on another disk")
    if not is_directory(path.parent):
        raise WrongAnswer(f"{path.parent} does not exist; check that its disk is mounted, or create it")
    if exists(path) and not is_directory(path):
        raise WrongAnswer(f"{path} is not a directory")
    if os.statvfs(path if exists(path) else path.parent).f_flag & os.ST_RDONLY:
        raise WrongAnswer(f"{path} is on a read-only file system")
    user = f"the service's user {account.pw_name}"
    if not may_access(account, "-x", path.parent):
        raise WrongAnswer(f"{user} cannot enter {path.parent}; change its mode, or mount the disk below /mnt")
    if not exists(path) or may_access(account, "-w", path):
        return path
    others = set(os.listdir(path)) - {"lost+found"}
    if stores := newest_by_store(path):
        if store_id not in stores:
            raise WrongAnswer(
                f"{path} has the backups of another server. To bring that back, run 'callfs setup --restore "
                f"{path}'. Otherwise use {path / 'callfs'}"
            )
        if path.stat().st_uid == stores[store_id].stat().st_uid != 0:
            return path  # the earlier service had the whole directory
        others.difference_update(backup_entries(path))
    if others:
        raise WrongAnswer(f"{user} cannot write to {path}, which has other files; use {path / 'callfs'} instead")
    return path


def backup_entries(directory: Path) -> list[str]:
    """Return the names of the entries that backups have created in a directory."""
    others = (each for pattern in _OTHER_ENTRIES for each in matching(directory, pattern))
    return [each.name for each in (*generations(directory), *others)]


def check_mounted(path: Path) -> None:
    """Check that the disk of a path is mounted."""
    try:
        require_disk(path)
    except DiskNotMounted as error:
        raise WrongAnswer(str(error)) from None


def _check_visible(path: Path, advice: str) -> None:
    if not str(path).isprintable():
        raise WrongAnswer(f"{str(path)!r} has a control character or is not UTF-8; use another name")
    for hidden in HIDDEN_DIRECTORIES:
        if path.is_relative_to(hidden) or Path(os.path.realpath(path)).is_relative_to(hidden):
            raise WrongAnswer(f"the service's sandbox hides {hidden}, so it cannot reach {path}; {advice}")


def may_access(account: pwd.struct_passwd, test: str, path: Path) -> bool:
    """Return whether ``test -r``, ``-w`` or ``-x`` succeeds for a user. Unlike the mode, this reflects ACLs."""
    groups = os.getgrouplist(account.pw_name, account.pw_gid)
    command = ["test", test, str(path)]
    done = subprocess.run(command, user=account.pw_uid, group=account.pw_gid, extra_groups=groups, check=False)  # nosec B603
    return done.returncode == 0


def fetch_terms(directory_url: str, ca_file: Path | None) -> str | None:
    """
    Return the URL of an ACME CA's terms of service, if it has any. This creates no account.

    :raises CommandFailed: the CA is not available.
    """
    tls = client_context() if ca_file is None else trusting(str(ca_file))
    try:
        with urllib.request.urlopen(directory_url, timeout=_CA_TIMEOUT_SECONDS, context=tls) as response:  # noqa: S310  # nosec B310
            directory = json.loads(response.read(_MAX_DIRECTORY_BYTES))
    except (OSError, ValueError, http.client.HTTPException) as error:
        raise CommandFailed(
            f"the CA at {directory_url} is not available: {getattr(error, 'reason', error)}. Check this machine's "
            "network, --acme-directory and --acme-ca-file"
        ) from None
    match directory:
        case {"newOrder": _, "meta": {"termsOfService": str(terms)}}:
            return terms
        case {"newOrder": _}:
            return None
    raise CommandFailed(f"{directory_url} is not the directory of an ACME CA; check --acme-directory")
