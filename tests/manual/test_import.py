"""The import of existing files."""

import re

from tests.support.manual import block


def test_import(node):
    node.run(
        "mkdir -p ~/Pictures/old-bucket/reports /srv/photos /srv/archive; echo q3 >~/Pictures/old-bucket/reports/r"
    )
    node.run("echo cat | tee /srv/photos/cat.jpg /srv/photos/cat.tmp /srv/archive/a")
    node.run(block("import-export", "--exclude"))
    node.run(block("import-export", "--move"))
    trial = block("import-export", "callfs serve").strip()
    node.run(f"CALLFS_METRICS__LISTEN_ADDR= {trial} --listen 127.0.0.1:8444 >/dev/null 2>/run/trial &")
    node.wait_for("grep -q 'Imported 1 file' /run/trial")
    key = re.search(r"Bearer (\S+)'", node.read("/run/trial"))[1]
    s3 = block("import-export", "s3://").replace("https://s3.example.com", "http://127.0.0.1:9000")
    node.run(
        "export AWS_EC2_METADATA_DISABLED=true\n" + s3.replace("=KEY_ID", "=admin").replace("=SECRET", f"={key}")
    )
    server = block("import-export", "old.example.com").replace(
        "https://old.example.com:8443", "http://127.0.0.1:8444"
    )
    node.run(server.replace("OLD_KEY", key))
    client = node.client()
    paths = ("/photos/cat.jpg", "/archive/a", "/reports/r", "/old-bucket/reports/r")
    assert [client.get(path).body for path in paths] == [b"cat\n", b"cat\n", b"q3\n", b"q3\n"]
    assert client.get("/photos/cat.tmp").status == 404
    assert not node.path("/srv/archive/a").exists()
