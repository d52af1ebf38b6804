"""A test machine's forked programs behave as new interpreters do."""

import pytest

from tests import tiers

PROBE = """
import os, re, resource, sys, time
print("callfs.cli" in sys.modules, file=sys.stderr)
print(re.findall(r"(?m)^(?:Umask|[UG]id|Groups|Cap(?:Inh|Prm|Eff)|NoNewPrivs).*", open("/proc/self/status").read()))
print([os.readlink(f"/proc/self/ns/{kind}") for kind in ("mnt", "net", "pid")], sorted(os.listdir("/proc/self/fd")))
print(os.getcwd(), sys.argv, os.environ["WORD"], input(), resource.getrlimit(resource.RLIMIT_NOFILE))
print(sys.stdout.line_buffering, sys.stdout.write_through, flush=True)
time.sleep(int(sys.argv[1]))
sys.exit(3)
"""


@pytest.fixture
def machine(new_machine, monkeypatch):
    monkeypatch.setattr(tiers, "selected", "system")
    machine = new_machine()
    machine.write("/run/callfs", PROBE)
    machine.run("export WORD=é; chmod 644 /run/callfs")
    return machine


@pytest.mark.parametrize(
    "wrapper",
    [
        "",
        "runuser -u nobody --",
        "setpriv --reuid 7 --regid 8 --groups 9 --no-new-privs --{inh,ambient}-caps=-all,+net_bind_service",
    ],
)
def test_inherited_state(machine, wrapper):
    def probe(python):
        command = f"cd /etc; umask 027; ulimit -n 99; {wrapper} $VENV/bin/{python} /run/callfs 0 5</dev/null"
        return machine.run(f"({command}) || echo status $?", typed="typed\n"), machine.read("/run/err")

    state, errors = probe("python")
    assert (state.splitlines()[-1], errors) == ("status 3", "False\n")
    assert probe("forked-python") == (state, "True\n")


@pytest.mark.parametrize(("name", "status"), [("TERM", 143), ("KILL", 137)])
def test_a_signal_ends_the_program(machine, name, status):
    machine.run("$VENV/bin/forked-python /run/callfs 1000 <<<typed >state &")
    machine.wait_for("test -s state")
    assert machine.run(f"pid=$(cat /run/forks/$!); kill -{name} $!; wait $! || echo $?") == f"{status}\n"
    machine.wait_for("test ! -e /proc/$pid")
