"""The bucket of a recorded store. A separate CallFS daemon serves it, so the tests need only Python."""

import base64
import json
from contextlib import closing, contextmanager

from tests.support.daemon import Daemon
from tests.support.s3_api import s3_client, s3_endpoint, s3_settings

_NAME = "content"


class Bucket:
    """
    A bucket whose objects can be saved in a file.

    :ivar settings: the configuration with which a node uses it.
    """

    def __init__(self, daemon, s3):
        self._s3 = s3
        self.settings = {
            "backend": {
                "s3_bucket_name": _NAME,
                "s3_key_prefix": "store/",
                "s3_endpoint": s3_endpoint(daemon),
                "s3_addressing": "path",
                "s3_access_key": "alice",
                "s3_secret_key": daemon.keys["alice"],
            }
        }

    def save(self, path):
        """Write all objects to a file."""
        objects = {}
        for item in self._s3.list_objects_v2(Bucket=_NAME)["Contents"]:
            response = self._s3.get_object(Bucket=_NAME, Key=item["Key"])
            content = base64.b64encode(response["Body"].read()).decode()
            objects[item["Key"]] = {"content": content, "metadata": response["Metadata"]}
        path.write_text(json.dumps(objects, indent=1) + "\n")

    def load(self, path):
        """Upload the objects that :meth:`save` wrote."""
        for key, each in json.loads(path.read_text()).items():
            self._s3.put_object(
                Bucket=_NAME, Key=key, Body=base64.b64decode(each["content"]), Metadata=each["metadata"]
            )


@contextmanager
def running_bucket(directory):
    """Yield an empty bucket, whose server keeps its data in a new directory."""
    directory.mkdir()
    with closing(Daemon(directory, s3_settings())) as daemon, closing(s3_client(daemon.start())) as s3:
        s3.create_bucket(Bucket=_NAME)
        yield Bucket(daemon, s3)
