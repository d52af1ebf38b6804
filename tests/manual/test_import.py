"""The import of existing files."""

import re

from tests.support.manual import block


def test_import(server):
    server.run(
        "mkdir -p ~/Pictures/old-bucket/reports /srv/photos /srv/archive; echo q3 >~/Pictures/old-bucket/reports/r"
    )
    server.run("echo cat | tee /srv/photos/cat.jpg /srv/photos/cat.tmp /srv/archive/a")
    server.run(block("import-export", "--exclude"))
    server.run(block("import-export", "--move"))
    trial = block("import-export", "callfs serve").strip()
    server.run(f"CALLFS_METRICS__LISTEN_ADDR= {trial} --listen 127.0.0.1:8444 >/dev/null 2>/run/trial &")
    server.wait_for("grep -q 'Imported 1 file' /run/trial")
    key = re.search(r"Bearer (\S+)'", server.read("/run/trial"))[1]
    s3 = block("import-export", "s3://").replace("https://s3.example.com", "http://127.0.0.1:9000")
    server.run(
        "export AWS_EC2_METADATA_DISABLED=true\n" + s3.replace("=KEY_ID", "=admin").replace("=SECRET", f"={key}")
    )
    old_server = block("import-export", "old.example.com").replace(
        "https://old.example.com:8443", "http://127.0.0.1:8444"
    )
    server.run(old_server.replace("OLD_KEY", key))
    client = server.client()
    paths = ("/photos/cat.jpg", "/archive/a", "/reports/r", "/old-bucket/reports/r")
    assert [client.get(path).body for path in paths] == [b"cat\n", b"cat\n", b"q3\n", b"q3\n"]
    assert client.get("/photos/cat.tmp").status == 404
    assert not server.path("/srv/archive/a").exists()
