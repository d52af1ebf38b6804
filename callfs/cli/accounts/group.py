"""``callfs group``: manages groups and their members."""

import click

from callfs.cli.administrator import connected, server_options
from callfs.cli.files.common import json_option, print_json, print_warning
from callfs.cli.files.failures import STATUS_HELP
from callfs.cli.options import config_option
from callfs.cli.output import table
from callfs.cli.verbs import VerbGroup


@click.group(cls=VerbGroup, epilog=STATUS_HELP)
@config_option
def group() -> None:
    """
    Manage groups, to which `callfs grant` can give access. For administrators.

    The commands act on the server from `callfs login`, or on the node whose configuration is found, which needs no
    API key. If both exist and are different stores, choose one with --server or -c.
    """


@group.command(epilog=STATUS_HELP)
@click.argument("name")
@click.argument("users", nargs=-1, metavar="[USER]...")
@click.option("--reuse-name", is_flag=True, help="Let a removed group return, with the grants that it had.")
@server_options
def add(name: str, users: tuple[str, ...], reuse_name: bool, server: str) -> None:
    """Create the group NAME if it does not exist, and add each USER to it. Groups cannot be nested."""
    with connected("group add", server) as client:
        print_warning(client.add_to_group(name, users, reuse_name=reuse_name))


@group.command(epilog=STATUS_HELP)
@click.argument("name")
@click.argument("users", nargs=-1, metavar="[USER]...")
@server_options
def remove(name: str, users: tuple[str, ...], server: str) -> None:
    """
    Remove each USER from the group NAME. Without a USER, remove the group itself.

    The grants of a removed group stay. While it has any, only `callfs group add --reuse-name` takes its name.
    """
    with connected("group remove", server) as client:
        if users:
            client.remove_from_group(name, users)
        else:
            print_warning(client.remove_group(name))


@group.command("list", epilog=STATUS_HELP)
@server_options
@json_option
def list_command(server: str, as_json: bool) -> None:
    """List the groups with their members."""
    with connected("group list", server) as client:
        groups = client.groups().items()
        if not as_json:
            click.echo("\n".join(table(("GROUP", "MEMBERS"), [(name, " ".join(users)) for name, users in groups])))
            return
        for name, users in groups:
            print_json(group=name, members=users)
