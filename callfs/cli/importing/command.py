"""``callfs import``: copies a directory, a bucket or another server into the running node."""

import os
from contextlib import suppress
from typing import Any

import click

from callfs import paths
from callfs.cli.files.excludes import Excludes, check_below_roots, exclude_from_option, given_patterns
from callfs.cli.files.failures import STATUS_HELP, UsageFailure, report_failures
from callfs.cli.files.prompts import read_secret
from callfs.cli.importing import overlap
from callfs.cli.importing.directory import DirectorySource
from callfs.cli.importing.importer import import_tree
from callfs.cli.importing.plan import ImportOptions
from callfs.cli.importing.source import Source, is_local
from callfs.cli.interrupt import exit_on_signals
from callfs.cli.json_report import json_report
from callfs.cli.options import config_option, config_path, load_configuration
from callfs.client.servers import clean_key, trusting
from callfs.config.loader import LoadedConfig
from callfs.config.references import configured_paths
from callfs.errors import InvalidPath
lazy from callfs.cli.importing.bucket import BucketSource
lazy from callfs.cli.importing.server import KEY_VARIABLE, ServerSource, split_url


@click.command("import", epilog=STATUS_HELP)
@config_option
@click.option("--move", is_flag=True, help="Remove each local source file once its copy is durable and verified.")
@click.option("-n", "--dry-run", is_flag=True, help="Show what would be done, and change nothing.")
@click.option(
    "--exclude", metavar="PATTERN", multiple=True, help="Skip entries that match, such as '*.tmp'. Can be repeated."
)
@exclude_from_option
@click.option("--owner", metavar="USER", help="Owner of the new files and directories.")
@click.option(
    "--overwrite",
    "--force",
    is_flag=True,
    help="Also replace files and attributes that this source did not provide.",
)
@click.option("--checksum", is_flag=True, help="Compare the content of all files, and repair damaged copies.")
@click.option("--ca-file", metavar="FILE", help="CA certificate of the source's server.")
@click.option(
    "-j",
    "--jobs",
    type=click.IntRange(1, 64),
    default=4,
    show_default=True,
    help="Number of files to transfer in parallel.",
)
@click.argument("source")
@click.argument("destination")
@json_report()
def import_command(
    source: str,
    destination: str,
    exclude: tuple[str, ...],
    exclude_files: tuple[str, ...],
    ca_file: str | None,
    **options: Any,
) -> None:
    """
    Copy the contents of SOURCE into the directory DESTINATION of the running node.

    \b
    SOURCE is one of:
      a directory or file on this machine
      s3://BUCKET/PREFIX   with the usual AWS_* variables
      https://HOST/PATH    a CallFS server, with its key in CALLFS_IMPORT_API_KEY

    Missing content types are derived from extensions.

    Run the command again to resume an interrupted import, or to copy what has changed. Entries that cannot be
    imported, such as symlinks, are reported and make the command fail.

    A file has changed if its size or modification time differs. Without --overwrite, only an unmodified copy from
    the same source path is replaced, and never one that --move has made. Tags, metadata and headers follow the
    source unless they were changed on the node.

    Local files above 256 KiB are cloned if the file system allows it and the command runs as root or as the
    daemon's user. --move keeps files that are open for writing, and removes emptied subdirectories.

    If none of AWS_ACCESS_KEY_ID, AWS_PROFILE and AWS_ENDPOINT_URL is set, the endpoint and credentials of the
    node's own bucket are used.

    If a proxy adds a prefix to a server's URLs, write the source as https://HOST/PREFIX/v1/files/PATH.
    """
    loaded = load_configuration(config_path(), warn=False)
    with report_failures("import") as failures:
        chosen = ImportOptions(excludes=Excludes(given_patterns(exclude, exclude_files)), **options)
        check_below_roots(chosen.excludes.patterns, [source] if is_local(source) else [])
        opened = _open_source(loaded, source, destination, chosen.move, ca_file)
        exit_on_signals("import")
        import_tree(loaded.config, opened, destination, chosen, failures)


def _open_source(loaded: LoadedConfig, source: str, destination: str, move: bool, ca_file: str | None) -> Source:
    config = loaded.config
    if "://" in destination:
        raise UsageFailure("the destination must be a path in the node's tree such as /photos")
    if is_local(source):
        if ca_file is not None:
            raise UsageFailure("--ca-file applies only if the source is a URL")
        own = overlap.own_paths(config)
        if move:
            own += filter(os.path.isfile, configured_paths(loaded))  # the import cannot move an inaccessible one
        return DirectorySource(source, overlap.check_directory(source, own))
    if move:
        raise UsageFailure("--move applies only to a local source")
    with suppress(InvalidPath):  # the importer reports it
        destination = paths.canonical(destination)
    # These modules take long to import.
    if source.startswith("s3://"):
        bucket = BucketSource(source, config.backend, ca_file)
        overlap.check_server(config, bucket.endpoint, f"/{bucket.bucket}/{bucket.key}".rstrip("/"), destination)
        return bucket
    url, path = split_url(source)
    overlap.check_server(config, url, path, destination)
    key = clean_key(os.environ.get(KEY_VARIABLE) or read_secret(f"API key for {url}"))
    if not key:
        raise UsageFailure(f"set {KEY_VARIABLE} to an API key of {url}")
    return ServerSource(url, path, key, None if ca_file is None else trusting(ca_file))
