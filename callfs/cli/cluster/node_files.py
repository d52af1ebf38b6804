"""The configuration, keys and certificates of a node that ``callfs cluster init`` or ``join`` sets up."""

import copy
import json
import os
import re
import secrets
import socket
import stat
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import Any

import click
from cryptography import x509

from callfs.backends.localfs.root import DataDirectory
from callfs.cli.cluster.data_owner import acting_as_owner, create_directory
from callfs.cli.cluster.failure import SetupFailed
from callfs.cli.cluster.identity import NodeIdentity, beside_listener
from callfs.cli.cluster.unused_store import remove_unused, require_unused
from callfs.cli.config import initial_configuration, new_key, target_file
from callfs.cli.options import load_configuration
from callfs.config.addresses import is_host
from callfs.config.environment import read_environment
from callfs.config.files import SYSTEM_FILE, find_file, read_file, read_value
from callfs.config.merge import assemble, flatten_tree
from callfs.config.parsers import parse_yaml
from callfs.config.rules import rule_problems
from callfs.config.schema import Config
from callfs.config.shared import PUBLIC_KEYS, SHARED_KEYS
from callfs.config.sources import ConfigurationError, Origin
from callfs.jobs.health.conversion import conversion_record
from callfs.runtime.certificates import (
    LOOPBACK_NAMES,
    CertificateAuthority,
    certificate_pem,
    general_name,
    generate_key,
    key_pem,
)
from callfs.runtime.durable_files import replace_durably, sync_path
from callfs.runtime.file_status import exists, lexists

Tree = dict[str, Any]

_HEADER = "# A node of a CallFS cluster. All other settings use their defaults; 'callfs config show' lists them.\n"
_PLAIN_KEY = re.compile(r"(?!(true|false|null|yes|no|on|off)$)[a-z][a-z0-9_]+")


class NodeFiles:
    """
    A node's configuration file, which may not exist yet, and the certificates next to it.

    :param config_file: the value of ``--config``.
    :param directory: the value of ``--directory``.
    :ivar existing: the configuration in the file, or ``None`` if there is no file.
    :ivar pending: the new configuration while the other files are written. If it exists, a setup was interrupted.
    """

    def __init__(self, config_file: Path | None, directory: Path | None) -> None:
        found = config_file if directory is not None else find_file(config_file, Path.cwd())
        self.path = target_file(found, directory).absolute()
        self.pending = self.path.with_name(f"{self.path.name}.pending")
        if exists(conversion_record(self.path)):
            raise SetupFailed("a conversion is unfinished; run 'callfs cluster init --convert' again")
        self.existing: Config | None = None
        if exists(self.path):
            self.existing = load_configuration(self.path, warn=False).config

    @property
    def cluster_config(self) -> Config | None:
        """The existing configuration, if ``init`` or ``join`` wrote it."""
        config = self.existing
        return config if config is not None and config.raft.tls_ca_key_file is not None else None

    def plan(
        self,
        identity: NodeIdentity,
        data: Path | None,
        shared: Mapping[str, Any] | None = None,
        key_file: Path | None = None,
    ) -> NodePlan:
        """
        Prepare the node's configuration, keeping unrelated existing settings. Nothing is changed.

        :param data: the value of ``--data``.
        :param shared: the settings from the cluster, by full key, or ``None`` for the first node.
        :param key_file: the encryption key file, or ``None`` to keep the setting.
        :raises SetupFailed: the node has data, or its configuration cannot be converted.
        :raises ConfigurationError: the result is invalid.
        """
        existing = self.existing
        if data is None and existing is not None:
            data = existing.backend.localfs_root_path
        root = data.absolute() if data else Path("/var/lib/callfs" if self.path == SYSTEM_FILE else "data")
        tree: Tree = parse_yaml(initial_configuration(root, new_key))[0]
        single_node = self._assemble(tree)
        if existing is not None:
            self._keep_existing(existing, tree)
        # The environment may override the data directory.
        root = single_node.backend.localfs_root_path or root
        stored_root = root.relative_to(self.path.parent) if root.is_relative_to(self.path.parent) else root
        keeps_listener = self._keeps_listener(is_first=shared is None)
        if existing is not None and keeps_listener:
            identity = replace(identity, address=beside_listener(identity.address, existing))
        settings = {
            **member_settings(self.path, identity, stored_root, keeps_listener),
            "backend.localfs_root_path": str(stored_root),
            "metadata_store.sqlite_path": None,
            **({} if shared is None else {key: shared.get(key) for key in SHARED_KEYS}),
            **({} if key_file is None else {"encryption.key_file": str(key_file)}),
        }
        # Nodes on one machine cannot share ports.
        if shared is not None and not identity.is_loopback:
            settings |= {key: shared[key] for key in PUBLIC_KEYS if key in shared}
        if self._has_public_url():
            settings.pop("server.external_url", None)
        for key, value in settings.items():
            _set(tree, key, value)
        config = self._assemble(tree, fixed=[key for key in settings if key.endswith(("_file", "secret", "type"))])
        if problems := rule_problems(config):
            raise ConfigurationError(problems)
        stores = [each for each in (existing, single_node, config) if each is not None]
        require_unused(*stores)
        return NodePlan(self, identity, tree, config, stores)

    def _has_public_url(self) -> bool:
        """Return whether the operator has chosen an HTTPS URL for the clients."""
        config = self.existing
        if config is None or not config.external_url.startswith("https://"):
            return False
        return self.cluster_config is None or config.external_url != config.advertise_url

    def _keeps_listener(self, is_first: bool) -> bool:
        """Return whether clients depend on the listener as it is, so that the other nodes need a second one."""
        if (config := self.existing) is None:
            return False
        if self.cluster_config is not None:
            return config.instance_discovery.listen_addr is not None
        # A joining node has no clients yet, so its proxy is the cluster's load balancer, which expects HTTPS.
        return config.tls or (is_first and self._has_public_url() and bool(config.server.trusted_proxies))

    def _keep_existing(self, existing: Config, tree: Tree) -> None:
        """Merge the existing settings into ``tree``."""
        require_unused(existing)
        old = copy.deepcopy(dict(read_file(self.path).tree))
        if self.cluster_config is None and existing.raft_metadata:
            raise SetupFailed(
                f"{self.path} already has Raft settings, so nothing was changed. Remove them, or "
                "follow 'Set up a cluster manually' in the manual's cluster guide"
            )
        del tree["auth"]["api_key_users"], tree["auth"]["admins"]
        for section, values in old.items():
            tree.setdefault(section, {}).update(values or {})

    def _assemble(self, tree: Tree, fixed: list[str] | None = None) -> Config:
        """
        Return the configuration that the daemon would load from ``tree`` and the environment.

        :param fixed: the keys that the environment must not override.
        """
        values, tree_problems = flatten_tree(tree, Origin(str(self.path), self.path.parent, read_value))
        environment = read_environment(os.environ, Path.cwd(), read_value)
        for key in fixed or ():
            if key in environment.values and key in values:
                raise SetupFailed(f"{environment.values[key].origin} would override {key}; unset the variable")
        config, _, problems = assemble(values, environment, Path.cwd())
        if tree_problems or problems:
            raise ConfigurationError([*tree_problems, *problems])
        return config


class NodePlan:
    """
    A node's new configuration, which has not been written yet.

    :ivar config: the configuration as the daemon will load it.
    :param stores: the configurations whose unused stores are in the way.
    """

    def __init__(
        self, files: NodeFiles, identity: NodeIdentity, tree: Tree, config: Config, stores: list[Config]
    ) -> None:
        self.config = config
        self._files = files
        self._identity = identity
        self._tree = tree
        self._stores = stores

    @contextmanager
    def applying(self, ca: CertificateAuthority) -> Iterator[None]:
        """
        Write the node's files. The block prepares the data directory, as its owner.

        The configuration is replaced last, so an interrupted command can be repeated.

        :raises callfs.errors.StartupError: a daemon is using the data directory.
        """
        path, pending, root = self._files.path, self._files.pending, self.config.backend.localfs_root_path
        create_directory(path.parent, root)
        with locked_data_directory(self.config, self._files.existing):
            require_unused(*self._stores)
            like = ownership_model(path, root)
            self._keep_old_files()
            write_like(pending, _HEADER + "".join(_yaml_lines(self._tree)), like)
            remove_unused(*self._stores)
            write_certificates(path, self.config.raft_node_id, self._identity.address.host, ca, like)
            with acting_as_owner(*self.config.data_paths()):
                yield
            pending.rename(path)
            sync_path(path.parent)
        old, url = self._files.existing, self.config.external_url
        if old is not None and old.server.external_url and old.external_url != url:
            click.echo(f"Warning: server.external_url has changed from {old.external_url} to {url}.", err=True)

    def _keep_old_files(self) -> None:
        """Give the existing configuration and CA a second name."""
        files, raft = self._files, self.config.raft
        old = [each for each in (files.path, raft.tls_ca_file, raft.tls_ca_key_file) if each and exists(each)]
        is_single_node = files.existing is not None and files.cluster_config is None
        suffixes = (".single-node" + f".{n}" * bool(n) if is_single_node else f".old-{n + 1}" for n in count())
        suffix = next(each for each in suffixes if not any(lexists(f"{path}{each}") for path in old))
        for path in old:
            os.link(path, f"{path}{suffix}", follow_symlinks=False)


def certificate_files(config_file: Path) -> dict[str, Path]:
    """Return the certificates and keys that belong next to a configuration, by full key."""
    prefix = "cluster" if config_file.stem == "config" else f"{config_file.stem}-cluster"
    names = {"cert": "node.crt", "key": "node.key", "ca": "ca.crt", "ca_key": "ca.key"}
    return {f"raft.tls_{kind}_file": config_file.with_name(f"{prefix}-{name}") for kind, name in names.items()}


def member_settings(config_file: Path, identity: NodeIdentity, root: Path, keeps_listener: bool) -> dict[str, Any]:
    """
    Return the settings that make a node a member, by full key. ``None`` removes a setting.

    :param keeps_listener: whether the ``server`` section stays as it is, and the other nodes get a second port.
    """
    files = {key: path.name for key, path in certificate_files(config_file).items()}
    settings = {
        **identity.settings(),
        "server.protocol": None,
        "server.cert_file": files["raft.tls_cert_file"],
        "server.key_file": files["raft.tls_key_file"],
        "backend.internal_proxy_ca_file": files["raft.tls_ca_file"],
        "backend.internal_proxy_skip_tls_verify": None,
        "metadata_store.type": "raft",
        "dlm.type": "raft",
        "raft.node_id": None,
        "raft.bootstrap": None,
        "raft.data_dir": str(root / "raft"),
        **files,
    }
    if not keeps_listener:
        return settings
    settings["instance_discovery.listen_addr"] = settings["server.listen_addr"]
    return {key: value for key, value in settings.items() if not key.startswith(("server.", "metrics."))}


def write_certificates(config_file: Path, node_id: str, host: str, ca: CertificateAuthority, like: Path) -> None:
    """Issue a node's certificate, and write all of :func:`certificate_files`. See :func:`write_like`."""
    key, files = generate_key(), certificate_files(config_file)
    hosts = [host, *filter(is_host, [socket.gethostname()]), *LOOPBACK_NAMES]
    certificate = ca.issue(key, node_id, [general_name(each) for each in hosts])
    for setting, text in (
        ("raft.tls_ca_key_file", key_pem(ca.key)),
        ("raft.tls_key_file", key_pem(key)),
        ("raft.tls_ca_file", certificate_pem(ca.certificate)),
        ("raft.tls_cert_file", certificate_pem(certificate)),
    ):
        write_like(files[setting], text, like)


@contextmanager
def locked_data_directory(config: Config, previous: Config | None = None) -> Iterator[None]:
    """
    Create and lock the data directory.

    :param previous: the configuration that is being replaced. A new directory gets the owner of its directory.
    """
    root = config.backend.localfs_root_path
    assert root is not None
    previous_root = None if previous is None else previous.backend.localfs_root_path
    create_directory(root, previous_root)
    roots = {each.resolve(): each for each in (root, previous_root) if each is not None and exists(each)}
    with ExitStack() as locks:
        for path in roots.values():
            directory = DataDirectory(path, secrets.token_bytes)
            with acting_as_owner(path):
                directory.lock()
            locks.callback(directory.unlock)
        yield


def ownership_model(config_file: Path, root: Path | None) -> Path:
    """Return the argument for :func:`write_like` that lets the daemon read a file next to its configuration."""
    like = config_file if exists(config_file) else config_file.parent
    if like.stat().st_uid == 0 and not _is_shared_by_root(like.stat()):
        # The daemon runs as the owner of the data directory.
        return root or like
    return like


def write_like(path: Path, text: str, like: Path) -> None:
    """
    Replace a private file atomically and durably.

    :param like: a file or directory whose owner and group the file gets if this process runs as root. If root
        shares it with only one group, as the Debian package does, that group can read the file.
    """
    mode, ids = 0o600, None
    if os.geteuid() == 0:
        owner = like.stat()
        ids = owner.st_uid, owner.st_gid
        mode = 0o640 if _is_shared_by_root(owner) else mode
    replace_durably(path.parent.resolve() / path.name, text.encode(), mode, ids)


def _is_shared_by_root(entry: os.stat_result) -> bool:
    is_group_only = entry.st_mode & (stat.S_IRGRP | stat.S_IROTH) == stat.S_IRGRP
    return entry.st_uid == 0 and entry.st_gid != 0 and is_group_only


def read_certificate(path: Path | None) -> x509.Certificate:
    """
    Return the first certificate in a file.

    :raises SetupFailed: the file has none.
    """
    assert path is not None
    try:
        return x509.load_pem_x509_certificate(path.read_bytes())
    except ValueError:
        raise SetupFailed(f"{path} does not contain a certificate; restore the file") from None


def _set(tree: Tree, key: str, value: Any) -> None:
    """Set a full key, or remove it if ``value`` is ``None``."""
    *groups, name = key.split(".")
    for group in groups:
        tree[group] = tree.get(group) or {}
        tree = tree[group]
    if value is None:
        tree.pop(name, None)
    else:
        tree[name] = value


def _yaml_lines(tree: Mapping[Any, Any], indent: str = "") -> Iterator[str]:
    """Format nested maps in block style, omitting empty ones. Values are JSON, which is unambiguous in YAML."""
    for name, value in tree.items():
        key = name if _PLAIN_KEY.fullmatch(str(name)) else json.dumps(name)
        if not isinstance(value, Mapping):
            yield f"{indent}{key}: {json.dumps(value, ensure_ascii=False)}\n"
        elif lines := list(_yaml_lines(value, f"{indent}  ")):
            yield f"{indent}{key}:\n" if indent else f"\n{key}:\n"
            yield from lines
