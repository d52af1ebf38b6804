"""Opens the service's sandbox for data on a separate disk, and checks that the service can write there."""

from pathlib import Path

from callfs.cli.setup import systemd
from callfs.cli.setup.installation import Installation, local_client
from callfs.config.schema import Config
from callfs.offline.reporting import CommandFailed
from callfs.runtime.file_status import exists
from callfs.storage.finding_codes import Code

DROP_IN = Path(f"/etc/systemd/system/{systemd.SERVICE}.d/data.conf")
_STATE_DIRECTORY = Path("/var/lib/callfs")
_WRITES_FAIL = (Code.DIRECTORY_SANDBOXED, Code.DIRECTORY_DENIED, Code.DISK_WRITE_FAILED, Code.DISK_FULL)


def separate_directories(installation: Installation) -> list[Path]:
    """Return the real paths of the data directories that the packaged unit cannot write to."""
    resolved = dict.fromkeys(each.resolve() for each in installation.data_directories)
    return [each for each in resolved if not each.is_relative_to(_STATE_DIRECTORY.resolve())]


def changed_drop_in(installation: Installation) -> bytes | None:
    """Return the new content of :data:`DROP_IN`, or ``None`` if it needs no change."""
    directories = separate_directories(installation)
    content = systemd.data_drop_in_text(directories).encode()
    if exists(DROP_IN):
        return None if DROP_IN.read_bytes() == content else content
    return content if directories else None


def require_writable(config: Config) -> None:
    """Raise :class:`CommandFailed` if a test write of the running service fails."""
    with local_client(config) as client:
        findings = client.status()["findings"]
    for finding in findings:
        if finding.get("code") in {each.value for each in _WRITES_FAIL}:
            raise CommandFailed(
                f"the service has started, but cannot store files ({finding['subject']}: {finding['text']}). Next "
                f"step: {finding['next_step']}. Then run the same command again"
            )
