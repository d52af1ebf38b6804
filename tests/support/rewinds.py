"""Takes a store back in time under its open connections. The acceptance tests use real standbys instead."""

from itertools import count

_numbers = count()


def postgres_checkpoint(server, dsn):
    """Copy the tables of an idle store, and return the function that puts them back."""
    saved = f"checkpoint_{next(_numbers)}"
    with server.connect(dsn) as connection:
        query = "SELECT tablename FROM pg_tables WHERE schemaname = current_schema()"
        tables = [name for (name,) in connection.execute(query)]
        connection.execute(f"CREATE SCHEMA {saved}")
        connection.execute(";".join(f"CREATE TABLE {saved}.{name} AS TABLE {name}" for name in tables))

    def rewind():
        with server.connect(dsn) as connection, connection.transaction():
            connection.execute("SET LOCAL session_replication_role = replica")  # no foreign keys are checked
            for name in tables:
                connection.execute(f"DELETE FROM {name}")
                connection.execute(f"INSERT INTO {name} OVERRIDING SYSTEM VALUE TABLE {saved}.{name}")

    return rewind


_SAVE = """for _, key in ipairs(redis.call('KEYS', ARGV[1])) do
    redis.call('HSET', KEYS[1], key, redis.call('DUMP', key)) end"""
_RESTORE = """for _, key in ipairs(redis.call('KEYS', ARGV[1])) do redis.call('DEL', key) end
    for _, key in ipairs(redis.call('HKEYS', KEYS[1])) do
    redis.call('RESTORE', key, 0, redis.call('HGET', KEYS[1], key)) end"""


def redis_checkpoint(server, prefix):
    """Copy the keys of an idle store, and return the function that puts them back."""
    arguments = (1, f"checkpoint-{next(_numbers)}", f"{prefix}*")
    server.command("EVAL", _SAVE, *arguments)
    return lambda: server.command("EVAL", _RESTORE, *arguments)


class MemoryWitness:
    """A place for a witness."""

    data = None

    async def fingerprints(self):
        return {}

    async def read_witness(self):
        return self.data

    async def write_witness(self, data):
        self.data = data
        return True
