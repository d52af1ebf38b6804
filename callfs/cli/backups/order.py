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
    :param periods: the calendar rules, or ``None`` to continue with those of the previous backup.
    """

    directory: Path
    instance_id: str
    keep: int
    periods: Periods | None
    verify_every: int
    include_s3: bool | None
    secrets: SavedSecrets
    keys: Keyring
    settings: SettingsOrder | None
    omits_secrets: bool
    offsite: OffsiteBackup | None = None
    takes_over: bool = False

    def configure(self, builder: UnfinishedBackup, read_copy: Callable[[], Awaitable[Copy]]) -> None:
        """Pass the options on to the builder of the backup."""
        builder.secrets, builder.verify_every, builder.periods = self.secrets, self.verify_every, self.periods
        builder.settings, builder.takes_over = self.settings, self.takes_over
        builder.excludes_s3, builder.read_copy = self.include_s3 is False, read_copy
