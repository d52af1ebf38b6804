"""The confinement of the thumbnail decoder, and the report of a system that cannot confine it."""

import signal
import subprocess
import sys

import pytest

from tests.support.advice import follows_advice
from tests.support.forking import child_environment
from tests.support.images import plain
from tests.support.waiting import eventually

FORBIDDEN = (
    "open('file')",
    "os.stat('file')",
    "os.truncate('file', 0)",
    "os.chmod('file', 0)",
    "os.utime('file', (0, 0))",
    "os.link('file', 'link')",
    "os.symlink('file', 'symlink')",
    "os.mkdir('directory')",
    "os.rename('file', 'renamed')",
    "os.unlink('file')",
    "socket.socket()",
    "os.kill(parent, 0)",
    "resource.prlimit(parent, resource.RLIMIT_NOFILE)",
    "os.fork() or os._exit(0)",
    "os.execv(sys.executable, ['python', '-c', ''])",
)
CONFINED = """
import os, resource, socket, sys, threading
from callfs.fs.thumbnails.decoder_main import restrict_process

def attempt():
    for call in sys.argv[1:]:
        try:
            eval(call)
        except PermissionError:
            print(call)

parent = os.getppid()
restrict_process()
attempt()
thread = threading.Thread(target=attempt)
thread.start()
thread.join()
"""
WITHOUT_SECCOMP = """
import ctypes, errno, os, sys
from callfs.fs.thumbnails.sandbox import _ACT_ALLOW, _ACT_ERRNO, _CMP_EQ, _Comparison

PR_SET_SECCOMP = 22
library = ctypes.CDLL("libseccomp.so.2")
library.seccomp_init.restype = ctypes.c_void_p
context, number = ctypes.c_void_p(library.seccomp_init(_ACT_ALLOW)), library.seccomp_syscall_resolve_name
option = ctypes.byref(_Comparison(0, _CMP_EQ, PR_SET_SECCOMP))
library.seccomp_rule_add_array(context, _ACT_ERRNO | errno.ENOSYS, number(b"seccomp"), 0, None)
library.seccomp_rule_add_array(context, _ACT_ERRNO | errno.EINVAL, number(b"prctl"), 1, option)
assert library.seccomp_load(context) == 0
os.execv(sys.argv[1], sys.argv[1:])
"""
"""A wrapper whose command gets the errors of a kernel without seccomp."""


def python(folder, *arguments):
    command = [sys.executable, *arguments]
    return subprocess.run(command, cwd=folder, env=child_environment(), capture_output=True, text=True, timeout=60)


def test_no_thread_reaches_files_the_network_or_other_processes(tmp_path):
    (tmp_path / "file").write_text("content")
    done = python(tmp_path, "-c", CONFINED, *FORBIDDEN)
    assert done.stdout.splitlines() == [*FORBIDDEN, *FORBIDDEN], done.stderr
    assert {each.name: each.read_text() for each in tmp_path.iterdir()} == {"file": "content"}


def test_a_codec_can_abort(tmp_path):
    assert python(tmp_path, "-c", CONFINED, "os.abort()").returncode == -signal.SIGABRT


@pytest.mark.slow
@follows_advice("callfs.jobs.health.fallbacks", "set thumbnails.enabled to false")
def test_doctor_reports_a_kernel_without_seccomp(start_daemon, tmp_path):
    daemon = start_daemon(wrapper=(sys.executable, "-c", WITHOUT_SECCOMP))
    assert daemon.client().get(daemon.client().stored("/picture", plain()), "thumbnail=320").status == 200
    eventually(lambda: "thumbnail_decoder_unconfined" in daemon.log_text())
    doctor = ("-m", "callfs", "doctor", "-c", str(daemon.config_path))
    done = python(tmp_path, *doctor)
    assert done.returncode == 1
    assert "FINDING node-1: thumbnail sandbox: the kernel refused the seccomp filter" in done.stdout

    daemon.terminate()
    daemon.write_config({"thumbnails": {"enabled": False}})
    daemon.start()
    done = python(tmp_path, *doctor)
    assert done.returncode == 0
    assert "sandbox" not in done.stdout
