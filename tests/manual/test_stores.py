"""The pages on metadata stores and S3."""

import json

import pytest

from tests.support.machine import CONFIG
from tests.support.manual import block, fill

BUCKET = "example-callfs"
NOT_INLINE = bytes(20_000)


@pytest.mark.full
def test_migration_to_postgres(machine):
    machine.configure({"instance_discovery": {"instance_id": "node-1"}})
    machine.configure(block("monitoring", "inline_max_size"))
    machine.run("systemctl start callfs")
    machine.client().stored("/file", b"content")
    machine.run("cd /")
    machine.run(block("stores", "createuser"), typed="PASSWORD\nPASSWORD\n")
    machine.run(block("stores", "metadata export --config /etc"))
    machine.run(f"cd; sed s/callfs.sqlite3/other.sqlite3/ {CONFIG} > new.yaml")
    machine.configure(block("stores", "type: postgres"))
    machine.run(block("stores", "metadata import --config /etc"))
    assert machine.client().content("/file") == b"content"
    machine.run(f"systemctl stop callfs; cp {CONFIG} old.yaml")
    machine.run(block("stores", "old.yaml"))
    machine.run(f"cat new.yaml > {CONFIG}; systemctl start callfs")
    assert machine.client().content("/file") == b"content"


def test_redis(machine):
    machine.run(block("stores", "apt-get install redis-server"))
    machine.run("redis-cli SET earlier data; redis-cli SAVE")
    # The mistake that the page warns about.
    machine.run("sed -i 's/^appendonly no/appendonly yes/' /etc/redis/redis.conf; systemctl restart redis-server")
    assert machine.run("redis-cli GET earlier") == "\n"
    stopping, start, unit = block("troubleshooting", "dump.rdb").partition("systemctl start")
    machine.run(stopping)
    # redis-cli returns before the server has exited. systemd would then restart it, but its stand-in does not.
    machine.wait_for("systemctl show --property=MainPID redis-server | grep MainPID=0")
    machine.run(start + unit)
    assert "ERR" not in machine.run(block("stores", "appendfsync always"))
    machine.configure(block("stores", "type: redis"))
    machine.run("systemctl start callfs")
    machine.client().stored("/file", b"content")
    assert machine.run(block("stores", "ACL SETUSER")) == "OK\nOK\n"
    user = {"redis_username": "callfs", "redis_password": "PASSWORD"}
    machine.configure({"metadata_store": user, "dlm": user})
    machine.run("systemctl stop callfs; systemctl restart redis-server; systemctl start callfs")
    assert machine.run("redis-cli GET earlier") == "data\n"
    machine.client().stored("/other")
    assert machine.client().content("/file") == b"content"


def start_s3(machine, host="127.0.0.1"):
    """Start moto with an empty bucket, and return its URL."""
    machine.run(f'"$VENV/bin/moto_server" -H {host} -p 9000 &')
    machine.wait_for(f"curl -fsS -X PUT http://{host}:9000/{BUCKET}")
    return f"http://{host}:9000"


def test_compatible_server(machine):
    url = start_s3(machine)
    machine.configure(block("stores", "s3_endpoint"))
    machine.run("systemctl start callfs")
    machine.client().stored("/file", NOT_INLINE)
    assert "<Size>20000</Size>" in machine.run(f"curl -fsS {url}/{BUCKET}")


@pytest.mark.full
@pytest.mark.timeout(400)
def test_aws(machine):
    """moto plays AWS on the machine's loopback interface. It does not enforce the policy."""
    assert not machine.attempt("command -v aws"), "aws is missing: apt-get install awscli"
    regional = "s3.eu-central-1.amazonaws.com"
    machine.trust_new_certificate("/etc/ssl/aws", "iam.amazonaws.com", regional, f"{BUCKET}.{regional}")
    machine.run('"$VENV/bin/moto_server" -H 127.0.0.1 -p 443 -c /etc/ssl/aws.crt -k /etc/ssl/aws.key &')
    machine.wait_for(f"curl -sS https://{regional}/")
    machine.write(".aws/config", "[default]\nregion=eu-central-1\naws_access_key_id=a\naws_secret_access_key=b\n")
    machine.run(block("stores", "create-bucket"))
    access_key = machine.run(block("stores", "aws iam")).split()[-1]
    machine.configure(fill(block("stores", "s3_region"), access_key=access_key))
    machine.configure(block("stores", "s3_kms_key_id"))
    machine.run("systemctl start callfs")
    machine.client().stored("/file", NOT_INLINE)
    key = machine.run(
        f"aws s3api list-objects-v2 --bucket {BUCKET} --query 'Contents[?Size==`20000`].Key' --output text"
    )
    stored = json.loads(machine.run(f"aws s3api head-object --bucket {BUCKET} --key {key}"))
    assert stored["SSEKMSKeyId"] == json.loads(block("stores", "kms:Decrypt"))["Resource"]
