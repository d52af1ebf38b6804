"""Background copies through a daemon."""

import json

from tests.support.http import Answer
from tests.support.waiting import eventually

_STATUSES = {"PERMISSION_DENIED": 403, "FILE_NOT_FOUND": 404}


def finished(client, copy_id):
    """Wait until a copy has ended, and return it."""

    def find():
        items = client.request("GET", "/v1/copies").json()["items"]
        return next((each for each in items if each["id"] == copy_id and each["state"] != "running"), None)

    return eventually(find, within_seconds=30)


def copy(client, source, destination, overwrite=False, headers=None):
    """Copy an entry and wait. Return the refusal, or the problems with the status that fits the first one."""
    directory, _, name = destination.rpartition("/")
    order = {"directory": directory or "/", "entries": [{"source": source, "name": name, "overwrite": overwrite}]}
    answer = client.request("POST", "/v1/copies", json.dumps(order).encode(), headers)
    if answer is None or answer.status != 202:
        return answer
    result = finished(client, answer.json()["id"])
    status = 201 if result["state"] == "done" else _STATUSES.get(result["problems"][0]["code"], 409)
    return Answer("", status, "", answer.headers, json.dumps(result["problems"]).encode())
