"""The export of files, and the restore of one path."""

import pytest

from tests.support.manual import block

pytestmark = pytest.mark.full


def test_export(server):
    client = server.client()
    client.stored("/projects/plan.txt", b"plan")
    server.run("systemctl start callfs-backup")
    client.delete("/projects", "recursive=true")
    server.run(block("backup", "--path /projects"))
    server.run(block("import-export", "callfs export"))
    server.run(block("import-export", "callfs restore"))
    assert server.read("/srv/export/projects/plan.txt") == server.read("/srv/projects/plan.txt") == "plan"
