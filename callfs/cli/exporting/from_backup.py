"""``callfs restore --path`` and ``--to``: restores files from a backup to a directory or to the running node."""

import heapq
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

import click

from callfs.cli.exporting.backup_source import restore_into_node
from callfs.cli.exporting.command import refuse_overlap, write_tree
from callfs.cli.exporting.services import running_services
from callfs.cli.files.failures import report_failures
from callfs.cli.interrupt import exit_on_signals
from callfs.cli.json_report import record
from callfs.cli.keys import command_keys, keys_as_usage
from callfs.cli.options import config_path, load_configuration
from callfs.cli.store_job import RECORDED_WARNINGS
from callfs.config.schema import Config
from callfs.encryption.keys import Keyring
from callfs.errors import KeysUnusable
from callfs.offline.catalog import open_backup
from callfs.offline.choice import select_backup
from callfs.offline.content import ContentReader
from callfs.offline.generation import (
    CLUSTER,
    OLDER_BACKUP_HINT,
    NoBackup,
    future_date_warnings,
    generations,
    history,
    other_store_warnings,
    read_identity,
    read_manifest,
)
from callfs.offline.keys import confirm_backup, confirm_directory
from callfs.offline.lines import is_ancestor


def restore_path(
    backups: Path, path: str, to: Path | None, overwrite: bool, data_dirs: Sequence[Path], searches: bool
) -> None:
    """
    Restore a path, and exit if anything failed.

    :param backups: a backup, or a directory of backups.
    :param to: the directory to write to, or ``None`` for the running node.
    :param data_dirs: further directories with content.
    :param searches: whether to use an older backup if the newest lacks the path.
    """
    config: Config | None = None
    if to is None or config_path() is not None:
        config = load_configuration(config_path(), warn=False).config
    exit_on_signals("restore")
    with report_failures("restore") as failures, keys_as_usage(), ExitStack() as stack:
        if to is not None:
            refuse_overlap(to, [backups, *data_dirs, *(config.data_paths() if config else ())])
        try:
            generation = _select(backups, config, to is None)
            keys = command_keys(config)
            older, other_lines = _older(backups, generation)
            if searches:
                generation = _search(path, backups, [generation, *older], keys) or generation
            backup_keys = confirm_backup(keys, generation)
        except NoBackup as error:
            raise OSError(str(error)) from error
        for each in data_dirs:
            confirm_directory(keys, each)
        record(backup=str(generation))
        click.echo(f"Restoring {path} from {generation}.")
        try:
            catalog = stack.enter_context(open_backup(generation, backup_keys, path))
        except NoBackup as error:
            raise OSError(f"{error}. {OLDER_BACKUP_HINT}") from error
        if catalog.chain[-1].inode.path != path:
            problem = f"{path} is not in {generation}"
            if not (older or other_lines):
                raise FileNotFoundError(f"{problem}; to use another backup, specify its directory")
            if not searches and (found := _newest_with(path, older, keys)):
                raise FileNotFoundError(
                    f"{problem}. The newest backup that has it is {found}; add --search to use it"
                )
            if found := _newest_with(path, other_lines, keys):
                raise FileNotFoundError(
                    f"{problem}. Only another copy or an abandoned state of this store has it; specify {found}"
                )
            raise FileNotFoundError(f"{problem}, nor in any older backup that could be read")
        # Other nodes are never asked, because their addresses would come from the backup.
        has_bucket = config is not None and config.backend.s3_bucket_name is not None
        services = stack.enter_context(running_services(config, keys)) if config and has_bucket else None
        reader = ContentReader([generation, *data_dirs], services, OLDER_BACKUP_HINT, keys)
        if to is not None:
            write_tree(catalog, reader, to, failures)
        else:
            assert config is not None
            restore_into_node(config, generation, catalog, reader, overwrite, failures)


def _older(backups: Path, selected: Path) -> tuple[list[Path], list[Path]]:
    """Return the other backups of the same store, newest first: those of the same line, and the rest."""
    own, nodes = read_manifest(selected), set()
    for generation in generations(backups):
        with suppress(NoBackup):
            nodes.add(read_manifest(generation).instance_id)
    # Each node numbers its own backups, so only the clock orders those of different nodes.
    series = [reversed(history(backups, node, own.store_id).items()) for node in sorted(nodes)]
    found = [item for item in heapq.merge(*series, key=lambda item: -item[1].at) if item[0] != selected]
    ancestors = [each for each, about in found if is_ancestor(about, own)]
    return ancestors, [each for each, about in found if not is_ancestor(about, own)]


def _search(path: str, backups: Path, candidates: Sequence[Path], keys: Keyring) -> Path | None:
    """Like :func:`_newest_with`, but raise :class:`NoBackup` if an unreadable backup may have a newer version."""
    skipped: list[Path] = []
    found = _newest_with(path, candidates, keys, skipped.append)
    if found is None or found == candidates[0]:
        return found
    for generation in generations(backups):
        try:
            read_manifest(generation)
        except NoBackup:
            if generation.name > found.name:
                skipped.append(generation)
    if skipped:
        raise NoBackup(
            f"nothing was restored, because {', '.join(map(str, skipped))} cannot be read and may have a newer "
            f"{path}. To restore the older one, specify {found}"
        )
    return found


def _newest_with(
    path: str, candidates: Sequence[Path], keys: Keyring, on_skip: Callable[[Path], None] = lambda _: None
) -> Path | None:
    for generation in candidates:
        try:
            with open_backup(generation, confirm_backup(keys, generation), path) as catalog:
                if catalog.chain[-1].inode.path == path:
                    return generation
        except (NoBackup, KeysUnusable, OSError) as error:
            click.echo(f"Warning: {generation} was not searched: {error}", err=True)
            on_skip(generation)
    return None


def _select(backups: Path, config: Config | None, is_for_node: bool) -> Path:
    """
    Return the newest backup of the cluster or of this node, or else of the node that was backed up last.

    :raises NoBackup: there is none, or it could be that of an unrelated server.
    """
    manifests, own_store, now = [], None, time.time_ns() // 1000
    for generation in generations(backups):
        with suppress(NoBackup):
            manifests.append(read_manifest(generation))
    if config is not None and config.backend.localfs_root_path is not None:
        with suppress(NoBackup):
            own_store = read_identity(config.backend.localfs_root_path).store_id
    manifests = [each for each in manifests if each.store_id == own_store] or manifests
    stores = {each.store_id for each in manifests}
    if len(stores) > 1 or (is_for_node and own_store is not None and stores - {own_store}):
        kind = "several metadata stores" if len(stores) > 1 else "another metadata store than this node's"
        raise NoBackup(f"the backups in {backups} are of {kind}; specify the directory of one backup")
    nodes = [CLUSTER, *(each.instance_id for each in manifests if each.instance_id != CLUSTER)]
    own = None if config is None else config.instance_discovery.instance_id
    generation = select_backup(
        backups, own if own and own in nodes else nodes[-1], now, next(iter(stores), None), RECORDED_WARNINGS
    )
    others = other_store_warnings(backups, read_manifest(generation).store_id)
    for warning in (*future_date_warnings(backups, now), *others):
        click.echo(warning, err=True)
    return generation
