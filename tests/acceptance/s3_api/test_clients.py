"""Real clients with their default settings. The tests run the blocks of ``docs/use/clients.rst`` as printed."""

import os
import random
import shutil
import ssl
import subprocess
import sys
import urllib.request

import pytest

from tests.support.manual import block
from tests.support.s3_api import s3_client, s3_endpoint

MIB = 1 << 20
LARGE = random.Random(0).randbytes(17 * MIB)
"""Larger than the threshold for multipart uploads of all clients but rclone."""
NAMES = ("a-b", "a.b", "a/1", "a/b/2", "a0", "2026/x y+z%20&=.jpg", "2026/\u00e9\u4e2d", "empty")

RESTIC = """
export RESTIC_REPOSITORY="s3:$S3_ENDPOINT/backups" RESTIC_PASSWORD='choose a long password'
restic init
restic backup photos
restic backup photos/2026
restic forget --group-by host --keep-last 1
restic prune
restic check --read-data
restic restore latest --target restored
"""

S3CMD = """
cat > ~/.s3cfg <<EOF
[default]
host_base = ${S3_ENDPOINT#*://}
host_bucket = ${S3_ENDPOINT#*://}
use_https = False
EOF
s3cmd mb s3://archive
s3cmd sync --delete-removed photos/ s3://archive/photos/
s3cmd sync s3://archive/photos/ restored/
"""

PYARROW = """
import os

import pyarrow as pa
import pyarrow.dataset as ds
from pyarrow.fs import S3FileSystem

s3 = S3FileSystem(endpoint_override=os.environ["S3_ENDPOINT"], allow_bucket_creation=True)
s3.create_dir("lake")
sales = pa.table({"year": [2025, 2026, 2026], "amount": [10, 20, 30]})
ds.write_dataset(sales, "lake/sales", filesystem=s3, format="parquet",
                 partitioning=["year"], partitioning_flavor="hive", existing_data_behavior="delete_matching")
stored = ds.dataset("lake/sales", filesystem=s3, partitioning="hive")
print(stored.to_table(filter=ds.field("year") == 2026).to_pydict())
"""


class Shell:
    """A home directory with some photos, and an environment that has nothing but the page's variables."""

    def __init__(self, daemon, home):
        self.home, self.daemon = home, daemon
        self.photos = home / "photos"
        for name in NAMES:
            (self.photos / name).parent.mkdir(parents=True, exist_ok=True)
            (self.photos / name).write_text("" if name == "empty" else name)
        (self.photos / "large").write_bytes(LARGE)
        self.backdate()

    def backdate(self):
        """S3 times have whole seconds, so a file that was uploaded in its first second would look newer."""
        for path in self.photos.rglob("*"):
            os.utime(path, (1.5e9, 1.5e9))

    def run(self, script, needs=None):
        if needs is not None:
            assert shutil.which(needs), f"{needs} is missing; run 'make test-full' or install its Debian package"
        environment = {"PATH": os.environ["PATH"], "HOME": str(self.home), "LANG": "C.UTF-8"}
        environment["AWS_EC2_METADATA_DISABLED"] = "true"
        if self.daemon.secure:
            environment["AWS_CA_BUNDLE"] = str(self.daemon.cert_path)
        own = f"S3_ENDPOINT={s3_endpoint(self.daemon)} AWS_SECRET_ACCESS_KEY={self.daemon.keys['alice']}"
        command = [
            "bash",
            "-ec",
            f"{block('clients', 'export S3_ENDPOINT')}{own} AWS_ACCESS_KEY_ID=alice\n{script}",
        ]
        done = subprocess.run(
            command, cwd=self.home, env=environment, capture_output=True, text=True, timeout=40, check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr

    def python(self, source):
        (self.home / "example.py").write_text(source)
        return self.run(f"{sys.executable} example.py")

    def change_photos(self):
        shutil.rmtree(self.photos / "a")
        (self.photos / "a.b").write_text("changed")
        (self.photos / "a1").write_text("new")

    def assert_stored(self, bucket):
        listed = s3_client(self.daemon).list_objects_v2(Bucket=bucket)["Contents"]
        local = [each for each in self.photos.rglob("*") if each.is_file()]
        expected = sorted((str(each.relative_to(self.home)), each.stat().st_size) for each in local)
        assert [(each["Key"], each["Size"]) for each in listed] == expected


@pytest.fixture
def shell(daemon, tmp_path):
    return Shell(daemon, tmp_path)


@pytest.mark.parametrize("fixture", ["daemon", "tls_daemon"])
def test_boto3(fixture, request, tmp_path):
    shell = Shell(request.getfixturevalue(fixture), tmp_path)
    (tmp_path / "film.mp4").write_bytes(LARGE)
    url = shell.python(block("clients", "import boto3")).strip()
    assert (tmp_path / "copy.mp4").read_bytes() == LARGE
    context = ssl.create_default_context(cafile=shell.daemon.cert_path) if shell.daemon.secure else None
    opener = urllib.request.build_opener(
        urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
    )
    with opener.open(url) as response:
        assert response.read() == LARGE


@pytest.mark.full
@pytest.mark.parametrize("fixture", ["daemon", "tls_daemon"])
def test_aws_cli(fixture, request, tmp_path):
    shell = Shell(request.getfixturevalue(fixture), tmp_path)
    script = block("clients", "aws --endpoint-url")
    shell.run(script + "diff -r photos restored", needs="aws")
    shell.change_photos()
    output = shell.run(script)
    assert (output.count("upload: "), output.count("delete: ")) == (2, 4)
    shell.assert_stored("site")


@pytest.mark.tools
def test_rclone(shell):
    script = "export RCLONE_VERBOSE=1\n" + block("clients", "rclone check")
    assert shell.run(script, needs="rclone").count("Copied (") == len(NAMES) + 1
    shell.change_photos()
    os.utime(shell.photos / "a0", (1e9, 1e9))
    output = shell.run(script)
    assert (output.count("Copied ("), output.count("Updated modification time")) == (2, 1)
    assert "could not be checked" not in output
    shell.assert_stored("albums")


@pytest.mark.full
def test_restic(shell):
    output = shell.run(RESTIC + "diff -r photos/2026 restored/photos/2026", "restic")
    assert "no errors were found" in output
    listed = s3_client(shell.daemon).list_objects_v2(Bucket="backups")["Contents"]
    assert sum(each["Size"] for each in listed) < MIB


@pytest.mark.full
def test_s3cmd(shell):
    assert "WARNING" not in shell.run(S3CMD + "diff -r photos restored", needs="s3cmd")
    shell.change_photos()
    assert shell.run(S3CMD).count("upload: ") == 2
    shell.assert_stored("archive")


@pytest.mark.tools
def test_pyarrow(shell):
    for _ in range(2):
        assert shell.python(PYARROW) == "{'amount': [20, 30], 'year': [2026, 2026]}\n"
