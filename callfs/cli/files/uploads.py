"""``callfs upload``: lists and deletes unfinished resumable and multipart uploads."""

from collections.abc import Callable
from typing import Any

import click

from callfs.cli.files.common import json_option, local_time, print_json, utc_time
from callfs.cli.files.failures import STATUS_HELP, attempt_all, hint, report_failures
from callfs.cli.files.remote_paths import RemotePath, Servers
from callfs.cli.options import selected_server, server_option
from callfs.cli.output import size_text, table
from callfs.cli.verbs import VerbGroup
from callfs.client import Client, NotFound


class _UploadGroup(VerbGroup):
    """A group that points to ``callfs put`` if it is given a file instead of a subcommand."""

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if not self.get_command(ctx, args[0]) and not args[0].startswith("-") and not ctx.resilient_parsing:
            ctx.fail(f"No such command {args[0]!r}; use 'list' or 'delete'. To upload files, use 'callfs put'.")
        return super().resolve_command(ctx, args)


@click.group(cls=_UploadGroup, epilog=STATUS_HELP)
def upload() -> None:
    """List and delete unfinished uploads, which use disk space until they expire. To upload, use `callfs put`."""


def _server_option[F: Callable[..., Any]](function: F) -> F:
    name = click.option("--name", default="", help="The same as --server.")
    return server_option("Use this server from `callfs login`.")(name(function))


def _client(name: str) -> Client:
    return Servers().client(RemotePath(selected_server(name), "/"))


@upload.command("list", epilog=STATUS_HELP)
@click.option("--all", "all_users", is_flag=True, help="Include all users' uploads. For administrators.")
@_server_option
@json_option
def list_uploads(all_users: bool, name: str, as_json: bool) -> None:
    """List your unfinished uploads, also those through S3. A node omits the resumable uploads of other nodes."""
    with report_failures("upload list"):
        uploads = _client(name).uploads(all_users=all_users)
        if as_json:
            for each in uploads:
                print_json(
                    id=each.id,
                    path=each.path,
                    user=each.user,
                    offset=each.offset,
                    length=each.length,
                    expires=utc_time(each.expires_at),
                )
            return
        rows = [
            (
                each.id,
                each.user,
                size_text(each.offset),
                "unknown" if each.length is None else size_text(each.length),
                local_time(each.expires_at),
                each.path or "-",
            )
            for each in uploads
        ]
        click.echo("\n".join(table(("ID", "USER", "RECEIVED", "SIZE", "EXPIRES", "PATH"), rows, right=(2, 3))))


# An ID can start with a hyphen.
@upload.command(
    epilog=STATUS_HELP, context_settings={"ignore_unknown_options": True, "help_option_names": ["--help"]}
)
@click.argument("ids", nargs=-1, required=True, metavar="ID...")
@_server_option
def delete(ids: tuple[str, ...], name: str) -> None:
    """Delete unfinished uploads and their data. Administrators can delete any user's."""
    with report_failures("upload delete") as failures:
        client = _client(name)

        def delete_one(upload_id: str) -> None:
            with hint(NotFound, "'callfs upload list' shows the IDs"):
                client.delete_upload(upload_id)

        list(attempt_all(delete_one, ids, failures.add, label=str, paths=lambda each: [each]))
