"""
Reports the optimizations and protections that a node runs without. Everything in this module blocks.

Only the daemon runs these checks, because a command does not have its sandbox. The system calls are tried once, in
a short-lived child process, because the sandbox cannot change until the next start.

A slower node still keeps its promises, so most findings are notes that leave the verdict alone.
"""

import os
import re
import subprocess  # nosec B404
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from callfs.config.schema import AUTO, Config
from callfs.runtime.block_devices import read_attribute
from callfs.runtime.memory import has_cgroup_limit
from callfs.runtime.mounts import file_system_type
from callfs.storage.erasure import isal
from callfs.storage.finding_codes import Code, Kind, Subject, about
from callfs.storage.findings import Finding, warning

_READS = frozendict(
    openat2="small files are not read on the short path, which more than doubles their CPU time",
    preadv2="files are not read on the short path, and every read waits for a thread",
)
_QUERIES = frozendict(mincore="a quiet node does not use the short path")
_WRITES = frozendict(
    fallocate="uploads cannot reserve their space on the disk",
    sync_file_range="large uploads are flushed only at their end",
    syncfs="concurrent uploads are flushed one by one",
    meminfo="concurrent uploads are flushed one by one",
    copy_file_range="copies cannot share space on the disk",
)
_DECODERS = frozendict(
    setpriority="thumbnail decoders compete with requests for the CPU",
    sched_setscheduler="thumbnail decoders can delay requests",
    oom_score_adj="the kernel may kill the server instead of a thumbnail decoder if memory runs out",
    seccomp="a flaw in an image decoder could let an uploaded image destroy files",
)
"""The consequence of each probe's failure. See :mod:`callfs.jobs.health.sandbox_probe`."""

_LOADER = (
    "import sys; sys.path.insert(0, sys.argv[1]); from callfs.jobs.health import sandbox_probe; "
    "sandbox_probe.main(sys.argv[2:])"
)
_TIMEOUT_SECONDS = 30
_CACHED_OPEN_KERNEL = (5, 12)
_CONTAINER = Path("/run/systemd/container")


def check_fallbacks(config: Config) -> list[Finding]:
    """Report what this process has fallen back from, as far as its configuration uses it."""
    return [
        *_check_sandbox(config),
        *_check_mount_namespace(),
        *_check_memory_budget(config),
        *_check_erasure_codec(),
    ]


def _note(subject: Subject, text: str, step: str) -> Finding:
    return Finding(Code.FALLBACK, subject, text, step, is_advisory=True)


def _check_sandbox(config: Config) -> list[Finding]:
    has_disk = config.backend.localfs_root_path is not None
    used = (
        (_READS, has_disk or config.backend.s3_cache_path is not None),
        (_QUERIES, config.metadata_store.type == "sqlite"),
        (_WRITES, has_disk),
        (_DECODERS, config.thumbnails.enabled),
    )
    consequences = {name: text for group, is_used in used if is_used for name, text in group.items()}
    try:
        failures = _probe(*consequences)
    except (OSError, subprocess.SubprocessError) as error:
        return [Finding(Code.NOT_CHECKED, about(Kind.SANDBOX), f"not checked: {_reason(error)}", is_advisory=True)]
    return [_explain(name, reason, consequences[name]) for name, reason in failures.items()]


@cache
def _probe(*names: str) -> frozendict[str, str]:
    """Return the reason of each probe that fails."""
    command = [sys.executable, "-I", "-S", "-c", _LOADER, str(Path(__file__).parents[3]), *names]
    done = subprocess.run(  # nosec B603  # this interpreter, without a shell
        command, input="", capture_output=True, text=True, env={}, cwd="/", timeout=_TIMEOUT_SECONDS, check=True
    )
    return frozendict(re.findall(r"(\w+)\t(.+)", done.stdout))


def _reason(error: OSError | subprocess.SubprocessError) -> str:
    match error:
        case subprocess.CalledProcessError():
            last_line: str = error.stderr.strip().rpartition("\n")[2]
            return last_line or f"the test process ended with status {error.returncode}"
        case subprocess.TimeoutExpired():
            return f"the test process gave no result within {_TIMEOUT_SECONDS} s"
    return f"the test process cannot start: {error}"


def _explain(name: str, reason: str, consequence: str) -> Finding:
    """Return the finding for a probe that has failed."""
    if name == "seccomp":
        cause = "the daemon's sandbox forbids seccomp" if reason == "SIGSYS" else reason
        step = (
            "install libseccomp2, use a kernel and a sandbox that allow seccomp filters, or set thumbnails.enabled "
            "to false; then restart the node"
        )
        return warning(Code.SANDBOX_UNAVAILABLE, about(Kind.THUMBNAIL_SANDBOX), f"{cause}, so {consequence}", step)
    cause = f"the daemon may not call {name} ({reason})"
    if name == "oom_score_adj":
        cause = f"the daemon cannot write /proc/self/oom_score_adj ({reason})"
        step = "make /proc writable in its systemd unit or container, and restart it"
    elif name == "meminfo":
        cause = f"the daemon cannot read /proc/meminfo ({reason})"
        step = (
            "set ProcSubset=all with systemctl edit callfs, or repair the container's lxcfs, and restart the node"
        )
    elif name == "openat2" and _kernel_version() < _CACHED_OPEN_KERNEL:
        cause = "this kernel cannot open files from its cache alone"
        step = "upgrade to Linux 5.12 or later"
    elif name == "openat2" and reason == "ENOSYS":
        step = (
            "set RestrictSUIDSGID=no with systemctl edit callfs, or allow openat2 in the container's seccomp "
            "profile, and restart the node"
        )
    else:
        step = (
            f"allow {name} in the unit's SystemCallFilter with systemctl edit callfs, or in the container's "
            "seccomp profile, and restart the node"
        )
    return _note(about(Kind.SANDBOX_FEATURE, name), f"{cause}, so {consequence}", step)


def _kernel_version() -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", os.uname().release)[:2]))


def _check_mount_namespace() -> Iterator[Finding]:
    """Report a service in a container that forbids mount namespaces. systemd then starts it without one."""
    is_service = os.getppid() == 1 and "INVOCATION_ID" in os.environ
    if is_service and read_attribute(_CONTAINER) and not os.statvfs("/usr").f_flag & os.ST_RDONLY:
        yield _note(
            about(Kind.SANDBOX),
            "systemd has not restricted the daemon's view of the file system, so only file permissions limit it",
            "allow nesting for the container, keep ProtectSystem=strict in the unit, and restart the node",
        )


def _check_memory_budget(config: Config) -> Iterator[Finding]:
    """Report an LXC container whose limit is invisible. Only the ``/proc/meminfo`` of lxcfs would show it."""
    if config.limits.memory != AUTO or not read_attribute(_CONTAINER).startswith("lxc"):
        return
    if file_system_type("/proc/meminfo") == "proc" and not has_cgroup_limit():
        yield _note(
            about(Kind.MEMORY_BUDGET),
            "the daemon cannot see the limit of its LXC container, so it plans with the host's memory and may be "
            "killed under load",
            "set limits.memory, or with lxcfs, add BindReadOnlyPaths=-/proc/meminfo -/proc/cpuinfo with systemctl "
            "edit callfs; then restart the node",
        )


def _check_erasure_codec() -> Iterator[Finding]:
    if isal.is_missed():
        text = "the daemon cannot load it, so erasure coding takes more CPU time"
        yield _note(about(Kind.LIBRARY, "ISA-L"), text, "install ISA-L (libisal2 in Debian), and restart the node")
