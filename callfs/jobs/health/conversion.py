"""The check for an interrupted ``callfs cluster init --convert``. Everything in this module blocks."""

import fcntl
import os
from pathlib import Path

from callfs.runtime.file_status import exists
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, warning


def conversion_record(config_file: Path) -> Path:
    """Return the file that exists from the first change of ``init --convert`` until it is finished or undone."""
    return config_file.with_name(".unfinished-conversion")


def check_conversion(config_file: Path | None) -> list[Finding]:
    """Return a finding if a conversion has begun, and no command is working on it."""
    if config_file is None or not exists(conversion_record(config_file)) or _is_running(config_file):
        return []
    text = "the conversion to a cluster is unfinished, so the scheduled backup may not cover the cluster"
    step = "run callfs cluster init --convert again, as root"
    return [warning(Code.CONVERSION_UNFINISHED, about(Kind.CONFIGURATION), text, step)]


def _is_running(config_file: Path) -> bool:
    """Return whether a conversion holds its lock on the configuration's directory."""
    try:
        descriptor = os.open(config_file.parent, os.O_RDONLY)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
        finally:
            os.close(descriptor)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False
