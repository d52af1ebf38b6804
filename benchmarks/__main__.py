"""Runs the daemon benchmarks in sequence: ``python -m benchmarks [--quick] [--only NAME] [DIRECTORY]``."""

import argparse
import compileall
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

import callfs
from benchmarks import (
    all_interfaces,
    bundle,
    changes,
    cluster,
    customers,
    deep_trees,
    default_history,
    distant_clients,
    distant_uploads,
    encryption,
    erasure,
    grants,
    hard_disk,
    healthcheck,
    history,
    http3,
    idle,
    importing,
    integrity,
    large,
    large_stores,
    lists,
    memory,
    multipart,
    nginx_uploads,
    offline,
    overload,
    pages,
    photos,
    proxied,
    read_cache,
    redundancy,
    released,
    released_interfaces,
    released_sftp,
    repair,
    s3_api,
    s3_cluster,
    s3_objects,
    saves,
    scale_out_nodes,
    scale_out_requests,
    search,
    second_site,
    sftp,
    sftp_servers,
    small,
    small_machines,
    small_reads,
    start,
    stateless_cluster,
    thumbnails,
    tls,
    tokens,
    transfers,
    tree_copies,
    tree_work,
    two_way,
    two_way_watch,
    upgrade,
    uploads,
    usage,
    web_ui,
    web_ui_visits,
    webdav,
    workers,
)
from benchmarks.figures import FULL, QUICK, Figure, Scale, format_table

_NEEDED_BYTES_PER_LARGE_FILE = 12
_PACKAGES = {"nginx": "nginx-light libnginx-mod-http-dav-ext", "wrk": "wrk", "h2load": "nghttp2-client"}
"""The Debian packages of the programs that many benchmarks need."""
_CONDA_PACKAGES = {
    "s3-objects": {"minio": "minio-server", "s5cmd": "s5cmd"},
    "memory-bucket": {"minio": "minio-server"},
    "overload-paused": {"minio": "minio-server"},
    "bucket-uploads": {"minio": "minio-server"},
    "read-cache": {"minio": "minio-server"},
    "s3-cluster": {"garage": "garage", "s5cmd": "s5cmd"},
    "idle-memory": {"minio": "minio-server", "weed": "seaweedfs"},
    "bundle": {"micromamba": "micromamba"},
    "multipart": {"minio": "minio-server", "s5cmd": "s5cmd"},
    "multipart-cluster": {"s5cmd": "s5cmd"},
    "multipart-completion": {"minio": "minio-server", "s5cmd": "s5cmd"},
    "uploads": {"minio": "minio-server"},
}
"""The programs of single benchmarks that Debian lacks, and their packages in conda-forge."""

_BENCHMARKS: Mapping[str, Callable[[Path, Scale], Iterator[Figure]]] = {
    "large": large.measure,
    "integrity": integrity.measure,
    "encryption": encryption.measure,
    "tls": tls.measure,
    "distant-uploads": distant_uploads.measure,
    "http3": http3.measure,
    "get": small.measure_gets,
    "reads": small_reads.measure,
    "put": small.measure_puts,
    "tokens": tokens.measure,
    "customers": customers.measure,
    "erase-memory": customers.measure_erase_memory,
    "cli": transfers.measure,
    "distant-cli": distant_clients.measure_trees,
    "distant-fsspec": distant_clients.measure_fsspec,
    "distant-chunks": distant_clients.measure_chunks,
    "two-way": two_way.measure,
    "two-way-memory": two_way.measure_memory,
    "two-way-watch": two_way_watch.measure,
    "nginx-upload": nginx_uploads.measure,
    "pages": pages.measure,
    "search": search.measure,
    "scale": large_stores.measure,
    "deep-trees": deep_trees.measure,
    "bundle": bundle.measure,
    "healthcheck": healthcheck.measure,
    "web-ui": web_ui.measure,
    "web-ui-visits": web_ui_visits.measure,
    "thumbnails": thumbnails.measure,
    "heic": thumbnails.measure_heic,
    "photos": photos.measure,
    "du": usage.measure,
    "grants": grants.measure,
    "trash": history.measure_trees,
    "rename": history.measure_renames,
    "purge": history.measure_purges,
    "history-overwrites": default_history.measure_overwrites,
    "history-churn": default_history.measure_churn,
    "history-versions": default_history.measure_many_versions,
    "memory": memory.measure,
    "memory-bucket": small_machines.measure_slow_uploads,
    "memory-limit": small_machines.measure_limit,
    "overload-paused": overload.measure_paused,
    "overload-leavers": overload.measure_leavers,
    "overload-cpu": overload.measure_cpu,
    "bucket-uploads": small_machines.measure_fast_uploads,
    "import": importing.measure,
    "import-memory": importing.measure_memory,
    "backup": offline.measure,
    "backup-blobs": offline.measure_blobs,
    "backup-offsite": offline.measure_offsite,
    "backup-unchanged": offline.measure_unchanged,
    "s3-objects": s3_objects.measure,
    "s3-cluster": s3_cluster.measure,
    "read-cache": read_cache.measure,
    "uploads": uploads.measure,
    "multipart": multipart.measure,
    "multipart-cluster": multipart.measure_cluster,
    "multipart-completion": multipart.measure_completion,
    "s3-api-small": s3_api.measure_small,
    "s3-api-large": s3_api.measure_large,
    "s3-api-listing": s3_api.measure_listings,
    "cluster": cluster.measure,
    "scale-out-requests": scale_out_requests.measure,
    "scale-out-nodes": scale_out_nodes.measure,
    "proxied": proxied.measure,
    "erasure": erasure.measure,
    "replicas": redundancy.measure,
    "frozen": redundancy.measure_frozen,
    "repair": repair.measure,
    "repair-large": repair.measure_large,
    "hard-disk": hard_disk.measure,
    "idle": idle.measure,
    "failover": idle.measure_failover,
    "interfaces": all_interfaces.measure,
    "webdav": webdav.measure,
    "sftp-large": sftp.measure_large,
    "sftp-memory": sftp.measure_memory,
    "sftp-latency": sftp.measure_latency,
    "sftp-small": sftp.measure_small,
    "workers": workers.measure,
    "start": start.measure,
    "idle-memory": start.measure_memory,
    "feed-latency": changes.measure_latency,
    "tree-copies": tree_copies.measure,
    "bucket-trees": tree_work.measure_bucket,
    "rollback": tree_work.measure_rollbacks,
    "lists": lists.measure,
    "slow-rollback": tree_work.measure_slow_rollbacks,
    "second-site": second_site.measure,
    "saves": saves.measure,
    "upgrade": upgrade.measure,
    "released-gets": released.measure_gets,
    "released-puts": released.measure_puts,
    "released-overwrites": released.measure_overwrites,
    "released-interfaces": released_interfaces.measure,
    "released-sftp": released_sftp.measure,
    "released-sshfs": released_sftp.measure_sshfs,
    "released": released.measure,
    "released-stores": released.measure_stores,
}
_GROUPS = {
    group: [name for name in _BENCHMARKS if name.startswith(f"{group}-")]
    for group in ("sftp", "overload", "history")
}
"""The names that select several benchmarks."""


def main(arguments: Sequence[str]) -> None:
    """Run the benchmarks and print the results."""
    options = _options(arguments)
    if missing := [package for program, package in _PACKAGES.items() if shutil.which(program) is None]:
        raise SystemExit(
            f"the benchmarks need programs that are not installed: apt-get install -y {' '.join(missing)}"
        )
    for benchmark in options.only:
        for program, package in _CONDA_PACKAGES.get(benchmark, {}).items():
            if shutil.which(program) is None:
                raise SystemExit(f"{benchmark} needs {program} on the PATH; conda-forge has it as {package}")
    if "http3" in options.only:
        http3.require_client()
    if "two-way" in options.only:
        two_way.require_rclone()
    if set(_GROUPS["sftp"]) & set(options.only):
        sftp_servers.require_openssh()
    if any(name.startswith("scale-out-") for name in options.only):
        stateless_cluster.require_minio()
    # An installed package is compiled, as is the last release. Otherwise workers could take seconds to start.
    compileall.compile_dir(Path(callfs.__file__).parent, quiet=1)
    scale = QUICK if options.quick else FULL
    figures: list[Figure] = []
    with tempfile.TemporaryDirectory(prefix="callfs-benchmark-", dir=options.directory) as name:
        _check_free_space(Path(name), scale)
        for benchmark in options.only:
            print(f"{benchmark} ...", file=sys.stderr, flush=True)
            directory = Path(name) / benchmark
            directory.mkdir()
            for figure in _BENCHMARKS[benchmark](directory, scale):
                print(f"  {figure.name}: {figure.value:.2f}", file=sys.stderr, flush=True)
                figures.append(figure)
            shutil.rmtree(directory)
    print(format_table(figures))


def _options(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks", description="Compare the daemon with simple baselines on the same machine."
    )
    parser.add_argument(
        "directory", nargs="?", help="a directory on the disk to measure (default: the temporary directory)"
    )
    parser.add_argument(
        "--quick", action="store_true", help="use smaller sizes and fewer rounds; the results are only rough"
    )
    names = [*_BENCHMARKS, *_GROUPS]
    parser.add_argument("--only", action="append", choices=names, metavar="NAME", help=f"one of {', '.join(names)}")
    options = parser.parse_args(arguments)
    options.only = [each for name in options.only or _BENCHMARKS for each in _GROUPS.get(name, [name])]
    return options


def _check_free_space(directory: Path, scale: Scale) -> None:
    needed = _NEEDED_BYTES_PER_LARGE_FILE * scale.large_bytes
    if shutil.disk_usage(directory).free < needed:
        raise SystemExit(f"the benchmarks need {needed >> 30} GiB free on the disk of {directory}")


if __name__ == "__main__":
    main(sys.argv[1:])
