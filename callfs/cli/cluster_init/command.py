"""The options of ``callfs cluster init``. This module completes the group ``cluster``."""

from pathlib import Path

import click

from callfs.cli.cluster.commands import cluster
from callfs.cli.cluster.credentials import issue_token, token_options
from callfs.cli.cluster.failure import reporting
from callfs.cli.cluster.identity import NodeOptions
from callfs.cli.cluster.setup import init_cluster, node_options
from callfs.cli.cluster_init.backups import cover_cluster
from callfs.cli.options import config_option, config_path
from callfs.config.addresses import HostPort
lazy from callfs.cli.cluster_init.conversion import convert_service


@cluster.command("init")
@config_option
@node_options
@token_options
@click.option("--convert", is_flag=True, help="Convert this machine's server in place, with its data and settings.")
@click.option("--no-backup", is_flag=True, help="With --convert, do not run the scheduled backup before and after.")
def init_command(
    address: HostPort | None,
    raft_port: int | None,
    node_id: str | None,
    zone: str | None,
    directory: Path | None,
    data: Path | None,
    no_start: bool,
    expires: int,
    token_file: str | None,
    convert: bool,
    no_backup: bool,
) -> None:
    """
    Create a cluster with this machine as its first node, and print the command that adds the others.

    The command writes the configuration, a CA and the node's certificate. It then starts the systemd service, or
    runs the node in the foreground if there is none. It never replaces a store that holds data. On a node that is
    already set up, it only starts the node.

    The configuration loses its comments, and the previous file is saved as config.yaml.single-node. The files
    cluster-ca.crt, cluster-ca.key, cluster-node.crt and cluster-node.key are beside it. The CA lasts 30 years. If
    the command fails, fix the cause and run it again.

    A node that has a certificate or is behind a proxy keeps its listener and its URL. The other nodes then use a
    second port, that of --address. If the listener has port 8443, they use 8444 in its place.

    --convert needs root, the systemd service and SQLite. It runs the scheduled backup, stops the service, copies
    the metadata to Raft, and starts the node. If that fails, the previous server returns. The node keeps its ID and
    the comments in its configuration, and the scheduled backups then cover the cluster.

    Exit status: 0 on success, 1 on failure, 2 on a usage or configuration error.
    """
    if token_file == "-":  # noqa: S105 - a file name
        raise click.UsageError("To print only a token, run 'callfs cluster token --token-file -' afterwards.")
    options = NodeOptions(address, raft_port, node_id, data, zone)
    if not convert:
        if no_backup:
            raise click.UsageError("--no-backup requires --convert.")
        init_cluster(
            options,
            directory=directory,
            no_start=no_start,
            expires=expires,
            token_file=token_file,
            configure_service=cover_cluster,
        )
        return
    if directory or data or no_start:
        raise click.UsageError(
            "--convert works in place and starts the node; omit --directory, --data and --no-start."
        )
    with reporting("init"):
        convert_service(
            config_path(), options, not no_backup, lambda config: issue_token(config, expires, token_file)
        )
