"""Waits for a node's background jobs. A node is ready as soon as they have started, before their first runs end."""

import re
from contextlib import closing

from tests.support.waiting import eventually_empty

_FINISHED = re.compile(r'^callfs_job_last_finished_timestamp_seconds\{name="(\w+)"\} (\S+)$', re.MULTILINE)


def wait_until_checked(node):
    """
    Wait until all running nodes have reported the check of their disks, and all files have been examined.

    Until then, the status commands report an incomplete assessment, and a node's content does not count.
    """
    headers = {"Authorization": f"Bearer {node.internal_secret}", "Content-Type": "application/json"}

    def gaps():
        with closing(node.client(None)) as client:
            response = client.request("POST", "/v1/internal/redundancy/status", b"{}", headers)
        assert response.status == 200, response.body
        return response.json()["incomplete"]

    eventually_empty(gaps, what="the reasons for an incomplete assessment")


def wait_for_jobs(node, *names, since=0.0):
    """Wait until each job has finished a run in this process, after the Unix time ``since`` if that is given."""

    def unfinished():
        with closing(node.client()) as client:
            finished = dict(_FINISHED.findall(client.request("GET", "/metrics").body.decode()))
        return [name for name in names if float(finished.get(name, 0)) <= since]

    eventually_empty(unfinished, what="the unfinished jobs")
