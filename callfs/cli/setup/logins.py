"""
Saves the administrator's login for the user who runs ``callfs setup``.

The login verifies the node's public name but connects to its listener, so the key never leaves this machine.
"""

import os
import pwd
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from itertools import count, product
from pathlib import Path
from urllib.parse import urlsplit

from callfs.account_rules import is_numbered
from callfs.cli.files.failures import format_error
from callfs.cli.setup.listener import local_address, read_certificates
from callfs.client import CallFSError, InvalidLogin, servers
from callfs.config.addresses import is_secure_url
from callfs.config.schema import Config
from callfs.offline.reporting import CommandFailed

_TIMEOUT_SECONDS = 10.0


@dataclass(frozen=True)
class LoginStore:
    """The saved servers of one user."""

    path: Path
    account: pwd.struct_passwd

    def name_for(self, config: Config, administrator: str) -> str:
        """Return the name of the administrator's login to this node. No other login is ever replaced."""
        saved, keys = self._load(), [key.reveal() for key in config.auth.possible_keys(administrator)]
        own = sorted((name for name in saved if saved[name].key in keys), key=servers.DEFAULT_NAME.__ne__)
        if is_numbered(administrator) and len(keys) > 1:  # the other keys belong to other users
            own = [name for name in own if not _problem_with(saved[name], administrator)]
        if own or not saved:
            return own[0] if own else servers.DEFAULT_NAME
        # Even a new login named "default" would redirect the commands that use the only existing one.
        return next(name for n in count(1) if (name := "local" if n == 1 else f"local-{n}") not in saved)

    def local_names(self, config: Config) -> list[str]:
        """Return the names of the logins, with any key, that connect to the listener of a configuration."""
        address = local_address(config)

        def is_local(server: servers.Server) -> bool:
            with suppress(ValueError):
                parts = urlsplit(server.url)
                if not config.tls and parts.scheme == "http" and (parts.port or 80) == address.port:
                    return is_secure_url(server.url) or parts.hostname == address.host
            return server.address == str(address)

        return [name for name, server in self._load().items() if is_local(server)]

    def is_current(self, name: str, config: Config) -> bool:
        """Return whether a login exists, connects to the node's listener, and works."""
        saved = self._load().get(name)
        return saved is not None and saved == _login(config, saved.key, saved.ca_file) and not _problem_with(saved)

    def save(self, name: str, config: Config, administrator: str, others: Collection[str]) -> None:
        """
        Save a login, after checking that it works.

        :param others: further logins to point to the node. They keep their keys.
        :raises CommandFailed: the node does not respond, or its certificate is not trusted.
        """
        ca_files, problems = dict.fromkeys((None, config.server.cert_file, config.server.acme_ca_file)), []
        for key, ca_file in product(config.auth.possible_keys(administrator), ca_files):
            server = _login(config, key.reveal(), str(ca_file) if ca_file else None)
            if problem := _problem_with(server, administrator):
                problems.append(problem)
                continue
            # Other users cannot read /etc/callfs, so they get a copy.
            certificates = read_certificates(ca_file) if ca_file and self.account.pw_uid else []
            with self._as_user():
                if certificates:
                    copy = self.path.with_name(f"{name}.crt")
                    copy.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                    copy.write_bytes(b"\n".join(certificates) + b"\n")
                    server = replace(server, ca_file=str(copy))
                saved = servers.load(self.path)
                moved = {each: replace(server, key=saved[each].key) for each in others if each in saved}
                servers.save(self.path, {**saved, **moved, name: server})
            return
        raise CommandFailed(problems[0])

    def _load(self) -> dict[str, servers.Server]:
        with self._as_user():
            return servers.load(self.path)

    @contextmanager
    def _as_user(self) -> Iterator[None]:
        """Use the user's permissions, so that the files are theirs and their symlinks gain nothing."""
        group = os.getegid()
        os.setegid(self.account.pw_gid)
        os.seteuid(self.account.pw_uid)
        try:
            yield
        finally:
            os.seteuid(0)
            os.setegid(group)


def login_stores(environ: Mapping[str, str]) -> list[LoginStore]:
    """Return the store of root, and that of the user who ran sudo."""
    stores = [LoginStore(servers.store_path(environ), pwd.getpwuid(0))]
    with suppress(KeyError):
        account = pwd.getpwnam(environ["SUDO_USER"])
        if account.pw_uid and os.path.isdir(account.pw_dir):
            if stores[0].path.is_relative_to(account.pw_dir):  # sudo has kept the user's environment
                return [LoginStore(stores[0].path, account)]
            stores.append(LoginStore(servers.store_path({"HOME": account.pw_dir}), account))
    return stores


def _login(config: Config, key: str, ca_file: str | None) -> servers.Server:
    if not config.tls:
        return servers.Server(f"http://{local_address(config)}", key)
    url = urlsplit(config.external_url)._replace(path="").geturl()  # only a proxy understands a path prefix
    return servers.Server(url, key, ca_file, str(local_address(config)))


def _problem_with(server: servers.Server, user: str | None = None) -> str | None:
    try:
        with server.client(timeout_seconds=_TIMEOUT_SECONDS, patience_seconds=0) as client:
            client.stat("/")
            if user is not None and is_numbered(user) and client.me().user != user:
                return f"no key in auth.api_keys belongs to {user}"
    except (CallFSError, InvalidLogin) as error:
        return format_error(error)
    return None
