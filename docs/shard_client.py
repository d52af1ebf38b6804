"""
Downloads the shards of an erasure-coded CallFS file in parallel and reconstructs the file from them.

    CALLFS_KEY=... python shard_client.py http://127.0.0.1:8443 /backups/disk.img disk.img

Requires ``pip install zfec``. The downloaded shards must fit in memory.
"""

import hashlib
import json
import os
import sys
from concurrent.futures import ThreadPoolExecutor, as_completed
from urllib.parse import quote
from urllib.request import Request, urlopen

import zfec


def get(url, key, **headers):
    """Send a GET request and return the response headers and body."""
    with urlopen(Request(url, headers={"Authorization": f"Bearer {key}", **headers}), timeout=60) as answer:
        return answer.headers, answer.read()


def fetch_shard(shard, etag, key):
    """Fetch one shard of the file version identified by ``etag``, and verify its checksum."""
    _, data = get(shard["endpoint"], key, **{"If-Match": etag})
    if hashlib.sha256(data).hexdigest() != shard["checksum"]:
        raise ValueError(f"shard {shard['index']} is corrupt: checksum mismatch")
    return shard["index"], data


def fetch_shards(manifest, etag, key):
    """Return enough shards to decode the file, keyed by index. Parity shards replace data shards that fail."""
    needed = manifest["erasure_profile"]["data_shards"]
    left = sorted(manifest["shards"], key=lambda shard: shard["index"])
    shards = {}
    with ThreadPoolExecutor(max_workers=needed) as pool:
        while len(shards) < needed:
            missing = needed - len(shards)
            now, left = left[:missing], left[missing:]
            if len(now) < missing:
                raise OSError("too few shards are available to reconstruct the file")
            for fetching in as_completed([pool.submit(fetch_shard, shard, etag, key) for shard in now]):
                try:
                    index, data = fetching.result()
                    shards[index] = data
                except (OSError, ValueError) as error:
                    print(f"{error}; trying another shard", file=sys.stderr)
    return shards


def rebuild(manifest, shards):
    """Yield the decoded content, one stripe at a time."""
    profile = manifest["erasure_profile"]
    k, chunk_size = profile["data_shards"], profile["chunk_size"]
    decoder = zfec.Decoder(k, k + profile["parity_shards"])
    indexes = sorted(shards)
    left = manifest["original_size"]
    for start in range(0, profile["shard_size"], chunk_size):
        chunks = [shards[index][start : start + chunk_size] for index in indexes]
        stripe = b"".join(decoder.decode(chunks, indexes))[:left]
        left -= len(stripe)
        yield stripe


def download(base, path, key, target):
    """Download the file at ``path`` to the local file ``target``."""
    headers, body = get(f"{base}/v1/files{quote(path)}?manifest=true", key)
    manifest = json.loads(body)
    shards = fetch_shards(manifest, headers["ETag"], key)
    digest = hashlib.sha256()
    with open(target, "wb") as file:
        for stripe in rebuild(manifest, shards):
            digest.update(stripe)
            file.write(stripe)
    if "sha256" in manifest and digest.hexdigest() != manifest["sha256"]:
        raise ValueError("the reconstructed file does not match the manifest's SHA-256")


if __name__ == "__main__":
    download(sys.argv[1], sys.argv[2], os.environ["CALLFS_KEY"], sys.argv[3])
