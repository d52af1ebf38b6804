"""
Read the Dockerfile, and replay its build without a container engine.

``python -m tests.support.dockerfile DIRECTORY PYTHON`` builds the image's file system in ``DIRECTORY/root``.
``PYTHON`` has the release tools. A root from debootstrap replaces the base images, with the locked Python for the
build stage. This needs root privileges, and access to the packages of Debian, Python and conda-forge.
"""

import json
import os
import platform
import re
import shlex
import shutil
import ssl
import subprocess
import sys
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).parents[2]
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
DEBIAN_IMAGE = "debian:12-slim"
PYTHON_IMAGE = f"python:{(ROOT / '.python-version').read_text().strip()}-slim-bookworm"

_RUN = r"""
root=$1 certificates=$2; shift 2
mount -t proc proc "$root/proc"
mount --rbind /dev "$root/dev"
mount -t tmpfs run "$root/run"
cp "$certificates" "$root/run/certificates"
for file in /etc/hosts /etc/resolv.conf; do touch "$root$file"; mount --bind $file "$root$file"; done
exec chroot "$root" env -i "$@"
"""


@dataclass
class Stage:
    """A stage of the Dockerfile: the steps that build its file system, and the settings of its containers."""

    name: str
    base: str
    steps: list = field(default_factory=list)
    environment: dict = field(default_factory=lambda: {"PATH": PATH})
    user: str = "0:0"
    workdir: str = "/"
    volumes: list = field(default_factory=list)
    ports: list = field(default_factory=list)
    entrypoint: list = field(default_factory=list)
    cmd: list = field(default_factory=list)
    healthcheck: list = field(default_factory=list)


def stages():
    """Return the stages of the Dockerfile. The last one is the image."""
    found = []
    text = re.sub(r"(?m)^#.*\n", "", (ROOT / "Dockerfile").read_text()).replace("\\\n", "")
    for instruction, _, rest in (line.partition(" ") for line in text.splitlines() if line):
        if instruction == "FROM":
            base, _, name = rest.partition(" AS ")
            assert base in (DEBIAN_IMAGE, PYTHON_IMAGE)
            found.append(Stage(name or "root", base))
        elif found:
            _apply(found[-1], instruction, rest)
    return found


def _apply(stage, instruction, rest):
    match instruction:
        case "RUN" | "COPY":
            assert stage.user == "0:0"
            stage.steps.append((instruction, rest, stage.workdir, dict(stage.environment)))
        case "ENV":
            stage.environment |= dict(each.split("=", 1) for each in shlex.split(rest))
        case "USER" | "WORKDIR":
            setattr(stage, instruction.lower(), rest)
        case "VOLUME":
            stage.volumes += rest.split()
        case "EXPOSE":
            stage.ports += rest.split()
        case "ENTRYPOINT" | "CMD" | "HEALTHCHECK":
            setattr(stage, instruction.lower(), json.loads(rest[rest.index("[") :]))
        case _:
            raise NotImplementedError(instruction)


def copy_context(target):
    """Copy the files that ``.dockerignore`` admits. It must exclude everything, and then list the exceptions."""
    everything, *rules = re.findall(r"(?m)^[^#\n].*", (ROOT / ".dockerignore").read_text())
    assert everything == "*"
    ignored = shutil.ignore_patterns(*(each.removeprefix("**/") for each in rules if each.startswith("**/")))
    for name in (each.removeprefix("!") for each in rules if not each.startswith("**/")):
        (target / name).parent.mkdir(parents=True, exist_ok=True)
        if (ROOT / name).is_dir():
            shutil.copytree(ROOT / name, target / name, ignore=ignored)
        else:
            shutil.copy(ROOT / name, target / name)


def build(folder, tools_python):
    """Build each stage in a subdirectory. The base system is cached."""
    base, context = folder / "base", folder / "context"
    if not base.exists():
        new = _cleared(folder / "base.new")
        mirror = os.environ.get("MIRROR", "").split()
        subprocess.run(["debootstrap", "--variant=minbase", "bookworm", new, *mirror], check=True)
        new.rename(base)
    copy_context(_cleared(context))
    for stage in stages():
        root = _cleared(folder / stage.name)
        _copy(base, root)
        if stage.base == PYTHON_IMAGE:
            script = ROOT / "etc/bundle/provide_python.py"
            subprocess.run([tools_python, script, root, platform.machine()], check=True)
        for instruction, rest, workdir, environment in stage.steps:
            print(instruction, rest, flush=True)
            (root / workdir.lstrip("/")).mkdir(parents=True, exist_ok=True)
            if instruction == "RUN":
                _run(root, rest, workdir, environment)
            else:
                other_stage, source, target = re.fullmatch(r"(?:--from=(\w+) /)?(\S+) (\S+)", rest).groups()
                origin = folder / other_stage if other_stage else context
                _copy(origin / source, root / os.path.join(workdir, target).lstrip("/"))


def _cleared(directory):
    if directory.exists():
        shutil.rmtree(directory)
    directory.mkdir(parents=True)
    return directory


def _copy(source, target):
    subprocess.run(["cp", "--archive", f"{source}/." if source.is_dir() else source, target], check=True)


def _run(root, command, workdir, environment):
    """Run a build step. It reaches the package indexes in the same way as this machine."""
    inherited = {
        name: value for name, value in os.environ.items() if re.fullmatch(r"(?i)PIP_INDEX_URL|\w+_proxy", name)
    }
    certificates = dict.fromkeys(("PIP_CERT", "SSL_CERT_FILE"), "/run/certificates")
    variables = {**inherited, **certificates, "HOME": "/root", **environment}
    subprocess.run(
        [
            *("unshare", "--mount", "--pid", "--kill-child", "sh", "-ec", _RUN, "run"),
            *(root, ssl.get_default_verify_paths().cafile, f"--chdir={workdir}"),
            *(f"{name}={value}" for name, value in variables.items()),
            *("/bin/sh", "-c", command),
        ],
        stdin=subprocess.DEVNULL,
        check=True,
    )


if __name__ == "__main__":
    build(Path(sys.argv[1]).absolute(), sys.argv[2])
