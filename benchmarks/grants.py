"""Measures how the time of a search or listing depends on the number of a user's grants."""

import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from benchmarks.figures import Figure, Scale, compare, interleave_pair
from benchmarks.servers import daemon
from callfs.client import Client
from tests.support.s3_api import s3_client, s3_settings

_FEW, _MANY = 100, 1000
_FILES = 2

Request = Callable[[], int]
"""A function that reads all pages of a result, and returns the number of shared directories that they show."""


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare a restricted user on two nodes. Beside each shared directory is one that is not shared."""
    with _node(directory / "many", _MANY) as many, _node(directory / "few", _FEW) as few:
        for name in many:
            times = interleave_pair(scale.load_rounds, _timer(many[name], _MANY), _timer(few[name], _FEW))
            yield compare(f"{name} with {_MANY:,} grants, vs. {_FEW}", times, "ms", "fewer")


@contextmanager
def _node(directory: Path, grants: int) -> Iterator[dict[str, Request]]:
    with daemon(directory, s3_settings()) as (node, _), Client(node.origin, node.keys["carol"]) as admin:
        key = admin.add_user("rita", restricted=True).key
        for number in range(grants):
            admin.write(f"/clients/{number:04}-other/file", b"x")
            for file in range(_FILES):
                admin.write(f"/clients/{number:04}/file-{file}", b"x")
            admin.set_grants(f"/clients/{number:04}", {"user:rita": "read"})
        s3_key = admin.create_key(user="rita", s3=True)
        signer = (s3_key.access_key_id or "", s3_key.key or "")
        with Client(node.origin, key) as rita, closing(s3_client(node, signer)) as s3:
            pages = s3.get_paginator("list_objects_v2")
            yield {
                "search": lambda: len(list(rita.find("/clients", name="file-0"))),
                "listing": lambda: len(list(rita.list("/clients"))),
                "recursive listing": lambda: sum(
                    each.is_directory for each in rita.list("/clients", recursive=True)
                ),
                "S3 listing": lambda: sum(
                    each["Key"].endswith("/file-0")
                    for page in pages.paginate(Bucket="clients")
                    for each in page["Contents"]
                ),
            }


def _timer(request: Request, grants: int) -> Callable[[], float]:
    def milliseconds() -> float:
        began = time.perf_counter()
        if (found := request()) != grants:
            raise RuntimeError(f"expected {grants} shared directories, but found {found}")
        return (time.perf_counter() - began) * 1000

    return milliseconds
