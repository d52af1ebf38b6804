"""
The configuration of a restored server: the old settings, with this machine's places for the data.

The service's user wrote the backup, so root writes its files only to the directory of the configuration.
"""

from collections.abc import Collection, Iterator
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Any

from callfs.cli.cluster.data_owner import acting_as_owner
from callfs.cli.cluster.node_files import certificate_files
from callfs.cli.setup import checks, offsite
from callfs.cli.setup.backups import present_store
from callfs.cli.setup.installation import Installation
from callfs.cli.setup.plan import write_file
from callfs.cli.setup.restore.source import Source
from callfs.cli.setup.settings import present_host
from callfs.config.addresses import tcp_address
from callfs.config.display import revealed_value
from callfs.config.files import read_file
from callfs.config.schema import TRIAL
from callfs.config.types import is_file_reference
from callfs.encryption.key_file import load_keyring
from callfs.errors import KeysUnusable
from callfs.offline.generation import CLUSTER, NoBackup, read_identity
from callfs.offline.offsite.repository import KEEP_ALL, Repository
from callfs.offline.reporting import CommandFailed
from callfs.offline.saved_settings import (
    ACME_FILES,
    FILE_SETTINGS,
    MACHINE_SETTINGS,
    OFFSITE_FILES,
    SavedSettings,
    format_recovery_key,
    recovery_key_file,
)
from callfs.runtime.durable_files import make_directories, replace_durably
from callfs.runtime.file_status import exists, is_directory

_LOGS = Path("/var/log/callfs")
_PLACES = (
    "log.audit_path",
    "backend.localfs_root_path",
    "metadata_store.type",
    "metadata_store.sqlite_path",
    "backend.s3_bucket_name",
    "backend.s3_endpoint",
)
_BUCKET_SETTINGS = "backend.s3_"


class RestoredConfiguration:
    """
    The files to write. Creating it validates them, and changes nothing.

    A configuration that has the backup's secrets and a host name stays. It has survived, and is then the newer one,
    or it comes from an interrupted restore and may have been corrected since.

    :param scratch: a private directory for temporary files.
    :param omitted: the full keys of the saved settings that are not restored.
    :param is_bucket_lost: whether the server continues without a bucket.
    :param is_trial: whether the server is a trial. One atomic write sets that and the old settings.
    :ivar files: the content of the files that change, by path, with the configuration last.
    :ivar config: the configuration afterwards. The settings that name new files name a stand-in.
    :ivar repository: the old server's off-site repository, if it is known.
    """

    def __init__(
        self,
        installation: Installation,
        source: Source,
        scratch: Path,
        omitted: Collection[str],
        is_bucket_lost: bool,
        is_trial: bool,
    ) -> None:
        self._installation = installation
        self._omitted = {*omitted, *_peer_settings(source)}
        self._acme: dict[str, bytes] = {}
        self._moved: dict[str, Path] = {}
        self._untrusted: list[str] = []
        self._saved = saved = source.settings
        self.files: dict[Path, bytes] = {}
        self.repository: Repository | None = None
        config, path = installation.config, installation.config_file
        settings: dict[str, Any] = {}
        if saved is not None and not (source.is_configured and present_host(config)):
            _refuse_other_place(saved, installation, source.about.store_id)
            settings, self._acme = self._replace_settings(saved), saved.acme
        if is_bucket_lost:
            settings |= _without_bucket(dict(config.items()) | settings)
        if is_trial or config.server.trial:
            settings[TRIAL] = is_trial or None
        if source.offsite_files and source.remote is None:
            self._add_repository(source.offsite_files, scratch, source.is_configured)
        if not source.shows_rules:
            self._keep_all_snapshots()
        if source.about.instance_id not in (CLUSTER, config.instance_discovery.instance_id):
            settings["instance_discovery.instance_id"] = source.about.instance_id
        if source.keyring.path is not None:
            if not _has_keys(installation.key_file, source):
                self.files[installation.key_file] = source.keyring.path.read_bytes()
            if config.encryption.key_file is None:
                settings["encryption.key_file"] = installation.key_file
        if source.recovery_key is not None:
            self.files[recovery_key_file(path)] = format_recovery_key(source.recovery_key)
        stand_ins = {key: path for key in FILE_SETTINGS if isinstance(settings.get(key), Path)}
        self.config = installation.load_with(settings | stand_ins).config
        if self.config.server.trial != bool(is_trial):
            raise CommandFailed(f"the service's environment sets {TRIAL}; remove it with 'systemctl edit callfs'")
        self.files[path.resolve()] = installation.content_with(settings)
        self.files = {file: new for file, new in self.files.items() if not exists(file) or file.read_bytes() != new}

    def _replace_settings(self, saved: SavedSettings) -> dict[str, Any]:
        tree = read_file(self._installation.config_file).tree
        settings: dict[str, Any] = {f"{section}.{name}": None for section in tree for name in tree[section] or ()}
        for key, value in saved.values.items():
            group, _, name = key.rpartition(".")
            if key in self._omitted:
                continue
            if _refers_to_file(value):  # no backup has this form, and root would read the file
                raise CommandFailed(f"the saved {key} refers to a file, so the backup has been tampered with")
            if key == "log.audit_path" and value and not is_directory(Path(value).parent):
                settings[key] = _LOGS / Path(value).name
            elif "." in group:  # a map in a section, such as auth.oidc
                settings[group] = {**(settings.get(group) or {}), name: value}
            elif key in FILE_SETTINGS and value:
                paths = [self._place(each, saved) for each in saved.listed(key)]
                settings[key] = paths if isinstance(value, list) else paths[0]
            elif value is not None:
                settings[key] = value
        own: tuple[str, ...] = MACHINE_SETTINGS
        if self._installation.config.backend.s3_bucket_name is not None:
            own += (_BUCKET_SETTINGS,)
        return {key: value for key, value in settings.items() if not key.startswith(own)}

    def _place(self, name: str, saved: SavedSettings) -> Path:
        """Return the new path of a file that a setting names."""
        path, directory = Path(name), self._installation.config_file.parent
        if name not in saved.files:
            return path
        own = self._installation.config_file.name, self._installation.key_file.name, "recovery.", "offsite", "."
        is_reserved = path in certificate_files(self._installation.config_file).values()  # for a later conversion
        if path.parent != directory or path.name.startswith(own) or is_reserved:
            if checks.may_access(self._installation.account, "-r", path):
                return path
            path = self._moved.setdefault(name, directory / f"restored-{len(self._moved) + 1}-{path.name}")
        self.files[path] = saved.files[name]
        return path

    def _add_repository(self, saved: dict[str, bytes], scratch: Path, prefers_present: bool) -> None:
        path = self._installation.config_file
        if prefers_present:
            self.repository = offsite.present_repository(path)
        if self.repository is not None:
            return
        files = {name: saved[name] for name in saved.keys() & OFFSITE_FILES}
        for name, content in files.items():
            (scratch / name).write_bytes(content)
        if (repository := offsite.present_repository(scratch / path.name)) is None:
            raise CommandFailed("the saved off-site repository is invalid; name another backup")
        self._untrusted = offsite.untrusted_variables(repository, path)
        if not self._untrusted:
            self.repository = repository = offsite.inherit_keep_all(repository, offsite.present_repository(path))
            self.files |= {path.with_name(name): content for name, content in files.items()}
            self.files[offsite.repository_file(path)] = repository.as_file()

    def _keep_all_snapshots(self) -> None:
        """Prevent guessed rules from expiring snapshots, even if the off-site backups resume only later."""
        path = self._installation.config_file
        repository = self.repository or offsite.present_repository(path)
        if repository is None or repository.keeps_all:
            return
        repository = Repository({**repository.variables, KEEP_ALL: "yes"})
        self.files[offsite.repository_file(path)] = repository.as_file()
        if self.repository is not None:
            self.repository = repository

    def warnings(self) -> Iterator[str]:
        """Yield the ways in which this machine differs from the old one."""
        present = dict(self.config.items())
        for key in _PLACES:
            value = revealed_value(key, present[key])
            if value is not None and self._saved is not None and self._saved.values.get(key, value) != value:
                yield f"{key} was {self._saved.values[key]}, but this machine's {value} is used"
        if self._untrusted:
            yield (
                f"the off-site backups do not resume, because {', '.join(self._untrusted)} cannot be taken from a "
                "backup; afterwards, run 'callfs setup --offsite' with your own copy of the credentials"
            )
        for old, new in self._moved.items():
            yield f"{old} is restored as {new}, where nothing renews it"
        for key in ("server.listen_addr", "sftp.listen_addr", "s3.listen_addr", "metrics.listen_addr"):
            try:
                if present[key] and (address := tcp_address(present[key])):
                    checks.check_port(address, self._installation.service.pid, "change the setting")
            except checks.WrongAnswer as error:
                yield f"the service may not start with the restored {key}: {error}"
        if (bucket := self.config.backend.s3_bucket_name) and self.config.server.trial:
            yield f"the trial reads files from the bucket {bucket}, and refuses uploads that belong there"
        elif bucket:
            yield (
                f"this server takes over the bucket {bucket}; if the old one still runs, both will lose files. If "
                "that bucket is lost, first configure another, or add --bucket-lost"
            )

    def write(self) -> None:
        """Write the files, and keep those that they replace."""
        if (directory := self.config.acme_path) is not None:
            with acting_as_owner(directory):
                for name in self._acme.keys() & ACME_FILES:
                    make_directories(directory)
                    replace_durably(directory / name, self._acme[name])
        for path, content in self.files.items():
            if exists(path):
                names = (path.with_name(f"{path.name}.old-{number}") for number in count(1))
                replace_durably(next(each for each in names if not exists(each)), path.read_bytes())
            write_file(path, content, 0o640, (0, self._installation.account.pw_gid))


def _without_bucket(values: dict[str, Any]) -> dict[str, None]:
    """Return the changes that remove the bucket, and the settings that need one."""
    # A replica is on another backend than its file, so one of them is in the bucket.
    keys = ["backend.tier_below_free", "ha.replication_enabled", "ha.replica_backend", "ha.require_replica_success"]
    keys += [key for key in ("backend.default_backend", "erasure.shard_backend") if values[key] == "s3"]
    return dict.fromkeys([*keys, *(key for key in values if key.startswith(_BUCKET_SETTINGS))])


def _peer_settings(source: Source) -> Iterator[str]:
    """Yield the saved settings that a cluster no longer needs once it is restored onto this one machine."""
    if source.settings is None or source.about.instance_id != CLUSTER:
        return
    yield "instance_discovery.peer_endpoints"
    if source.lacks_public_listener or source.settings.listed("server.cert_file") != source.settings.listed(
        "raft.tls_cert_file"
    ):
        yield "backend.internal_proxy_ca_file"


def _refers_to_file(value: object) -> bool:
    if isinstance(value, dict):
        entries = list(value.values())
        return is_file_reference(value) or _refers_to_file(entries)
    return isinstance(value, list) and any(map(_refers_to_file, value))


def _refuse_other_place(saved: SavedSettings, installation: Installation, store_id: str) -> None:
    """Refuse to restore a backup beside the old data directory, which has survived and is newer."""
    for root in saved.listed("backend.localfs_root_path"):
        with suppress(NoBackup):
            if read_identity(Path(root)).store_id == store_id != present_store(installation.config):
                raise CommandFailed(
                    f"{root} still has this server's data. To keep it, set backend.localfs_root_path and "
                    "metadata_store as they were, and run the command again. Otherwise move it away"
                )


def _has_keys(key_file: Path, source: Source) -> bool:
    with suppress(KeysUnusable):
        load_keyring(key_file).check(source.fingerprints)
        return True
    return False
