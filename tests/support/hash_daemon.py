"""
A daemon that counts its input to SHA-256: ``python -m tests.support.hash_daemon -c CONFIG``.

When a request starts, it writes the total so far to the file ``hashed`` beside its configuration.
"""

import sys
from pathlib import Path

from tests.support.hash_counts import counting_sha256

if __name__ == "__main__":
    with counting_sha256(min_bytes=4096) as count:
        # Imported here, because some modules keep a reference to the hash function.
        from callfs.cli.server import run_server
        from callfs.web.server.http.exchange import Exchange

        config, start = Path(sys.argv[2]), Exchange.start

        def recorded(self):
            config.with_name("hashed").write_text(str(count.bytes))
            start(self)

        Exchange.start = recorded
        sys.exit(run_server(config))
