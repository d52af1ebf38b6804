"""The guide to S3 for development and CI."""

from tests.support.manual import block, shown


def test_one_command(machine):
    machine.run(block("development", "callfs serve"))
    commands = block("development", "hello.txt")
    assert machine.run(commands) == shown("development", commands)
