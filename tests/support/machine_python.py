"""
The stand-in for the interpreter on a test machine; see :mod:`tests.support.machine_forks`.

It imports only the interpreter's C modules, because ``socket`` and ``signal`` would triple its cost.
"""

import _signal
import _socket
import marshal
import posix
import sys

arguments = sys.argv[1:]
is_callfs = arguments[0].endswith(("/callfs", "/twistd")) or " ".join(arguments).startswith("-P -m callfs")
if not is_callfs or any(name.startswith(b"PYTHON") for name in posix.environ):
    posix.execv(sys.executable, [sys.executable, *arguments])

FORWARDED = (_signal.SIGHUP, _signal.SIGINT, _signal.SIGQUIT, _signal.SIGTERM, _signal.SIGUSR1, _signal.SIGUSR2)
_signal.pthread_sigmask(_signal.SIG_BLOCK, FORWARDED)

descriptors = [int(name) for name in posix.listdir("/proc/self/fd") if posix.access(f"/proc/self/fd/{name}", 0)]
rights = b"".join(each.to_bytes(4, sys.byteorder) for each in descriptors)
server = _socket.socket(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
server.connect("/run/forks/socket")
request = marshal.dumps((posix.getpid(), arguments, posix.environ, descriptors))
server.sendmsg([request], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, rights)])
if server.recv(16) != b"running":
    sys.exit("the fork server could not start the process; see /var/log/forks.log")

for number in FORWARDED:
    _signal.signal(number, lambda number, _frame: server.send(bytes([number])))
_signal.pthread_sigmask(_signal.SIG_UNBLOCK, FORWARDED)
status = int(server.recv(16))
if status < 0:
    if -status != _signal.SIGKILL:
        _signal.signal(-status, _signal.SIG_DFL)
    posix.kill(posix.getpid(), -status)
posix._exit(status)
