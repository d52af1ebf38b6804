"""The guide to S3 for development and CI."""

from tests.support.manual import block, shown


def test_one_command(machine):
    machine.run(block("development", "callfs serve"))
    commands = block("development", "hello.txt")
    assert machine.run(commands) == shown("development", commands)


def test_minio_still_has_the_port(machine):
    """The stand-in answers MinIO's health check, which must not pass for the new node's."""
    machine.run("mkdir -p old/minio/health && touch old/minio/health/ready")
    machine.run("python3 -m http.server -b 127.0.0.1 -d old 9000 &")
    machine.wait_for("curl -fs http://127.0.0.1:9000/minio/health/ready")
    assert machine.attempt(block("development", "callfs serve").replace("--retry 30", "--retry 2"))
