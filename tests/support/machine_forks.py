"""
Runs ``callfs`` on a test machine in processes from :mod:`tests.support.forkserver`, which saves its imports.

``machine_forks.py serve`` starts the server. ``machine_forks.py run ARGUMENT...`` runs a command as root
with the caller's streams, directory and environment. Only the standard library is available.
"""

import json
import os
import socket
import sys

ADDRESS = "\0callfs-forks"  # each machine has its own network namespace


def serve():
    listener = socket.create_server(ADDRESS, family=socket.AF_UNIX)
    control, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    if os.fork() == 0:
        theirs.set_inheritable(True)
        os.chdir(os.environ["SOURCE"])
        arguments = ["-m", "tests.support.forkserver", str(theirs.fileno()), "callfs.cli.setup.command"]
        os.execv(sys.executable, [sys.executable, *arguments])
    theirs.close()
    if os.fork() == 0:
        while True:
            with listener.accept()[0] as caller:
                socket.send_fds(caller, [b"."], [control.fileno()])


def run(*arguments):
    server = socket.socket(socket.AF_UNIX)
    server.connect(ADDRESS)
    control = socket.socket(fileno=socket.recv_fds(server, 1, 1)[1][0])
    launch = {"arguments": ["-m", "callfs", *arguments], "folder": os.getcwd(), "environment": dict(os.environ)}
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with theirs:
        socket.send_fds(control, [json.dumps(launch | {"namespace": None}).encode()], [theirs.fileno(), 0, 1, 2])
    _pid, status = ours.recv(16), int(ours.recv(16))
    sys.exit(status if status >= 0 else 128 - status)


if __name__ == "__main__":
    {"serve": serve, "run": run}[sys.argv[1]](*sys.argv[2:])
