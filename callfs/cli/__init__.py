"""
The ``callfs`` command line.

Each command has its own module, which is imported on first use so that ``callfs --version`` does not wait for the
daemon's imports.

- ``setup/``, ``server``, ``serve``, ``config``, ``user``, ``webhook``, ``tls``: set up and run a node
- ``node``, ``policy``, ``redundancy/``, ``replication``, ``erasure``, ``cluster/``: manage a running cluster
- ``cluster_init/``: create a cluster, or convert a server to one
- ``backups/``, ``fsck/``, ``metadata/``: back up, check and migrate the data
- ``encryption/``: manage encryption at rest
- ``importing/``, ``exporting/``: bring ordinary files in and out
- ``recall``: the passes of ``policy recall``
- ``status``, ``doctor``, ``healthcheck``, ``where``: diagnose problems
- ``version``, ``build_stamp``: the build and the libraries of this program
- ``status_report``, ``notifications``: the parts of ``status`` for any server
- ``node_status``, ``node_notifications``: its parts for the local node
- ``light``: refuses what the light wheel cannot do
- ``files/``, ``syncing/``: ``callfs ls``, ``get``, ``put``, ``sync`` and the other file commands, for any server
- ``completion``, ``completers``: shell completion
- ``verbs``, ``quantities``, ``json_report``: the synonyms, units and JSON reports that all commands share
- ``connect``, ``administrator``, ``running_daemon``, ``store_job``: reach a daemon or its metadata store
- ``polling``: repeats a request until its answer is final
- ``options``, ``output``, ``interrupt``: configuration loading, formatting and signals
- ``keys``: ``--key-file``, and the encryption keys of commands that work without a daemon
"""

__lazy_modules__ = ["click.shell_completion", "difflib"]

import difflib
import errno
import os
import sys
from collections.abc import Mapping, Sequence
from importlib import import_module
from pathlib import Path
from typing import Any

import click
from click.shell_completion import CompletionItem

from callfs import __version__
from callfs.cli import files
from callfs.cli.light import has_server, require_server
from callfs.cli.options import USAGE_STATUS, config_option, selected_server, server_option
from callfs.cli.output import os_error_text
from callfs.runtime.imports import frozen_imports

COMMANDS = {
    "server": ("callfs.cli.server", "server", "Run the daemon from an existing configuration (the default)."),
    "config": ("callfs.cli.config", "config", "Validate, show or create the configuration."),
    "metadata": ("callfs.cli.metadata.commands", "metadata", "Migrate the metadata to another store."),
    "cluster": (
        "callfs.cli.cluster_init.command",
        "cluster",
        "Create and manage a cluster: init, join, status, remove.",
    ),
    "node": ("callfs.cli.node", "node", "List, stop, drain and remove nodes."),
    "policy": ("callfs.cli.policy", "policy", "Show or set a directory's retention, quota and storage."),
    "redundancy": ("callfs.cli.redundancy.commands", "redundancy", "Check that files survive the loss of a node."),
    "rebalance": ("callfs.cli.redundancy.rebalance", "rebalance", "Even out the usage of the nodes' disks."),
    "replication": ("callfs.cli.replication", "replication", "Show pending replicas and create missing ones."),
    "erasure": ("callfs.cli.erasure", "erasure", "Check and repair erasure-coded files."),
    "encryption": ("callfs.cli.encryption.commands", "encryption", "Encrypt the disks, the bucket and backups."),
    "backup": ("callfs.cli.backups.backup", "backup", "Back up a running node or cluster, or verify a backup."),
    "restore": ("callfs.cli.backups.restore", "restore", "Restore files, a node or a cluster from a backup."),
    "repair": ("callfs.cli.backups.repair", "repair", "Repair damaged files from the backups."),
    "import": ("callfs.cli.importing.command", "import_command", "Import a directory, a bucket or another server."),
    "export": ("callfs.cli.exporting.command", "export", "Write the files of a stopped node to a directory."),
    "healthcheck": ("callfs.cli.healthcheck", "healthcheck", "Check that the local node is ready."),
    "fsck": ("callfs.cli.fsck.command", "fsck", "Check that metadata and content are consistent."),
    "serve": ("callfs.cli.serve", "serve", "Try CallFS: create a configuration in a new directory and run it."),
    "setup": ("callfs.cli.setup.command", "setup", "Set up the installed service: HTTPS, a password and backups."),
    "user": ("callfs.cli.accounts.user", "user", "Manage users: add, set, rotate, remove, list."),
    "group": ("callfs.cli.accounts.group", "group", "Manage groups: add, remove, list."),
    "key": ("callfs.cli.accounts.key", "key", "Manage API keys with limits: create, list, revoke."),
    "webhook": ("callfs.cli.webhook", "webhook", "Post changes to other services: add, list, test, remove."),
    "where": ("callfs.cli.where", "where", "Show where a file is stored, or which file owns a blob."),
    "status": ("callfs.cli.status", "status", "Check whether the data is safe."),
    "doctor": ("callfs.cli.doctor", "doctor", "Diagnose problems and suggest fixes."),
    "version": ("callfs.cli.version", "version", "Show the version, the build and the libraries."),
    "completion": ("callfs.cli.completion", "completion", "Print a shell completion script."),
    "tls": ("callfs.cli.tls", "tls", "Create a self-signed certificate for HTTPS."),
}
"""The node commands. Each maps to its module, its attribute name in that module, and its summary in the help."""
_PORTABLE = {*files.COMMANDS, "user", "group", "key", "policy", "webhook", "status", "version", "completion"}
"""The commands that need only a login and click. The others need Linux and the server's libraries."""

_EVERYDAY = {
    "Work with files on any server": (
        "login",
        "ls",
        "find",
        "get",
        "put",
        "sync",
        "cp",
        "mv",
        "rm",
        "mkdir",
        "share",
        "grant",
        "trash",
    ),
    "Run a server": (
        "setup",
        "serve",
        "status",
        "user",
        "group",
        "policy",
        "backup",
        "restore",
    ),
}
"""The sections of ``--help``. All other commands are listed only by ``--help-all``."""
_IN_SHORT_HELP = {name for names in _EVERYDAY.values() for name in names}
_SECTIONS = {
    **_EVERYDAY,
    "More file commands": tuple(name for name in files.COMMANDS if name not in _IN_SHORT_HELP),
    "More commands for a node or cluster": tuple(name for name in COMMANDS if name not in _IN_SHORT_HELP),
}
FULL_HELP = "callfs.full_help"
"""The key in :attr:`click.Context.meta` that makes the help list all commands."""
_SYNONYMS = {
    "cp": ("copy",),
    "mv": ("move", "rename"),
    "rm": ("delete", "del", "remove", "rmdir"),
    "ls": ("list", "dir", "stat"),
    "get": ("download", "pull"),
    "put": ("push",),
    "trash restore": ("undelete", "undo", "unrm", "recover"),
    "versions": ("history",),
    "du": ("df", "usage", "quota"),
    "share": ("link", "links"),
    "login --forget": ("logout",),
    "config init": ("init",),
    "server": ("start", "run"),
    "--help": ("help",),
}
"""The names that other tools use for a command."""


def _discard_unwritable_output() -> None:
    """Keep Python from retrying a failed write at exit, which would replace the command's exit status with 120."""
    try:
        if sys.stdout is not None:
            sys.stdout.flush()
    except OSError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def _takes_server(command: click.Command) -> bool:
    return any("--server" in parameter.opts for parameter in command.params)


def _subcommands(command: click.Command) -> dict[str, click.Command]:
    return dict(command.commands) if isinstance(command, click.Group) else {}


def _add_server_option(command: click.Command, is_file_command: bool) -> None:
    """Add ``--server`` to every file command, and to every group whose commands all have it."""
    subcommands = _subcommands(command).values()
    for each in subcommands:
        _add_server_option(each, is_file_command)
    if not _takes_server(command) and subcommands and all(map(_takes_server, subcommands)):
        server_option("Use this server from `callfs login`.")(command)
    elif not _takes_server(command) and is_file_command:
        server_option()(command)


def _add_completers(command: click.Command, name: str) -> None:
    from callfs.cli.completers import add_completers

    add_completers(command, name)
    for subname, each in _subcommands(command).items():
        _add_completers(each, f"{name} {subname}")


def _unavailable(name: str) -> click.Command:
    """Return a substitute for a node command that refuses any arguments. The real one may fail to import."""

    @click.command(name, add_help_option=False, context_settings={"ignore_unknown_options": True})
    @click.argument("arguments", nargs=-1)
    def refuse(arguments: tuple[str, ...]) -> None:
        hint = ""
        if name == "restore":
            from callfs.cli.files.undo import history_hint

            is_path = len(arguments) == 1 and not arguments[0].startswith("-")
            hint = history_hint(arguments[0] if is_path else "")
        if sys.platform == "linux":
            require_server(f"callfs {name}", hint)
        message = f"callfs {name} needs Linux; run it on the server. The file commands work here.\n{hint}"
        click.echo(message.rstrip(), err=True)
        sys.exit(USAGE_STATUS)

    return refuse


class LazyGroup(click.Group):
    """A group whose commands are imported when they are called."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the names of all commands in the order of the help text."""
        return [name for names in _SECTIONS.values() for name in names]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import and return a command, or return ``None`` if it does not exist."""
        found = COMMANDS.get(cmd_name) or files.COMMANDS.get(cmd_name)
        if found is None:
            return None
        if cmd_name not in _PORTABLE and not (sys.platform == "linux" and has_server()):
            return _unavailable(cmd_name)
        module, name, _ = found
        if module not in sys.modules:
            with frozen_imports():
                import_module(module)
        command: click.Command = getattr(import_module(module), name)
        _add_server_option(command, cmd_name in files.COMMANDS)
        return command

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the options. ``--version --verbose`` stands for ``version --verbose``."""
        if set(args) in ({"--version", "--verbose"}, {"--version", "-v"}):
            args = ["version", "--verbose"]
        return super().parse_args(ctx, args)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the command to run, and suggest similar names if it does not exist."""
        name, names = args[0], self.list_commands(ctx)
        if name not in names and not name.startswith("-") and not ctx.resilient_parsing:
            similar = [command for command, synonyms in _SYNONYMS.items() if name in synonyms]
            similar = similar or [command for command in names if sorted(command) == sorted(name.lower())]
            if similar := similar or difflib.get_close_matches(name.lower(), names):
                suggestions = " or ".join(f"'callfs {command}'" for command in similar)
                ctx.fail(f"No such command {name!r}. Did you mean {suggestions}?")
        found = super().resolve_command(ctx, args)
        if ctx.resilient_parsing and found[1] is not None:
            _add_completers(found[1], name)
        return found

    def main(self, *arguments: Any, **options: Any) -> Any:
        """Run the command line, or answer a request of the completion script."""
        if os.environ.get("_CALLFS_COMPLETE") != "line":
            return super().main(*arguments, **options)
        from callfs.cli.completers import add_completers
        from callfs.cli.completion import answer

        add_completers(self, "")
        return answer(self)

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command, and report an error on a file, or a full disk under its output, without a traceback."""
        try:
            return super().invoke(ctx)
        except OSError as error:
            # Click handles broken pipes.
            if error.filename is None and error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            click.echo(f"callfs: {os_error_text(error)}", err=True)
            _discard_unwritable_output()
            sys.exit(1)
        except SystemExit as end:
            if end.code:
                _discard_unwritable_output()
            raise

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        """Complete a command's name without importing them all."""
        if incomplete.startswith("-"):
            return super().shell_complete(ctx, incomplete)
        commands = {**COMMANDS, **files.COMMANDS}
        names = [name for name in commands if name.startswith(incomplete)]
        return [CompletionItem(name, help=commands[name][2]) for name in names]

    def format_help(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the everyday commands, or the whole help if :data:`FULL_HELP` is set."""
        if ctx.meta.get(FULL_HELP):
            super().format_help(ctx, formatter)
            return
        self.format_usage(ctx, formatter)
        self.format_help_text(ctx, formatter)
        _write_sections(_EVERYDAY, formatter)
        formatter.write_paragraph()
        formatter.write_text(
            "`callfs COMMAND --help` explains a command. `callfs --help-all` lists all commands and options."
        )

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List all commands without importing them."""
        _write_sections(_SECTIONS, formatter)


def _write_sections(sections: Mapping[str, Sequence[str]], formatter: click.HelpFormatter) -> None:
    commands = {**COMMANDS, **files.COMMANDS}
    for title, names in sections.items():
        with formatter.section(title):
            formatter.write_dl([(name, commands[name][2]) for name in names])


def _show_full_help(ctx: click.Context, _parameter: click.Parameter, is_given: bool) -> None:
    if is_given and not ctx.resilient_parsing:
        ctx.meta[FULL_HELP] = True
        click.echo(ctx.get_help())
        ctx.exit()


def _is_configured(ctx: click.Context) -> bool:
    """Return whether there is a configuration file or any setting in the environment."""
    from callfs.config.files import find_file

    return find_file(ctx.obj, Path.cwd()) is not None or any(
        name.startswith("CALLFS_") and not name.startswith("CALLFS_CLIENT_") for name in os.environ
    )


_EPILOG = """
Without a command, callfs starts a configured daemon, like `callfs server`. Without -c, the configuration is read
from config.yaml, config.yml or config.json in the working directory, or else from /etc/callfs/config.yaml.
Environment variables such as CALLFS_SERVER__LISTEN_ADDR=:8080 override the file.

Exit status: 0 on success, 1 on failure or if problems were found, 2 on a usage or configuration error.
"""


@click.group(
    cls=LazyGroup,
    invoke_without_command=True,
    epilog=_EPILOG,
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.version_option(__version__, "--version", prog_name="callfs", message="%(prog)s %(version)s")
@config_option
@server_option("Use this server from `callfs login`.")
@click.option(
    "--help-all",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_show_full_help,
    help="List all commands and exit.",
)
@click.pass_context
def main(ctx: click.Context) -> None:
    """
    CallFS: a self-hosted file server.

    To use a server, start with `callfs login URL`. /docs is then a path on the default server, and NAME:/docs is
    one on the server NAME. To try CallFS, run `callfs serve DIR`.
    """
    if ctx.obj is not None and ctx.invoked_subcommand in files.COMMANDS:
        raise click.UsageError(
            "-c applies only to node commands; file commands use the server from `callfs login` or "
            "CALLFS_CLIENT_URL"
        )
    name = ctx.invoked_subcommand or "server"
    command = main.get_command(ctx, name)
    assert command is not None
    if selected_server() and not _takes_server(command):
        raise click.UsageError(
            f"`callfs {name}` cannot use a saved login, so it does not take --server; run it on the node. "
            "`callfs status --server NAME` checks a server from any machine"
        )
    if ctx.invoked_subcommand is None:
        if not (has_server() and _is_configured(ctx)):
            click.echo(f"{ctx.get_help()}\n", err=True)
        ctx.invoke(command)
