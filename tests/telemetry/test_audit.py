"""The audit log on a disk that fills up."""

import errno
import json
import os
from contextlib import closing
from unittest import mock

from twisted.logger import capturedLogs

from callfs.telemetry.audit import AuditLog
from callfs.telemetry.log import ACCESS_EVENT, IS_AUDITED


def test_truncated_record_is_reported_and_does_not_damage_the_next(tmp_path):
    path, write = tmp_path / "audit.log", os.write

    def write_until_full(fd, data):
        if path.stat().st_size:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return write(fd, data[:10])

    with closing(AuditLog(path, str)) as audit, capturedLogs() as events:
        with mock.patch.object(os, "write", write_until_full):
            audit({"event": ACCESS_EVENT, "log_time": 0, "path": "/lost", IS_AUDITED: True})
        audit({"event": ACCESS_EVENT, "log_time": 0, "path": "/next", IS_AUDITED: True})
    assert [event["event"] for event in events] == ["audit_failed"]
    assert json.loads(path.read_text().splitlines()[-1])["path"] == "/next"
