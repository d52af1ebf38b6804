"""The export of files, and the restore of one path."""

import pytest

from tests.support.manual import block

pytestmark = pytest.mark.full


def test_export(node):
    client = node.client()
    client.stored("/projects/plan.txt", b"plan")
    node.run("install -d -o callfs /backup; runuser -u callfs -- callfs backup -c /etc/callfs/config.yaml /backup")
    client.delete("/projects", "recursive=true")
    node.run(block("backup", "--path /projects"))
    node.run(block("import-export", "callfs export"))
    node.run(block("import-export", "callfs restore"))
    assert node.read("/srv/export/projects/plan.txt") == node.read("/srv/projects/plan.txt") == "plan"
