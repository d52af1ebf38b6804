"""The off-site repository in ``callfs setup``: its credentials, its creation, and a download from it."""

import os
import pwd
import re
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from pathlib import Path

import click

from callfs.cli.setup import checks
from callfs.cli.setup.backups import receiving
from callfs.cli.setup.checks import WrongAnswer
from callfs.config.schema import Config
from callfs.encryption.keys import Keyring
from callfs.jobs.health.offsite import read_record, record_path
from callfs.offline.generation import name_for
from callfs.offline.offsite import transfer
from callfs.offline.offsite.download import fetch, fetch_description, noting_damage
from callfs.offline.offsite.repository import (
    ADDRESS,
    CA_FILE,
    COPIED_FILES,
    KEEP_ALL,
    PASSWORD,
    PASSWORD_FILE,
    Repository,
    has_backend,
    read_variables,
    with_files_beside,
)
from callfs.offline.offsite.restic import Restic
from callfs.offline.offsite.snapshots import Snapshot, select_snapshot, series_of
from callfs.offline.reporting import CommandFailed, Reporter
from callfs.runtime import file_status
from callfs.runtime.durable_files import replace_durably

_PROBE_SECONDS = 90
REPOSITORY_ENTRIES = ("config", "data", "index", "keys", "locks", "snapshots")
_PREFIXES = {
    "s3": ("AWS_",),
    "b2": ("B2_",),
    "azure": ("AZURE_",),
    "gs": ("GOOGLE_",),
    "swift": ("OS_", "ST_"),
    "rest": ("RESTIC_REST_",),
    "rclone": ("RCLONE_",),
}
"""The variables that are taken from the environment, by backend."""
_ASKED = {
    "s3": ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"),
    "b2": ("B2_ACCOUNT_ID", "B2_ACCOUNT_KEY"),
    "azure": ("AZURE_ACCOUNT_NAME", "AZURE_ACCOUNT_KEY"),
}
"""The usual name and secret, by backend."""


def repository_file(config_file: Path) -> Path:
    """Return the file that describes the repository to ``callfs backup --offsite``."""
    return config_file.with_name("offsite.env")


def present_repository(config_file: Path) -> Repository | None:
    """Return the repository that an earlier run has saved, if any."""
    with suppress(CommandFailed):
        return Repository.read(repository_file(config_file))
    return None


def untrusted_variables(repository: Repository, config_file: Path) -> list[str]:
    """Return the variables with which a forged backup could make root run a program, or read another file."""

    def is_harmless(name: str, value: str) -> bool:
        if name in COPIED_FILES:
            return value in ("", str(config_file.with_name(COPIED_FILES[name])))
        if name in (ADDRESS, PASSWORD, KEEP_ALL, "RESTIC_COMPRESSION", "RESTIC_PACK_SIZE"):
            return True
        is_credential = any(name.startswith(each) for backend, each in _PREFIXES.items() if backend != "rclone")
        return is_credential and not name.endswith(("_FILE", "_PATH"))

    return [name for name, value in repository.variables.items() if not is_harmless(name, value)]


def is_repository(text: str) -> bool:
    """Return whether the source of a restore is a restic repository, rather than a directory of backups."""
    if has_backend(text) and not os.path.isdir(text):
        return True
    return all(file_status.exists(f"{text}/{name}") for name in ("config", "keys", "snapshots"))


def ask_repository(
    address: str, credentials_file: str | None, present: Repository | None = None, *, is_restore: bool = False
) -> Repository:
    """
    Return a repository with its password and credentials. Nothing is contacted.

    They come from the file if there is one. Otherwise they come from the environment, from ``present`` if it has
    the same address, and then from the terminal.

    :raises WrongAnswer: something is wrong or missing.
    """
    address = address.strip()
    if not address or (":" in address.partition("/")[0] and not has_backend(address)):
        raise WrongAnswer(
            "that is not the address of a restic repository; use one like s3:https://HOST/BUCKET or "
            "sftp:USER@HOST:PATH"
        )
    if (directory := Repository({ADDRESS: address}).directory) is not None:
        address = os.path.realpath(directory.expanduser())
    backend = address.partition(":")[0]
    if credentials_file is not None:
        with _wrong_answer():
            variables = _with_password(read_variables(Path(credentials_file).expanduser()))
        variables = with_files_beside(variables, Path(credentials_file).expanduser())
    else:
        prefixes = (PASSWORD, CA_FILE, *_PREFIXES.get(backend, ()))
        variables = _with_password({name: text for name, text in os.environ.items() if name.startswith(prefixes)})
        if present is not None and present.variables[ADDRESS] == address:
            variables = {**present.variables, **variables}
        elif backend in _ASKED:
            name, secret = _ASKED[backend]
            variables[name] = variables.get(name) or _ask(name, name, is_secret=False).strip()
            variables[secret] = variables.get(secret) or _ask(secret, secret).strip()
    if not any(text for name, text in variables.items() if name.startswith(PASSWORD)):
        variables[PASSWORD] = _ask("Password of the repository", PASSWORD, repeats=not is_restore)
    variables[ADDRESS] = address
    for name, text in variables.items():
        if not text.isprintable():
            raise WrongAnswer(f"{name} has a control character or is not UTF-8")
        if name in COPIED_FILES and text:
            variables[name] = os.path.abspath(text)
            if not file_status.is_file(text):
                raise WrongAnswer(f"{text}, which {name} names, does not exist or is not a file")
    return inherit_keep_all(Repository(variables), present)


def inherit_keep_all(repository: Repository, present: Repository | None) -> Repository:
    """Return a repository that still keeps all snapshots if ``present`` is the same one and does so."""
    if present is not None and present.keeps_all and _location(present) == _location(repository):
        return keeping_all(repository)
    return repository


def keeping_all(repository: Repository) -> Repository:
    """Return a repository that keeps all snapshots, unless its variables explicitly say otherwise."""
    return Repository({KEEP_ALL: "yes", **repository.variables})


def _location(repository: Repository) -> str:
    if repository.directory is not None:
        return os.path.realpath(repository.directory)
    return re.sub(r"(?<=://)[^/]*@", "", repository.variables[ADDRESS]).rstrip("/")  # without the credentials


def _with_password(variables: dict[str, str]) -> dict[str, str]:
    """Replace a password file with its content, because the service may be unable to read it."""
    if path := variables.pop(PASSWORD_FILE, None):
        try:
            variables[PASSWORD] = Path(path).read_text("utf-8-sig").strip()
        except OSError, UnicodeError:
            raise WrongAnswer(f"{path}, which {PASSWORD_FILE} names, is unreadable or is not UTF-8 text") from None
    return variables


def _ask(question: str, name: str, *, is_secret: bool = True, repeats: bool = False) -> str:
    if not sys.stdin.isatty():
        raise WrongAnswer(f"there is no terminal to ask on; set {name} in the file of --offsite-credentials")
    return str(click.prompt(question, hide_input=is_secret, confirmation_prompt=repeats, err=True))


@contextmanager
def _wrong_answer(context: str = "") -> Iterator[None]:
    try:
        yield
    except CommandFailed as error:
        raise WrongAnswer(f"{context}{error}") from None


def check_repository(repository: Repository, account: pwd.struct_passwd, data_directories: list[Path]) -> bool:
    """
    Check that the service's user can open a repository, and return whether it exists. Nothing is changed.

    :raises WrongAnswer: restic is missing, the repository is unreachable, or a password is wrong.
    """
    if (directory := repository.directory) is not None:
        checks.check_backup_directory(directory, account, data_directories)
        if not checks.may_access(account, "-w", directory):
            raise WrongAnswer(f"create {directory} first, with 'install -d -o {account.pw_name} {directory}'")
    with _wrong_answer(f"cannot use {repository}: "), _as_service(repository, account) as restic:
        return restic.exists()


@contextmanager
def _as_service(repository: Repository, account: pwd.struct_passwd) -> Iterator[Restic]:
    with tempfile.TemporaryDirectory(prefix="callfs-setup-", dir="/run") as directory:
        os.chmod(directory, 0o711)  # noqa: S103  # nosec B103
        readable, files = _with_copies(repository, Path(directory))
        _write(files, account)
        yield Restic(readable, account=account, seconds=_PROBE_SECONDS, is_probe=True)


def _with_copies(repository: Repository, directory: Path) -> tuple[Repository, dict[Path, bytes]]:
    """Return a repository that refers to copies of its files in a directory, and the content of those."""
    variables, files = dict(repository.variables), {}
    for name, copy in COPIED_FILES.items():
        if variables.get(name):
            files[directory / copy] = Path(variables[name]).read_bytes()
            variables[name] = str(directory / copy)
    return Repository(variables), files


def _write(files: dict[Path, bytes], account: pwd.struct_passwd) -> None:
    for path, content in files.items():
        replace_durably(path, content, 0o640, (0, account.pw_gid))


def changes(
    repository: Repository, exists: bool, config_file: Path, account: pwd.struct_passwd
) -> Iterator[tuple[str, Callable[[], None]]]:
    """Yield the text and the action of each step that a repository needs before the first backup."""

    def create() -> None:
        with _as_service(repository, account) as restic:
            restic.run("init")

    if not exists:
        yield f"Create the restic repository {repository}", create
    path, present = repository_file(config_file), present_repository(config_file)
    saved, files = _with_copies(repository, path.parent)
    if present is not None and present.variables[ADDRESS] != saved.variables[ADDRESS]:
        # This may be the only copy of the password for the backups so far.
        old = next(
            each for number in count(1) if not file_status.exists(each := path.with_suffix(f".env.{number}"))
        )
        yield f"Keep the password of {present} in {old}", partial(replace_durably, old, path.read_bytes())
    if saved != present or any(not file_status.exists(each) or each.read_bytes() != files[each] for each in files):
        text = f"Save the password and the credentials of {repository} in {path}"
        yield text, partial(_write, {**files, path: saved.as_file()}, account)


def has_backup(repository: Repository, config: Config, config_file: Path) -> bool:
    """Return whether the node's latest backup to a repository succeeded."""
    record = read_record(record_path(config, repository_file(config_file)))
    return record is not None and record.repository == str(repository) and bool(record.at) and not record.failure


def is_deferred(config: Config, config_file: Path) -> bool:
    """Return whether the node has been restored, and has not tried to send a backup since."""
    record = read_record(record_path(config, repository_file(config_file)))
    return record is not None and record.is_deferred


def forget(config: Config, config_file: Path) -> None:
    """Remove the off-site backup from the status. The repository and the file with its password stay."""
    if (path := record_path(config, repository_file(config_file))) is not None:
        path.unlink(missing_ok=True)


def summary(repository: Repository, config: Config, config_file: Path) -> Iterator[str]:
    """Yield the closing lines about a repository."""
    yield f"Each backup is also sent to {repository}."
    if is_deferred(config, config_file):
        yield "The next nightly backup takes over that repository. To start it now: systemctl start callfs-backup"
        yield "If the old server still uses it, run 'callfs setup --no-offsite' before then."
    elif not has_backup(repository, config, config_file):
        yield "The first off-site backup is outstanding. 'callfs status' will show its result."
    yield f"Keep a copy of {repository_file(config_file)} away from this machine, such as in a password manager."
    yield "Without the password and the credentials in it, nobody can restore the off-site backup."
    for name, copy in COPIED_FILES.items():
        if repository.variables.get(name):
            yield f"Keep {config_file.with_name(copy)} beside that copy."
    if repository.variables[ADDRESS].startswith(("sftp:", "rclone:")):
        yield "Also keep .ssh or .config/rclone from the home of the service's user. No backup has them."
        yield "Before a restore, install them for both root and that user."


def find_snapshot(repository: Repository, wanted: str | None, report: Reporter) -> Snapshot:
    """
    Return the snapshot to restore, and warn of those that it passes over. Nothing is changed.

    :raises WrongAnswer: the repository cannot be opened, or has no such snapshot.
    """
    with _wrong_answer(f"cannot restore from {repository}: "):
        restic = Restic(repository, seconds=_PROBE_SECONDS, is_probe=True)
        snapshots = transfer.list_for_restore(restic, wanted, report)
        return select_snapshot(snapshots, wanted, None, report)


def snapshots_like(repository: Repository, snapshot: Snapshot) -> list[Snapshot]:
    """Return all snapshots of the server that made one, oldest first."""
    return series_of(snapshot.about, transfer.list_snapshots(Restic(repository, seconds=_PROBE_SECONDS)))


def earlier_snapshot(repository: Repository, snapshot: Snapshot) -> Snapshot | None:
    """Return the same server's latest snapshot before another that lacked no content when it was sent."""
    series = snapshots_like(repository, snapshot)
    earlier = [each for each in series if each.is_complete and each.about.sequence < snapshot.about.sequence]
    return earlier[-1] if earlier else None


def download_description(repository: Repository, snapshot: Snapshot, directory: Path) -> None:
    """See :func:`callfs.offline.offsite.download.fetch_description`."""
    fetch_description(Restic(repository), snapshot, directory)


def download(repository: Repository, snapshot: Snapshot, directory: Path, keys: Keyring, report: Reporter) -> Path:
    """See :func:`callfs.offline.offsite.download.fetch`. The files keep the user ID that they had."""
    report.say(f"Downloading the snapshot {snapshot} to {directory}...")
    name = name_for(snapshot.about.at)
    if file_status.exists(directory / name):
        raise CommandFailed(f"{directory / name} already exists; restore that backup, or move it away")
    with tempfile.TemporaryDirectory(prefix="callfs-restic-") as cache, receiving(directory, name) as place:
        restic = Restic(repository, cache=Path(cache))
        with noting_damage(restic, directory, report):
            fetch(restic, snapshot, place, keys, report)
    return directory / name
