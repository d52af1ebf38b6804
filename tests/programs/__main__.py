"""Records the traces again: ``python -m tests.programs [PROGRAM...]``. It needs root privileges."""

import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from posixpath import relpath
from tempfile import TemporaryDirectory

from tests.programs.catalog import MOUNTS, PROGRAMS
from tests.programs.recording_server import LOG_NAME
from tests.programs.trace import FOLDER, Request
from tests.programs.workstation import Workstation, server_settings
from tests.support.daemon import Daemon, complete_lines

_SHORTEST_WAIT_SECONDS = 2


def _requests(events, directory):
    """Yield the requests of one run that belong in its trace."""
    previous_time, directories, handles = events[0]["time"], set(), {}
    for event in events:
        verb, options = event["verb"], event["options"]
        if verb == "mkdir":
            directories.add(event["subject"])
        if verb in ("stat", "lstat") and event["subject"] not in directories:
            continue
        if (seconds := event["time"] - previous_time) >= _SHORTEST_WAIT_SECONDS:
            yield Request("wait", (), {"seconds": str(round(seconds))})
        previous_time = event["time"]
        if "handle" in options:
            options["handle"] = handles.setdefault(options["handle"], str(len(handles) + 1))
        yield Request(verb, tuple(relpath(path, directory) for path in event["paths"]), options)


def _merge_writes(requests):
    """Keep the last of consecutive writes to a file. Its end identifies the whole content."""
    merged = []
    for request in requests:
        if request.verb == "write" == merged[-1].verb and request.options["handle"] == merged[-1].options["handle"]:
            merged.pop()
        merged.append(request)
    return merged


def _run(daemon, program, transport, is_private):
    """Run a program, and return the text of its trace."""
    with closing(Workstation(daemon, is_private)) as workstation:
        workstation.run(program, transport)
    logged = map(json.loads, complete_lines((daemon.folder / LOG_NAME).read_text()))
    events = [event for event in logged if event["subject"].startswith(workstation.directory)]
    return "".join(f"{request}\n" for request in _merge_writes(_requests(events, workstation.directory)))


def _versions(program):
    packages = [each.partition(":")[0] for each in program.needs.split()]
    packages += [each for each in program.transports if each in MOUNTS]
    command = ["dpkg-query", "--show", "--showformat", "#   ${Package} ${source:Upstream-Version}\n", *packages]
    return subprocess.check_output(command, text=True)


def _record(daemon, program):
    """Return the text of a program's file. Its runs overlap, because they mostly wait for delayed uploads."""
    with ThreadPoolExecutor() as pool:
        runs = {
            transport: [pool.submit(_run, daemon, program, transport, is_private) for is_private in (True, False)]
            for transport in program.transports
        }
    text = f'# Recorded by "make traces" with:\n{_versions(program)}'
    for transport, futures in runs.items():
        private, shared = (future.result() for future in futures)
        if private == shared:
            text += f"\n[{transport} private shared]\n{private}"
        else:
            text += f"\n[{transport} private]\n{private}\n[{transport} shared]\n{shared}"
    return text


def main():
    launcher = (sys.executable, "-m", "tests.programs.recording_server")
    with (
        TemporaryDirectory() as folder,
        closing(Daemon(Path(folder), server_settings(), launcher=launcher)) as daemon,
    ):
        daemon.start()
        for name in sys.argv[1:] or PROGRAMS:
            file = FOLDER / f"{name}.txt"
            file.write_text(_record(daemon, PROGRAMS[name]))
            print(file)


if __name__ == "__main__":
    main()
