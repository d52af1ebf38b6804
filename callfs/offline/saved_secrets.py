"""
The secrets without which restored links, S3 keys, webhooks and second factors do not work. Functions block.

They are saved only on request, because they give a reader of the backup access to the running server. The link
secret and a stored key's digest yield a browser session, and the key secret yields the secrets of all S3 keys.
"""

import os
import stat
import tempfile
from collections import Counter
from contextlib import suppress
from pathlib import Path

import msgspec

from callfs.config.edit import CannotEdit, with_value
from callfs.config.files import read_file, read_text
from callfs.config.loader import LoadedConfig, load
from callfs.config.schema import Config
from callfs.config.sources import ConfigurationError
from callfs.fs.accounts.codes import unseal
from callfs.fs.accounts.s3_keys import derive_secret
from callfs.fs.accounts.signing_keys import derive_signing_key
from callfs.fs.webhooks.signing import fingerprint
from callfs.metadata.accounts import KEYS, USERS, digest_of
from callfs.metadata.export_format import LinkRecord
from callfs.metadata.interfaces import IMetadataStore
from callfs.offline.catalog import Inventory
from callfs.offline.generation import CLUSTER, SECRETS, NoBackup
from callfs.offline.keys import NO_KEYS, BackupKeys
from callfs.offline.reporting import CommandFailed, Reporter
from callfs.offline.saved_settings import read_settings
from callfs.runtime.durable_files import replace_durably
from callfs.runtime.quantities import count_text

_SETTINGS = ("single_use_link_secret", "key_secret")


class SavedSecrets(msgspec.Struct, frozen=True):
    """Some values of the settings with these names in the section ``auth``."""

    single_use_link_secret: tuple[str, ...] = ()
    key_secret: tuple[str, ...] = ()
    link_fingerprints: tuple[str, ...] = ()
    """Identifies the link secrets, even if their values are not saved."""

    def missing_in(self, config: Config) -> dict[str, list[str]]:
        """Return the secrets that a configuration lacks, by the name of the setting."""
        have = msgspec.structs.asdict(secrets_of(config, True))
        missing = {name: [each for each in getattr(self, name) if each not in have[name]] for name in _SETTINGS}
        return {name: values for name, values in missing.items() if values}


def secrets_of(config: Config, includes_values: bool) -> SavedSecrets:
    """Return what a backup saves of the secrets."""
    links, keys = (tuple(each.reveal() for each in getattr(config.auth, name)) for name in _SETTINGS)
    fingerprints = tuple(fingerprint(each.encode()) for each in links)
    return SavedSecrets(links, keys, fingerprints) if includes_values else SavedSecrets((), (), fingerprints)


def omitted_secrets_note(config: Config) -> str:
    """Return the note for a backup that has no secrets."""
    names = " and ".join(f"auth.{name}" for name in _SETTINGS if getattr(config.auth, name))
    return (
        f"The backup omits {names or 'the secrets'}, which links, S3 keys and second factors need. Keep a copy of "
        "the configuration, or see --include-settings."
    )


def read_secrets(generation: Path, keys: BackupKeys) -> SavedSecrets | None:
    """Return the secrets in a backup, or ``None`` if it has none that can be read."""
    try:
        with keys.open(generation / SECRETS) as file:
            saved = msgspec.json.decode(file.read(), type=SavedSecrets)
    except OSError, ValueError, msgspec.DecodeError:
        return None
    with suppress(NoBackup):
        if settings := read_settings(generation, keys.keyring.confirmed.values()):
            links, masters = (tuple(settings.listed(f"auth.{name}")) for name in _SETTINGS)
            return SavedSecrets(links, masters, saved.link_fingerprints)
    return saved


def add_secrets(loaded: LoadedConfig, generation: Path, report: Reporter, keys: BackupKeys = NO_KEYS) -> Config:
    """
    Add a backup's secrets to the configuration file, after its own, and return the resulting configuration.

    :raises CommandFailed: the file cannot be changed.
    """
    saved = read_secrets(generation, keys)
    if saved is None or not (missing := saved.missing_in(loaded.config)):
        return loaded.config
    names = " and ".join(f"auth.{name}" for name in missing)
    try:
        if loaded.path is None:
            raise CannotEdit("there is no configuration file")
        text, auth = read_text(loaded.path), read_file(loaded.path).tree.get("auth") or {}
        for name, values in missing.items():
            own = auth.get(name) or []
            own = own if isinstance(own, list) else [own]
            text = with_value(text, loaded.path.suffix.lower() == ".json", "auth", name, [*own, *values])
        with tempfile.NamedTemporaryFile(dir=loaded.path.parent, suffix=loaded.path.suffix, buffering=0) as trial:
            trial.write(text.encode())
            config = load(Path(trial.name), os.environ, Path.cwd()).config
        if saved.missing_in(config):
            raise CannotEdit("the environment overrides the file")
        status = loaded.path.stat()
        owner = status.st_uid, status.st_gid
        replace_durably(loaded.path.resolve(), text.encode(), stat.S_IMODE(status.st_mode), owner)
    except (OSError, CannotEdit, ConfigurationError) as error:
        by_hand = "" if keys.number else f"add the values in {generation / SECRETS} yourself, "
        raise CommandFailed(
            f"cannot add the backup's {names} to the configuration ({error}). Run the command as root, "
            f"{by_hand}or pass --no-secrets. Nothing was restored"
        ) from error
    report.say(f"Added the backup's {names} to {loaded.path}.")
    return config


def _usable_links(generation: Path, keys: BackupKeys, now: int) -> int:
    links = (each.link for each in Inventory(generation, CLUSTER, keys).records() if isinstance(each, LinkRecord))
    return sum(link.used_at is None and link.expires_at > now for link in links)


async def secret_problems(
    store: IMetadataStore, config: Config, generation: Path, keys: BackupKeys, now: int
) -> list[str]:
    """Return which links, S3 keys and second factors of a restored store do not work with a configuration."""
    problems, saved = [], read_secrets(generation, keys) or SavedSecrets()
    lacks_secret = set(saved.link_fingerprints) - set(secrets_of(config, False).link_fingerprints)
    if lacks_secret and (links := _usable_links(generation, keys, now)):
        place = (
            "'callfs restore --secrets' takes from the backup"
            if keys.keyring.confirmed
            else f"is in {generation / SECRETS}"
        )
        problems.append(
            f"{count_text(links, 'link')} may not work until you add the original auth.single_use_link_secret"
            + (f", which {place}" if saved.single_use_link_secret else "")
        )
    masters, broken = [each.reveal().encode() for each in config.auth.key_secret], Counter[str]()
    async for key in KEYS.read_all(store):
        kind, derive = ("signing key", derive_signing_key) if key.value.is_signing else ("S3 key", derive_secret)
        digests = {digest_of(derive(master, key.name)) for master in masters}
        if (key.value.is_s3 or key.value.is_signing) and digests.isdisjoint(key.value.digests):
            broken[kind] += 1
    for kind, count in sorted(broken.items()):
        problems.append(f"{count_text(count, kind)} will not work until you add the original auth.key_secret")
    masters += [each.reveal().encode() for each in config.auth.single_use_link_secret]
    unreadable = 0
    async for user in USERS.read_all(store):
        factor = user.value.second_factor
        unreadable += factor is not None and unseal(masters, user.value.id, factor.sealed_secret) is None
    if unreadable:
        problems.append(
            f"{count_text(unreadable, 'second factor')} will accept only recovery codes until you add the original "
            "auth.key_secret and auth.single_use_link_secret"
        )
    return problems
