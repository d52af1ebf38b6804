"""``callfs cluster init``, and ``callfs cluster join`` with a token: configure a node and start it."""

import os
import re
import secrets
import shlex
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import click
from cryptography import x509

from callfs.backends.localfs.root import DataDirectory
from callfs.cli.cluster.credentials import TOKEN_VARIABLE, hide_token, issue_token, read_token
from callfs.cli.cluster.data_owner import acting_as_owner
from callfs.cli.cluster.enrollment import KnownNodes, enroll, fetch_ca, member_client, wait_for_member
from callfs.cli.cluster.failure import SetupFailed, reporting
from callfs.cli.cluster.identity import (
    API_PORT,
    RAFT_PORT,
    NodeIdentity,
    NodeOptions,
    default_node_id,
    only_address,
)
from callfs.cli.cluster.keys import request_join, require_keys
from callfs.cli.cluster.node_files import NodeFiles, locked_data_directory, read_certificate
from callfs.cli.cluster.startup import Daemon
from callfs.cli.cluster.status import NodeView
from callfs.cli.cluster.unused_store import (
    has_joined,
    is_unadopted,
    is_unstarted_cluster,
    remove_unjoined_log,
    require_mounted,
)
from callfs.cli.connect import connect
from callfs.cli.options import config_path
from callfs.cli.output import os_error_text
from callfs.client.daemon import DaemonFailure
from callfs.cluster.join_token import JoinToken, fingerprint
from callfs.cluster.log.file import LogFile
from callfs.config.addresses import HostPort, base_url, is_host, parse_host_port
from callfs.config.schema import Config
from callfs.ids import new_store_id
from callfs.raft.membership import Member, Membership
from callfs.raft.types import bootstrap_write
from callfs.runtime.certificates import CertificateAuthority, general_name
from callfs.runtime.durable_files import replace_durably
from callfs.runtime.file_status import exists

_MIN_FAULT_TOLERANT_VOTERS = 3
_ADDING_HINT = "To add a node, run 'callfs cluster token'."


def _parse_address(_ctx: click.Context, _parameter: click.Parameter, text: str | None) -> HostPort | None:
    if text is None:
        return None
    address = HostPort(text, API_PORT) if is_host(text) else parse_host_port(text)
    if address is None or address.host in ("", "0.0.0.0", "::") or not address.port:  # noqa: S104 - not bound
        raise click.BadParameter(f"{text} is not an address of this machine, such as 10.0.0.1 or node-1:8443")
    return address


def node_options[F: Callable[..., Any]](function: F) -> F:
    """Add the options that ``init`` and ``join`` share."""
    directory = click.Path(file_okay=False, path_type=Path)
    options = (
        click.option(
            "--address",
            metavar="HOST[:PORT]",
            callback=_parse_address,
            help=f"Address at which other nodes reach this one. Defaults to this machine's, with port {API_PORT}.",
        ),
        click.option(
            "--raft-port", metavar="PORT", type=click.IntRange(1, 65535), help=f"Defaults to {RAFT_PORT}."
        ),
        click.option("--node-id", metavar="ID", help="ID of this node. A new node defaults to its host name."),
        click.option(
            "--zone",
            metavar="NAME",
            help="Zone of this node. Nodes that can fail together, as on one machine, need the same zone.",
        ),
        click.option(
            "--directory",
            type=directory,
            help="Directory for config.yaml and the certificates. Defaults to that of the existing configuration, "
            "or else the working directory.",
        ),
        click.option(
            "--data", type=directory, help="Data directory. Defaults to the configured one, or else data/."
        ),
        click.option("--no-start", is_flag=True, help="Only write the files. Repeat without it to finish."),
    )
    for option in reversed(options):
        function = option(function)
    return function


def init_cluster(
    options: NodeOptions,
    *,
    directory: Path | None,
    no_start: bool,
    expires: int,
    token_file: str | None,
    configure_service: Callable[[], object],
) -> None:
    """
    Configure this node as the first of a new cluster, and start it.

    :param configure_service: called once the configuration is written, if systemd runs the node.
    """
    with reporting("init"):
        files = NodeFiles(config_path(), directory)
        daemon = Daemon(files.path)
        config = _reusable_config(files, options)
        is_new = config is None
        if config is None:
            config = _create_cluster(files, options, daemon)
        if daemon.is_service and not has_joined(config):
            configure_service()
        # A restart prints no token, because the output may be a log.
        invitation = _ADDING_HINT
        renews_token = token_file is not None and not no_start and has_joined(config)
        if is_new or (token_file is not None and not renews_token):
            invitation = issue_token(config, expires, token_file)

        def summary(view: NodeView) -> str:
            text = _renew_token(config, view, expires, token_file) if renews_token else invitation
            return f"{ready_summary(config, view)}\n\n{text}"

        if no_start:
            click.echo(f"The node was not started.\n{invitation}")
        else:
            daemon.start("init", config, None, summary)


def _renew_token(config: Config, view: NodeView, expires: int, token_file: str | None) -> str:
    """Rewrite the token file of a restarted member, but only for the nodes that have yet to join."""
    if len(view.members) >= _MIN_FAULT_TOLERANT_VOTERS:
        return f"No token was written, because the cluster is complete. {_ADDING_HINT}"
    try:
        return issue_token(config, expires, token_file)
    except OSError as error:
        return f"Warning: no token was written: {os_error_text(error)}. {_ADDING_HINT}"


def _create_cluster(files: NodeFiles, options: NodeOptions, daemon: Daemon) -> Config:
    _require_never_member(files)
    identity = new_identity(options, options.address or only_address())
    plan = files.plan(identity, options.data)
    config = plan.config
    daemon.require_access(config, files.existing)
    daemon.stop()
    with plan.applying(CertificateAuthority.create()):
        _write_first_log_entry(config)
    click.echo(f"Wrote {files.path}.")
    if config.encryption.key_file is not None:
        click.echo("Warning: a new cluster stores plaintext until you run callfs encryption enable.", err=True)
    for user, keys in config.auth.keys_by_user().items():
        # A key from the environment or from another file is kept out of the output, which may be a log.
        if user in config.auth.admins and f'"{keys[0].reveal()}"' in files.path.read_text():
            click.echo(f"The API key of the user {user} is:\n{keys[0].reveal()}")
            break
    return config


def _write_first_log_entry(config: Config) -> None:
    """Form a cluster of this node. Unlike ``raft.bootstrap``, this cannot happen again if the disk is lost."""
    node_id, cluster_id = config.raft_node_id, new_store_id(secrets.token_bytes)
    with closing(LogFile(config.raft.data_dir, node_id)) as log:
        disk_id = log.open(secrets.token_bytes).identity.disk_id
        member = Member(node_id, disk_id, config.raft_advertise_addr, config.advertise_url, True)
        log.connection.execute("BEGIN IMMEDIATE")
        log.put_fact("cluster", cluster_id)
        log.apply_write(bootstrap_write(Membership(cluster_id, (member,))))
        log.connection.execute("COMMIT")


def join_with_token(
    url: str,
    options: NodeOptions,
    *,
    directory: Path | None,
    token: str | None,
    token_file: str | None,
    replaces: bool,
    force: bool,
    no_start: bool,
) -> None:
    """Configure this node for the cluster of the member at ``url``, start it, and add it to the cluster."""
    member_url = base_url(url, "https")
    if member_url is None or not member_url.startswith("https://"):
        # The argument is not shown, because it may be the token.
        raise click.UsageError("URL must be the HTTPS URL of a member, such as https://10.0.0.1:8443.")
    if token is not None and token_file is not None:
        raise click.UsageError("Specify either --token or --token-file, not both.")
    if token:
        hide_token(token)
    # The daemon's processes must not inherit the token.
    token = token or os.environ.pop(TOKEN_VARIABLE, None) or None
    with reporting("join"):
        files = NodeFiles(config_path(), directory)
        daemon = Daemon(files.path)
        config = _reusable_config(files, options)
        is_member = config is not None and has_joined(config)
        given = None
        if is_member:
            # The token file may be gone or damaged.
            with suppress(OSError, SetupFailed):
                given = read_token(token, token_file)
        else:
            if token_file is not None and token_file != "-":  # noqa: S105 - a file name
                wait_for_member(member_url, Path(token_file))
            given = read_token(token, token_file)
        if config is not None and _is_of_another_cluster(config, member_url, given, is_member):
            if is_member:
                raise SetupFailed(
                    f"this node belongs to another cluster, so nothing was changed. If you do not need its data, "
                    f"{_start_over(files, config)}"
                )
            config = None
        if config is None:
            config = _configure_joiner(files, options, daemon, member_url, given, replaces, force)
        elif not (is_member or replaces or no_start):
            known = _known_nodes(config, member_url)
            require_keys(daemon.load_keys(config), known.required_keys)
            if is_unadopted(config):
                _require_disk_not_lost(config, known)
        if no_start:
            click.echo("The node was not started. To finish, run this command again without --no-start.")
            return
        if replaces and is_member and not is_unadopted(config):
            click.echo("This node is a member and has its data directory, so nothing is replaced.", err=True)
        elif replaces:
            _replace_lost_node(config, daemon, member_url, force)
        join = None if is_member else partial(_request_join, config, member_url)
        daemon.start("join", config, join, partial(ready_summary, config))


def _is_of_another_cluster(config: Config, url: str, token: JoinToken | None, is_member: bool) -> bool:
    """Compare the node's CA with the token's, or else with the one at ``url``. A member starts without either."""
    try:
        theirs = token.ca_fingerprint if token else fingerprint(fetch_ca(url, is_optional=is_member)[0])
    except SetupFailed:
        if not is_member:
            raise
        click.echo(f"Warning: no member responds at {url}. The node stays in its current cluster.", err=True)
        return False
    return theirs != _ca_fingerprint(config)


def _configure_joiner(
    files: NodeFiles,
    options: NodeOptions,
    daemon: Daemon,
    url: str,
    token: JoinToken | None,
    replaces: bool,
    force: bool,
) -> Config:
    if token is None:
        raise click.UsageError(
            f"A join token is required. Run 'callfs cluster token' on a member, and pass it in {TOKEN_VARIABLE} or "
            "with --token-file."
        )
    enrollment = enroll(url, token)
    known = KnownNodes(url, enrollment.ca.certificate, enrollment.internal_secret)
    if (old := files.cluster_config) is None or _ca_fingerprint(old) != token.ca_fingerprint:
        _require_never_member(files)
    elif not replaces:
        _require_disk_not_lost(old, known)
    identity = new_identity(options, options.address or HostPort(enrollment.local_host, API_PORT))
    if options.node_id is None and identity.node_id in known.running:
        identity = replace(identity, node_id=default_node_id(identity.address))
    plan = files.plan(identity, options.data, enrollment.settings, options.key_file)
    config = plan.config
    require_keys(daemon.load_keys(config), known.required_keys)
    known.check(config.raft_node_id, replaces)
    if replaces and not force:
        known.require_other_copies(config.raft_node_id)
    daemon.require_access(config, files.existing)
    daemon.stop()
    with plan.applying(enrollment.ca):
        pass
    click.echo(f"Wrote {files.path}.")
    return config


def _require_never_member(files: NodeFiles) -> None:
    """Refuse to give another cluster a node that may be a member whose disk is lost or unavailable."""
    config = files.cluster_config
    if config is not None and not exists(files.pending) and not is_unstarted_cluster(config):
        raise SetupFailed(
            f"{files.path} is for node {config.raft_node_id} of an existing cluster, so nothing was changed. If "
            "its disk was lost, run 'callfs cluster join URL --replace' for that cluster. To leave the cluster "
            f"instead, move {files.path} elsewhere, and run this command again"
        )


def _require_disk_not_lost(config: Config, known: KnownNodes) -> None:
    """Refuse a configured node that has no metadata although it has served requests in the cluster."""
    if known.registered.get(config.raft_node_id) == config.advertise_url:
        raise SetupFailed(
            f"node {config.raft_node_id} has been a member, but its metadata is missing, so nothing was changed. "
            "Mount its disk or, if the disk is lost, pass --replace"
        )


def _replace_lost_node(config: Config, daemon: Daemon, url: str, force: bool) -> None:
    """Remove the lost node from the membership, and let a new data directory take the place of its own."""
    assert config.backend.localfs_root_path is not None
    require_mounted(config)
    require_keys(daemon.load_keys(config), _known_nodes(config, url).required_keys)
    daemon.stop()
    known, is_new = _known_nodes(config, url), is_unadopted(config)
    with locked_data_directory(config), acting_as_owner(*config.data_paths()):
        known.check(config.raft_node_id, replace=True)
        if is_new and not force:
            known.require_other_copies(config.raft_node_id)
        if not has_joined(config):
            remove_unjoined_log(config)
            known.remove(config.raft_node_id)
        if is_new:
            root = DataDirectory(config.backend.localfs_root_path.resolve(), secrets.token_bytes)
            replace_durably(root.adoption_marker, b"")


def _request_join(config: Config, url: str) -> None:
    node = {
        "node_id": config.raft_node_id,
        "raft_addr": config.raft_advertise_addr,
        "api_endpoint": config.advertise_url,
    }
    try:
        request_join(member_client(url, *_credentials(config)), node, partial(connect, config))
    except DaemonFailure as failure:
        raise SetupFailed(
            f"{failure}\nThe node has not joined. Check that the other nodes can reach "
            f"{config.raft_advertise_addr} and {config.advertise_url}, and run this command again, if necessary "
            "with --address, --node-id or --replace"
        ) from failure


def _known_nodes(config: Config, url: str) -> KnownNodes:
    return KnownNodes(url, *_credentials(config))


def _credentials(config: Config) -> tuple[x509.Certificate, str]:
    return read_certificate(config.raft.tls_ca_file), config.auth.internal_proxy_secret[0].reveal()


def _ca_fingerprint(config: Config) -> str:
    return fingerprint(read_certificate(config.raft.tls_ca_file))


def new_identity(options: NodeOptions, address: HostPort) -> NodeIdentity:
    """Validate the options, and fill in their defaults."""
    for option, value in (("--node-id", options.node_id), ("--zone", options.zone)):
        if value is not None and re.fullmatch(r"[A-Za-z0-9._-]{1,64}", value) is None:
            raise click.BadParameter("use 1 to 64 of A-Z a-z 0-9 . _ -", param_hint=option)
    if address.port == (options.raft_port or RAFT_PORT):
        raise click.UsageError("The API and Raft need different ports; change --address or --raft-port.")
    return NodeIdentity(options.node_id or default_node_id(), address, options.raft_port or RAFT_PORT, options.zone)


def _reusable_config(files: NodeFiles, options: NodeOptions) -> Config | None:
    """
    Return the configuration from an earlier run with these options, or ``None`` if the node needs a new one.

    :raises SetupFailed: the node is a member, and the options differ from its configuration.
    """
    config = files.cluster_config
    if config is None:
        return None
    if not has_joined(config):
        require_mounted(config)
        return config if options.match(config) and not exists(files.pending) else None
    if not options.match(config) and replace(options, zone=None).match(config):
        raise SetupFailed(f"to change a member's zone, set instance_discovery.zone in {files.path} and restart it")
    if not options.match(config) and replace(options, key_file=None).match(config):
        raise SetupFailed(f"to change a member's key file, set encryption.key_file in {files.path} and restart it")
    if not options.match(config):
        raise SetupFailed(
            f"this machine is already node {config.raft_node_id} at {config.advertise_url}, and the options differ "
            f"from {files.path}, so nothing was changed. If you do not need its data, {_start_over(files, config)}"
        )
    return config


def _start_over(files: NodeFiles, config: Config) -> str:
    return (
        f"stop the node, remove {files.path} and the contents of {config.backend.localfs_root_path}, and run this "
        "command again"
    )


def ready_summary(config: Config, view: NodeView) -> str:
    """Describe a ready node, and how clients reach it."""
    voters = sum(member.voter for member in view.members)
    advice = "" if voters >= _MIN_FAULT_TOLERANT_VOTERS else " It needs three to survive the loss of a node."
    ready = f"Node {view.node_id} is ready. The cluster has {voters} voter{'s' * (voters != 1)}.{advice}"
    if config.instance_discovery.listen_addr is not None:
        return f"{ready}\n\nClients still use {config.external_url}. Other nodes use {config.advertise_url}."
    login = shlex.join(["callfs", "login", "--ca-file", str(config.raft.tls_ca_file), _login_url(config)])
    return f"{ready}\n\nTo log in, run this here, or on another machine with a copy of the CA file:\n\n    {login}"


def _login_url(config: Config) -> str:
    """Return the public URL if the node's certificate is valid for it, and otherwise the node's own."""
    with suppress(x509.ExtensionNotFound, ValueError):
        extensions = read_certificate(config.raft.tls_cert_file).extensions
        names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        if general_name(urlsplit(config.external_url).hostname or "") in names:
            return config.external_url
    return config.advertise_url
