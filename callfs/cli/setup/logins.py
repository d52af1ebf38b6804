"""Saves the administrator's login for the user who runs ``callfs setup``."""

from __future__ import annotations

import os
import pwd
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from itertools import count
from pathlib import Path

from callfs.cli.files import servers
from callfs.cli.files.failures import UsageFailure, format_error
from callfs.client import CallFSError, Client
from callfs.config.encodings import to_utf8
from callfs.config.schema import Config
from callfs.offline.reporting import CommandFailed

_TIMEOUT_SECONDS = 10.0
_CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)


@dataclass(frozen=True)
class LoginStore:
    """The saved servers of one user."""

    path: Path
    account: pwd.struct_passwd

    def name_for(self, config: Config, administrator: str) -> str:
        """Return the name of the administrator's login to this node. No other login is ever replaced."""
        saved, keys = self._load(), [key.reveal() for key in config.auth.keys_by_user()[administrator]]
        own = sorted((name for name in saved if saved[name].key in keys), key=servers.DEFAULT_NAME.__ne__)
        if own or not saved:
            return own[0] if own else servers.DEFAULT_NAME
        # Even a new login named "default" would redirect the commands that use the only existing one.
        return next(name for n in count(1) if (name := "local" if n == 1 else f"local-{n}") not in saved)

    def is_current(self, name: str, url: str) -> bool:
        """Return whether a login exists and works."""
        saved = self._load().get(name)
        return saved is not None and saved.url == url and not _problem_with(saved)

    def save(self, name: str, config: Config, administrator: str) -> None:
        """
        Save a login, after checking that it works.

        :raises CommandFailed: this machine cannot reach the node under its URL.
        """
        key, problems = config.auth.keys_by_user()[administrator][0].reveal(), []
        for ca_file in dict.fromkeys((None, config.server.cert_file, config.server.acme_ca_file)):
            server = servers.Server(config.external_url, key, str(ca_file) if ca_file else None)
            if problem := _problem_with(server):
                problems.append(problem)
                continue
            # Other users cannot read /etc/callfs, so they get a copy. A PEM file may also contain the key.
            certificates = (
                _CERTIFICATE.findall(to_utf8(ca_file.read_bytes())) if ca_file and self.account.pw_uid else []
            )
            with self._as_user():
                if certificates:
                    copy = self.path.with_name(f"{name}.crt")
                    copy.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                    copy.write_bytes(b"\n".join(certificates) + b"\n")
                    server = replace(server, ca_file=str(copy))
                servers.save(self.path, {**servers.load(self.path), name: server})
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


def _problem_with(server: servers.Server) -> str | None:
    try:
        tls = None if server.ca_file is None else servers.trusting(server.ca_file)
        with Client(
            server.url, server.key, timeout_seconds=_TIMEOUT_SECONDS, patience_seconds=0, tls=tls
        ) as client:
            client.stat("/")
    except (CallFSError, UsageFailure) as error:
        return format_error(error)
    return None
