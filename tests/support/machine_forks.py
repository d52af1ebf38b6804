"""
The fork server of a test machine: ``python -m tests.support.machine_forks PID_OF_ITS_SHELL``.

It is itself forked from a process that has imported CallFS, and then moves into the machine. There it makes
``machine_python.py`` the interpreter of ``callfs`` and ``twistd``. That stand-in calls the server, which forks
a process with the stand-in's descriptors, environment, mounts, directory, limits, user, capabilities and terminal.
The stand-in forwards signals and ends as the process does. If the stand-in is killed, so is the process.

The process has its own ID, which is in ``/run/forks/ID_OF_THE_STAND_IN``.
"""

import ctypes
import fcntl
import marshal
import os
import resource
import select
import signal
import socket
import sys
import termios
from contextlib import suppress
from pathlib import Path

from tests.support import forkserver, unit_sandbox

_STATE = Path("/run/forks")
_STAND_IN = Path(sys.prefix, "bin/forked-python")
_MAX_DESCRIPTORS = 64
_LIMITS = {value for name, value in vars(resource).items() if name.startswith("RLIMIT_")}
_PR_SET_DUMPABLE, _PR_SET_KEEPCAPS, _PR_SET_NO_NEW_PRIVS = 4, 8, 38
_CAPABILITY_VERSION = 0x20080522
_SYS_PIDFD_OPEN = 434
_libc = ctypes.CDLL(None, use_errno=True)


def _check(result):
    if result != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def _pidfd_open(pid):
    """Like ``os.pidfd_open``, which conda-forge's Python lacks."""
    descriptor = _libc.syscall(_SYS_PIDFD_OPEN, pid, 0)
    _check(min(descriptor, 0))
    return descriptor


def enter(pid, *kinds):
    """Take over these namespaces of a process, and its root and working directory."""
    names = ("root", "cwd", *(f"ns/{kind}" for kind in kinds))
    root, directory, *namespaces = (os.open(f"/proc/{pid}/{name}", os.O_RDONLY) for name in names)
    for namespace in namespaces:
        _check(_libc.setns(namespace, 0))
    os.fchdir(root)
    os.chroot(".")
    os.fchdir(directory)
    for descriptor in (root, directory, *namespaces):
        os.close(descriptor)


def install_stand_in():
    """Change the machine's copy of the virtual environment."""
    assert Path("/run/test-machine").exists()
    _STAND_IN.write_text(f"#!{sys.executable} -IS\n" + Path(__file__).with_name("machine_python.py").read_text())
    _STAND_IN.chmod(0o755)
    for script in map(_STAND_IN.with_name, ("callfs", "twistd")):
        script.write_text(f"#!{_STAND_IN}\n" + script.read_text())


def listen():
    """Return the socket on which every user's stand-ins connect."""
    _STATE.mkdir()
    _STATE.chmod(0o755)
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    listener.bind(str(_STATE / "socket"))
    (_STATE / "socket").chmod(0o666)
    listener.listen()
    return listener


def serve(listener):
    """Fork a process for each stand-in. Return only in that process, with the connection to its stand-in."""
    processes = {}  # the ID and the pidfd of each connection's process
    while True:
        ready = select.select([listener, *processes, *(pidfd for _, pidfd in processes.values())], [], [])[0]
        for connection, (pid, pidfd) in list(processes.items()):
            if pidfd in ready:
                status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
                with connection, suppress(ConnectionError):
                    connection.send(b"%d" % status)
                os.close(processes.pop(connection)[1])
            elif connection in ready:
                os.kill(pid, _requested_signal(connection))
        if listener not in ready:
            continue
        connection = listener.accept()[0]
        request, received, _, _ = socket.recv_fds(connection, forkserver.MESSAGE_BYTES, _MAX_DESCRIPTORS)
        if (pid := os.fork()) == 0:
            listener.close()
            for other, (_, pidfd) in processes.items():
                other.close()
                os.close(pidfd)
            return connection, request, received
        processes[connection] = pid, _pidfd_open(pid)
        for descriptor in received:
            os.close(descriptor)


def _requested_signal(connection):
    with suppress(ConnectionError):
        if message := connection.recv(1):
            return message[0]
    return signal.SIGKILL


def take_process_state(pid, environment):
    """Take over the state that a program would have inherited from the stand-in, except for its descriptors."""
    lines = (line.partition(":") for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    status = {name: value.split() for name, _, value in lines}
    (_STATE / str(pid)).write_text(str(os.getpid()))
    enter(pid, "mnt")
    os.setsid()
    if os.getsid(pid) == pid and os.readlink(f"/proc/{pid}/fd/0").startswith("/dev/pts/"):
        with open(f"/proc/{pid}/fd/0", "rb", buffering=0) as terminal:
            fcntl.ioctl(terminal, termios.TIOCSCTTY, 1)
    os.umask(int(status["Umask"][0], 8))
    os.environb.clear()
    os.environb.update(environment)
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT):
        if int(status["SigIgn"][0], 16) >> (number - 1) & 1:
            signal.signal(number, signal.SIG_IGN)
    _take_credentials(status)
    for limit in _LIMITS:
        resource.setrlimit(limit, resource.prlimit(pid, limit))
    if unit := os.environ.get("SANDBOXED_UNIT"):
        unit_sandbox.restrict(Path(unit))


def _take_credentials(status):
    _check(_libc.prctl(_PR_SET_KEEPCAPS, 1, 0, 0, 0))
    os.setgroups([int(each) for each in status["Groups"]])
    os.setresgid(*map(int, status["Gid"][:3]))
    os.setresuid(*map(int, status["Uid"][:3]))
    sets = [int(status[name][0], 16) for name in ("CapEff", "CapPrm", "CapInh")]
    words = (ctypes.c_uint32 * 6)(*(each >> shift & 0xFFFFFFFF for shift in (0, 32) for each in sets))
    _check(_libc.capset((ctypes.c_uint32 * 2)(_CAPABILITY_VERSION, 0), words))
    _check(_libc.prctl(_PR_SET_KEEPCAPS, 0, 0, 0, 0))
    _check(_libc.prctl(_PR_SET_DUMPABLE, 1, 0, 0, 0))  # changing the user has closed /proc/self
    if status["NoNewPrivs"] == ["1"]:
        _check(_libc.prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0))


def take_descriptors(numbers, received):
    """Give the received descriptors their numbers in the stand-in, and buffer the streams as Python does."""
    moved = [fcntl.fcntl(each, fcntl.F_DUPFD, max(*numbers, *received) + 1) for each in received]
    for descriptor in received:
        os.close(descriptor)
    for number, descriptor in zip(numbers, moved, strict=True):
        os.dup2(descriptor, number)
        os.close(descriptor)
    sys.stdin = sys.__stdin__ = os.fdopen(0, "r", -1, "utf-8", "surrogateescape", "\n", closefd=False)
    sys.stdout = sys.__stdout__ = os.fdopen(1, "w", -1, "utf-8", "surrogateescape", "\n", closefd=False)
    sys.stderr = sys.__stderr__ = os.fdopen(2, "w", 1, "utf-8", "backslashreplace", "\n", closefd=False)


def main(shell):
    """Exit once the server listens. The server ends with the machine."""
    enter(shell, "net", "ipc", "pid", "mnt")
    install_stand_in()
    listener = listen()
    # Only a child is in the PID namespace. Its orphan is adopted there, so the machine's end waits for no outsider.
    if child := os.fork():
        os._exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
    if os.fork():
        os._exit(0)
    connection, request, received = serve(listener)
    pid, arguments, environment, numbers = marshal.loads(request)
    with connection:
        take_process_state(pid, environment)
        connection.send(b"running")
    take_descriptors(numbers, received)
    sys.executable = str(_STAND_IN)
    sys.orig_argv[1:] = arguments
    forkserver.run(arguments[1:] if arguments[0] == "-P" else arguments)


if __name__ == "__main__":
    main(sys.argv[1])
