"""The options of one run of ``callfs backup``."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path

from callfs.cli.backups.offsite import OffsiteBackup
from callfs.encryption.keys import Keyring
from callfs.offline.backup.unfinished import UnfinishedBackup
from callfs.offline.continuity import Copy
from callfs.offline.generation import (
    Periods,
)
from callfs.offline.saved_secrets import SavedSecrets
from callfs.offline.saved_settings import SettingsOrder


@dataclass(frozen=True)
class Order:
    """
    The options of one backup.

    :param instance_id: this node, or :data:`callfs.offline.generation.CLUSTER`.
    :param include_s3: the option for the content that is only in S3, or ``None``.
    :param all_nodes: the option for the content on other nodes, or ``None``.
    :param has_own_rules: whether a --keep option was given.
    :param saves_s3: whether the backup tries to save the content that is only in S3.
    :param undecided: see :mod:`callfs.cli.backups.planning`.
    :param has_other_disks: whether other nodes with a disk are registered.
    :param is_stand_in: whether this backup of a node replaces an impossible one of the cluster.
    """

    directory: Path
    instance_id: str
    keep: int
    periods: Periods
    verify_every: int
    include_s3: bool | None
    secrets: SavedSecrets
    keys: Keyring
    settings: SettingsOrder | None
    omits_secrets: bool
    offsite: OffsiteBackup | None = None
    takes_over: bool = False
    all_nodes: bool | None = None
    has_own_rules: bool = True
    saves_s3: bool = False
    undecided: frozenset[str] = frozenset()
    has_other_disks: bool = False
    is_stand_in: bool = False

    def configure(self, builder: UnfinishedBackup, read_copy: Callable[[], Awaitable[Copy]]) -> None:
        """Pass the options on to the builder of the backup."""
        builder.secrets, builder.verify_every, builder.periods = self.secrets, self.verify_every, self.periods
        builder.settings, builder.takes_over = self.settings, self.takes_over
        builder.keep, builder.undecided, builder.is_stand_in = self.keep, self.undecided, self.is_stand_in
        builder.excludes_s3, builder.read_copy = self.include_s3 is False, read_copy
