"""``callfs cluster``: shows and changes the membership of the metadata cluster."""

import sys
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from threading import Thread

import click
import msgspec

from callfs.cli.cluster.credentials import TOKEN_VARIABLE, renew_command, token_command
from callfs.cli.cluster.enrollment import ROUTES
from callfs.cli.cluster.failure import reporting
from callfs.cli.cluster.identity import NodeOptions
from callfs.cli.cluster.keys import request_join
from callfs.cli.cluster.recover import recover
from callfs.cli.cluster.setup import join_with_token, node_options
from callfs.cli.cluster.status import MemberView, NodeView, gather_view, parse_node_view, render_view
from callfs.cli.connect import FAILURE_STATUS, connect, run_or_exit, url_option
from callfs.cli.options import config_option, config_path, load_configuration
from callfs.cli.output import size_text
from callfs.cli.redundancy.report import ROUTES as REDUNDANCY_ROUTES
from callfs.cli.verbs import VerbGroup
from callfs.client.daemon import DaemonClient, DaemonFailure
from callfs.config.addresses import HostPort
from callfs.config.schema import Config

CHANGE_TIMEOUT_SECONDS = 60.0
STATUS_TIMEOUT_SECONDS = 5.0


@click.group(cls=VerbGroup)
@config_option
def cluster() -> None:
    """
    Create and manage a cluster (metadata_store.type: raft).

    To create one, run `callfs cluster init` on the first machine, and the command that it prints on the others.

    The commands status, remove and transfer-leader connect to a running daemon, by default the one of this
    configuration. Any node can handle them.
    """


for _command in (token_command, renew_command, recover):
    cluster.add_command(_command)


@cluster.command("join")
@config_option
@click.argument("url", required=False)
@click.option(
    "--token",
    metavar="TOKEN",
    help=f"The join token. Defaults to {TOKEN_VARIABLE}, which keeps it out of the process list.",
)
@click.option(
    "--token-file",
    metavar="PATH",
    help="Read the token from a file, waiting up to a minute for it and for the member. With -, read standard "
    "input.",
)
@click.option("--replace", is_flag=True, help="Take the place of the node with this ID, whose disk is lost.")
@click.option("--force", is_flag=True, help="With --replace: give up the files that have no other copy.")
@node_options
@click.option(
    "--key-file",
    type=click.Path(dir_okay=False, readable=False, path_type=Path),
    metavar="PATH",
    help="This machine's copy of the cluster's encryption key file. Defaults to encryption.key_file.",
)
@click.option("--leader", metavar="URL", help="Add a manually configured node through the member at this URL.")
@click.option(
    "--raft-addr",
    metavar="HOST:PORT",
    help="With --leader: Raft address at which peers reach the node. Defaults to raft.advertise_addr.",
)
@click.option("--api-endpoint", metavar="URL", help="With --leader: base URL at which peers reach the node's API.")
@click.option(
    "--internal-secret",
    metavar="SECRET",
    help="With --leader: the cluster's internal secret. Defaults to auth.internal_proxy_secret, which keeps it out "
    "of the process list.",
)
def join_command(
    url: str | None,
    token: str | None,
    token_file: str | None,
    replace: bool,
    force: bool,
    address: HostPort | None,
    raft_port: int | None,
    node_id: str | None,
    zone: str | None,
    directory: Path | None,
    data: Path | None,
    no_start: bool,
    key_file: Path | None,
    leader: str | None,
    raft_addr: str | None,
    api_endpoint: str | None,
    internal_secret: str | None,
) -> None:
    """
    Add this machine to the cluster of the member at URL.

    `callfs cluster init` and `callfs cluster token` print this command with its token. It fetches the cluster's
    secrets and writes the configuration. It then starts the systemd service, or runs the node in the foreground if
    there is none. It never replaces a store that holds data. If it fails, run it again. On a member, it only starts
    the node.

    With --leader instead of URL, the command adds a node that you have configured manually. Its daemon must be
    running with Raft metadata, an empty raft.data_dir and raft.bootstrap off. The node first replicates the log and
    becomes a voter once it has caught up. A repeated or rejected join changes nothing.

    Encryption keys are never transferred. If the cluster is encrypted, copy its key file to this machine first.

    With --replace, a node that still has its configuration needs no token.

    Exit status: 0 if the node is a member, 1 if the join was rejected or failed, 2 on a usage or configuration
    error or if an encryption key is missing or wrong.
    """
    if force and not replace:
        raise click.UsageError("--force requires --replace.")
    if url is not None:
        if any((leader, raft_addr, api_endpoint, internal_secret)):
            raise click.UsageError("--leader, --raft-addr, --api-endpoint and --internal-secret do not take URL.")
        options = NodeOptions(address, raft_port, node_id, data, zone, key_file and key_file.absolute())
        join_with_token(
            url,
            options,
            directory=directory,
            token=token,
            token_file=token_file,
            replaces=replace,
            force=force,
            no_start=no_start,
        )
    elif leader is None or any(
        (token, token_file, replace, address, raft_port, zone, directory, data, no_start, key_file)
    ):
        raise click.UsageError(
            "Specify the URL of a member, as in the command that 'callfs cluster token' prints. Use --leader only "
            "for a manually configured node, and without the options that set up a node."
        )
    else:
        _join_configured_node(leader, node_id, raft_addr, api_endpoint, internal_secret)


def _join_configured_node(
    leader: str, node_id: str | None, raft_addr: str | None, api_endpoint: str | None, internal_secret: str | None
) -> None:
    config: Config = load_configuration(config_path()).config
    payload = {
        "node_id": node_id or config.raft_node_id,
        "raft_addr": raft_addr or config.raft_advertise_addr,
        "api_endpoint": api_endpoint or config.advertise_url,
    }

    with reporting("join"):
        client = connect(config, leader, CHANGE_TIMEOUT_SECONDS, internal_secret)
        replica_bytes = _replica_bytes(client, config, node_id)
        node_url = None if payload["node_id"] == config.raft_node_id else payload["api_endpoint"]
        response = request_join(client, payload, partial(connect, config, node_url, secret=internal_secret))
        click.echo(
            f"Node {payload['node_id']} has joined the cluster led by {_leader(response)}. It becomes a voter once "
            "it has caught up with the log; 'callfs cluster status' shows its progress."
        )
        if replica_bytes:
            click.echo(
                f"Existing files now get a replica, which needs up to {size_text(replica_bytes)}; 'callfs "
                "redundancy status' shows the progress."
            )


def _replica_bytes(client: DaemonClient, config: Config, node_id: str | None) -> int:
    """Return the space for the replicas that the join causes. The join itself reports any failure."""
    own = config.instance_discovery
    node = {"instance_id": own.instance_id, "zone": own.zone or ""}
    try:
        request = node if node_id in (None, config.raft_node_id) else {"instance_id": node_id}
        return int(client.post(f"{REDUNDANCY_ROUTES}/join-estimate", request).get("bytes", 0))
    except DaemonFailure:
        return 0


@cluster.command("remove")
@config_option
@url_option
@click.argument("node")
def remove_command(url: str | None, node: str) -> None:
    """
    Permanently remove NODE from the cluster, whether or not it is running.

    To return, the node must join again with an empty raft.data_dir. Removing a node twice changes nothing.

    The command moves no content. It is refused if the rest would have no quorum, so remove dead nodes first.

    Exit status: 0 if the node is no longer a member, 1 if the removal was rejected or failed, 2 on a usage or
    configuration error.
    """
    config: Config = load_configuration(config_path()).config

    def job() -> None:
        response = connect(config, url, CHANGE_TIMEOUT_SECONDS).post(f"{ROUTES}/remove", {"node_id": node})
        # List the members, so that a user who mistyped the ID sees that the intended node is still one.
        click.echo(f"Node {node} is not a member of the cluster. Current members: {_members(response)}.")

    run_or_exit("cluster remove", job)


@cluster.command("transfer-leader")
@config_option
@url_option
@click.argument("node")
def transfer_command(url: str | None, node: str) -> None:
    """
    Transfer leadership to NODE, which must be an up-to-date voter.

    Exit status: 0 if NODE is the leader, 1 if the transfer was rejected or failed (the old leader then remains), 2
    on a usage or configuration error.
    """
    config: Config = load_configuration(config_path()).config

    def job() -> None:
        connect(config, url, CHANGE_TIMEOUT_SECONDS).post(f"{ROUTES}/transfer-leader", {"node_id": node})
        click.echo(f"Node {node} is the leader.")

    run_or_exit("cluster transfer-leader", job)


@cluster.command("status")
@config_option
@url_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def status_command(url: str | None, as_json: bool) -> None:
    """
    Show each node's role, term, last contact, log positions and lag.

    The queried daemon lists the members, and each member is then queried for its own view, so the command also
    works without a leader. CONTACT is the time since the leader last heard from the node or, without a leader,
    since the node last heard from its leader. LAG is the number of entries by which the node trails the leader's
    log.

    Exit status: 0 if the cluster is healthy, 1 on failure or if problems were found (they are listed), 2 on a usage
    or configuration error.
    """
    config: Config = load_configuration(config_path()).config
    run_or_exit("cluster status", lambda: _show(config, url, as_json))


def _show(config: Config, url: str | None, as_json: bool) -> None:
    first = _fetch_status(connect(config, url, STATUS_TIMEOUT_SECONDS))
    view = gather_view(first, partial(_query_members, config))
    click.echo(msgspec.json.format(msgspec.json.encode(view)) if as_json else render_view(view))
    if view.findings:
        sys.exit(FAILURE_STATUS)


def _query_members(config: Config, members: Sequence[MemberView]) -> Mapping[str, NodeView | str]:
    responses: dict[str, NodeView | str] = {}

    def query(member: MemberView) -> None:
        responses[member.node_id] = _query_member(config, member)

    # Use daemon threads so that process exit does not wait for unresponsive nodes.
    threads = [Thread(target=query, args=(member,), daemon=True) for member in members]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return responses


def _query_member(config: Config, member: MemberView) -> NodeView | str:
    if not member.api_endpoint:
        return "its API URL is unknown"
    try:
        view = _fetch_status(connect(config, member.api_endpoint, STATUS_TIMEOUT_SECONDS))
    except DaemonFailure as failure:
        return str(failure)
    return (
        view
        if view.node_id == member.node_id
        else f"a different node, {view.node_id}, responded at {member.api_endpoint}"
    )


def _fetch_status(client: DaemonClient) -> NodeView:
    response = client.get(f"{ROUTES}/status")
    try:
        return parse_node_view(response)
    except msgspec.ValidationError as error:
        raise DaemonFailure(f"invalid response from {client.url}: {error}") from None


def _leader(response: object) -> str:
    leader = response.get("leader_id") if isinstance(response, dict) else None
    return f"node {leader}" if leader else "a node that is still being elected"


def _members(response: object) -> str:
    members = response.get("members") if isinstance(response, dict) else None
    return ", ".join(map(str, members or ())) or "unknown"
