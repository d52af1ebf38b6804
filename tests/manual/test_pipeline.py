"""The guide to replacing an NFS share. ``tests/acceptance/test_pipeline.py`` runs its worker under faults."""

import pytest

from tests.support.manual import block, shown

pytestmark = pytest.mark.timeout(300)


def test_the_guide(node):
    node.run(block("pipeline", "callfs user add"))
    node.run("ffmpeg -nostdin -v error -f lavfi -i testsrc=duration=3 film.mp4; echo 'no film' > broken.mp4")
    node.write("worker.py", block("pipeline", "def convert"))
    node.run(f"{{ {block('pipeline', 'python3 worker.py')} }} >> workers")
    node.wait_for("grep -q 'film.mp4 is in originals' workers")
    play = block("pipeline", "ffprobe")
    assert node.run(play) == shown("pipeline", play)

    node.run("ffmpeg -nostdin -v error -y -f lavfi -i testsrc=duration=12 film.mp4")
    node.run(
        "ffmpeg -nostdin -v error -i film.mp4 -c copy cut.mkv; truncate -s $(($(wc -c < cut.mkv) / 2)) cut.mkv"
    )
    node.run("callfs put film.mp4 broken.mp4 cut.mkv /media/inbox/")
    node.wait_for("test $(wc -l < workers) = 4", within_seconds=60)
    client = node.client()
    assert client.names("/media/films/film.mp4") == ["index.m3u8", "index0.ts", "index1.ts"]
    assert (client.names("/media/failed"), client.names("/media/inbox")) == (["broken.mp4", "cut.mkv"], [])

    node.run(block("pipeline", "STREAM="))
    node.wait_for("curl -fsS $BASE/public/media/live/studio/index.m3u8 | grep ENDLIST")
    assert "index9.ts" in client.names("/media/live/studio")
    assert "index0.ts" not in client.names("/media/live/studio")
    log = block("pipeline", "callfs cat")
    assert node.run(log) == shown("pipeline", log)

    stream = block("pipeline", "STREAM=").replace("10**8", "1000").replace("duration=10", "duration=1")
    node.run(stream)
    node.wait_for("grep -q PAYLOAD_TOO_LARGE /var/log/callfs.log")
    search = block("pipeline", "jq -r")
    assert shown("pipeline", search) in node.run(search.replace("server.log", "/var/log/callfs.log"))
