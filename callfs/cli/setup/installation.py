"""The present state of the installed service, and the edit of its configuration file."""

import json
import os
import pwd
import subprocess  # nosec B404
import sys
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from callfs.cli.connect import administrator_client, administrator_connections
from callfs.cli.files.failures import UsageFailure
from callfs.cli.setup import systemd
from callfs.cli.setup.listener import is_in_effect
from callfs.client import CallFSError, Client
from callfs.client.base import json_request
from callfs.client.connections import Request
from callfs.config.addresses import tcp_address
from callfs.config.edit import CannotEdit, with_value
from callfs.config.loader import LoadedConfig, load
from callfs.config.rules import has_peers
from callfs.config.schema import Config
from callfs.config.secret import Secret
from callfs.config.sources import ConfigurationError
from callfs.migrations.config import convert_encoding
from callfs.offline.lineage import restore_record, trial_record
from callfs.offline.reporting import CommandFailed
from callfs.runtime.quantities import seconds_from_text

_TIMEOUT_SECONDS = 30.0


@dataclass(frozen=True, kw_only=True)
class Installation:
    """
    The service as it is before the setup.

    :param content: the bytes of the configuration file.
    :param config: the configuration as the service loads it, with its environment instead of this command's.
    :param has_password: whether the administrator has a password, or ``None`` if the node does not respond with
        that configuration.
    :param is_current: whether the node responds, and shows that it has loaded that configuration.
    """

    service: systemd.Unit
    backup: systemd.Unit
    timer: systemd.Unit
    account: pwd.struct_passwd
    config_file: Path
    content: bytes
    config: Config
    administrator: str
    has_password: bool | None
    is_current: bool

    @property
    def is_cluster(self) -> bool:
        """Whether the node has peers. The setup then manages only its backups."""
        return has_peers(self.config)

    @property
    def self_signed_files(self) -> tuple[Path, Path]:
        """The certificate and the key that the setup creates."""
        return self.config_file.with_name("self-signed.crt"), self.config_file.with_name("self-signed.key")

    @property
    def key_file(self) -> Path:
        """The configured encryption key file, or the one that the setup creates."""
        return self.config.encryption.key_file or self.config_file.with_name("encryption.keys")

    @property
    def restore_record(self) -> Path:
        """The file that exists from the start of a restore until a setup has succeeded."""
        return restore_record(self.config_file)

    @property
    def trial_record(self) -> Path:
        """The file that exists from a trial's restore until its promotion has succeeded."""
        return trial_record(self.config_file)

    @property
    def data_directories(self) -> list[Path]:
        """The directories to which a backup writes, apart from its destination."""
        root, metadata = self.config.backend.localfs_root_path, self.config.metadata_path
        if metadata is not None and not self.config.raft_metadata:
            metadata = metadata.parent
        return list(dict.fromkeys(each for each in (root, metadata) if each))

    def edited(self, settings: Mapping[str, Any], stand_ins: Mapping[Path, Path]) -> tuple[bytes, Config]:
        """
        Return the content of the file and the configuration with some settings changed. The file stays as it is.

        :param stand_ins: for each file that does not exist yet, a file to name in the validation.
        :raises CommandFailed: the result is invalid, or the environment overrides a setting.
        """
        trial = {key: stand_ins.get(value, value) for key, value in settings.items()}
        loaded = self.load_with(trial)
        values, defaults = dict(loaded.config.items()), dict(Config().items())
        for key, value in trial.items():
            is_duration = isinstance(values[key], float) and isinstance(value, str)
            wanted = seconds_from_text(value) if is_duration else value
            if values[key] != (defaults[key] if wanted is None else wanted):
                raise CommandFailed(
                    f"the service's {loaded.sources[key]} overrides {key}; remove it with 'systemctl edit callfs'"
                )
        server = loaded.config.server
        files = {name: settings.get(f"server.{name}", getattr(server, name)) for name in ("cert_file", "key_file")}
        return self.content_with(settings), replace(loaded.config, server=replace(server, **files))

    def load(self) -> LoadedConfig:
        """Load the configuration file as it is now."""
        return _load(self.config_file, self.service)

    def load_with(self, settings: Mapping[str, Any]) -> LoadedConfig:
        """Load the configuration with some settings changed, or raise :class:`CommandFailed` if it is invalid."""
        # Relative paths start at the directory of the file.
        with tempfile.NamedTemporaryFile(
            dir=self.config_file.parent, prefix=".setup-", suffix=self.config_file.suffix, buffering=0
        ) as file:
            file.write(self.content_with(settings))
            try:
                return _load(Path(file.name), self.service)
            except ConfigurationError as error:
                # Omit the source location if it is the temporary file.
                problems = (
                    replace(each, source="") if file.name in each.source else each for each in error.problems
                )
                raise CommandFailed(f"the new configuration is invalid: {'; '.join(map(str, problems))}") from None

    def run(self, *arguments: str, module: str = "callfs") -> int:
        """Run a command of CallFS with the service's configuration, and return its exit status."""
        command = [sys.executable, "-P", "-m", module, *arguments, "--config", str(self.config_file)]
        environment = {key: value for key, value in os.environ.items() if not key.startswith("CALLFS_")}
        environment |= self.service.environment
        return subprocess.run(command, env=environment, cwd=self.service.directory, check=False).returncode  # nosec B603

    def content_with(self, settings: Mapping[str, Any]) -> bytes:
        """Return the content of the file with some settings changed."""
        if not settings:
            return self.content
        text, is_json = (
            convert_encoding(self.content).decode("utf-8-sig"),
            self.config_file.suffix.lower() == ".json",
        )
        try:
            for key, value in settings.items():
                section, _, name = key.partition(".")
                text = with_value(text, is_json, section, name, json.loads(json.dumps(value, default=_revealed)))
        except CannotEdit as error:
            raise CommandFailed(f"{error}; remove it from {self.config_file}") from None
        return text.encode()


def _revealed(value: object) -> str:
    return value.reveal() if isinstance(value, Secret) else str(value)


def value_text(value: Any) -> str:
    """Return the value of a setting as JSON, with secrets masked."""
    return json.dumps(value, default=str, ensure_ascii=False)


def inspect(given_file: Path | None) -> Installation:
    """
    Read the state of the service.

    :param given_file: the value of ``--config``.
    :raises CommandFailed: this machine has no service that the command can set up.
    """
    service, backup, timer = map(systemd.read_unit, (systemd.SERVICE, systemd.BACKUP, systemd.TIMER))
    path = service.directory / service.config_file
    if given_file is not None and given_file.resolve() != path.resolve():
        raise UsageFailure(f"the service uses {path}, not {given_file}; omit --config")
    config, content = _load(path, service).config, path.read_bytes()
    if tcp_address(config.server.listen_addr) is None:
        raise CommandFailed(
            f"server.listen_addr is {config.server.listen_addr}, but the setup needs a TCP port. Change it to an "
            "address such as 127.0.0.1:8443, and disable callfs.socket if it is in use"
        )
    names = [name for name in config.auth.administrators() if config.auth.possible_keys(name)]
    if not names:
        raise CommandFailed(f"{path} has no administrator with a key; add a user's name to auth.admins")
    try:
        account = pwd.getpwnam(service.user)
    except KeyError:
        raise CommandFailed(f"the service's user {service.user} does not exist; create it") from None
    has_password, is_current = None, False
    if service.is_running:
        with suppress(CallFSError), local_client(config) as client:
            has_password = client.login_of(names[0]).has_password
            is_current = is_in_effect(config)
    return Installation(
        service=service,
        backup=backup,
        timer=timer,
        account=account,
        config_file=path,
        content=content,
        config=config,
        administrator=names[0],
        has_password=names[0] == config.auth.root_user or has_password,
        is_current=is_current,
    )


def _load(path: Path, service: systemd.Unit) -> LoadedConfig:
    return load(path, service.environment, service.directory)


def local_client(config: Config) -> Client:
    """Return a client of the node that does not retry."""
    return administrator_client(config, _TIMEOUT_SECONDS)


def is_password(config: Config, user: str, password: str) -> bool:
    """Return whether a user can sign in with a password. The session ends at once."""
    pool = administrator_connections(config)
    try:
        response = pool.send(json_request("POST", "/v1/login", {"user": user, "password": password}))
        body = response.read()
        if is_correct := response.status == 201:
            headers = {"Authorization": f"Bearer {json.loads(body)['key']}"}
            pool.send(Request(method="DELETE", target="/v1/login", headers=headers)).read()
        return is_correct
    finally:
        pool.close()
