"""The parts of the service's installation that need no machine."""

import hashlib
import os
import re
from dataclasses import replace
from itertools import combinations
from pathlib import Path
from types import SimpleNamespace

import pytest

from callfs.cli.setup import firewall, systemd
from callfs.cli.setup.service import plan, program, sudo_path, unit_files
from callfs.cli.setup.service.program import Program, is_older
from callfs.config.schema import Config, ServerConfig
from callfs.offline.reporting import CommandFailed
from tests.support import manual


def test_order_of_versions():
    names = ["0.6.0.dev0-ffff", "0.6.0-9999", "0.6.1", "0.10.0.dev0+test-0000", "0.10.0"]
    assert all(is_older(one, other) and not is_older(other, one) for one, other in combinations(names, 2))
    assert not is_older("0.6.0-1111", "0.6.0+test-2222")


def test_an_edit_below_the_heading_of_a_unit_is_noticed(tmp_path, monkeypatch):
    monkeypatch.setattr(unit_files, "DIRECTORY", tmp_path)
    monkeypatch.setattr(systemd, "is_installed", lambda _unit: True)
    for path, content in unit_files.contents(SimpleNamespace(name="0.6.0", commands="/opt/bin")).items():
        path.write_bytes(content)
    assert unit_files.foreign_units() is None
    with (unit := tmp_path / systemd.SERVICE).open("a") as file:
        file.write("[Service]\nMemoryMax=1G\n")
    assert f"edited by hand: {unit}. " in unit_files.foreign_units()


def test_units_of_an_earlier_release_are_replaced(tmp_path, monkeypatch):
    monkeypatch.setattr(unit_files, "DIRECTORY", tmp_path)
    monkeypatch.setattr(systemd, "is_installed", lambda _unit: True)
    monkeypatch.setattr(systemd, "read_unit", lambda _unit: SimpleNamespace(is_running=True))
    monkeypatch.setattr(program, "require_usable", lambda _program: None)
    monkeypatch.setattr(plan, "COMMAND", tmp_path / "callfs")
    body = "[Service]\nPrivateUsers=yes\n"
    checksum = hashlib.sha256(body.encode()).hexdigest()[:16]
    for path in (units := unit_files.contents(program.running())):
        path.write_text(f"# Installed by 'callfs setup' (0.6.0-0123456789ab, checksum {checksum}).\n{body}")
    steps = plan.ServicePlan(SimpleNamespace(install_only=True, allow_older_build=False)).steps
    assert f"Write {len(units)} units to {tmp_path}" in [each.text for each in steps]


@pytest.mark.tools
def test_environment_on_systemd_239(tmp_path, monkeypatch):
    """A directory with a space must not read as none, which would turn the backups off."""
    outputs = {
        "systemctl": "LoadState=loaded\nEnvironment=A=1 [unprintable]",
        "busctl": r'as 2 "A=1" "BACKUP_DIRECTORY=/mnt/My \"Disk\" \303\244"',
    }
    for name, output in outputs.items():
        (tmp_path / name).write_text(f"#!/bin/sh\ncat <<'END'\n{output}\nEND\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.defpath}")
    assert systemd.read_unit(systemd.BACKUP).environment == {"A": "1", "BACKUP_DIRECTORY": '/mnt/My "Disk" ä'}
    (tmp_path / "busctl").write_text("#!/bin/sh\nexit 1\n")
    with pytest.raises(CommandFailed, match="cannot read the environment"):
        systemd.read_unit(systemd.BACKUP)


def test_an_older_build_of_the_installed_version_is_refused(tmp_path, monkeypatch):
    for name, time in (("old", 1_700_000_000), ("new", 1_700_000_001)):
        (package := tmp_path / name / "lib/python3.13/site-packages/callfs").mkdir(parents=True)
        (package / "build.txt").write_text(f"revision={name}\nmodified=no\ntime={time}\n")
    monkeypatch.setattr(unit_files, "DIRECTORY", tmp_path)
    monkeypatch.setattr(systemd, "is_installed", lambda _unit: True)
    monkeypatch.setattr(systemd, "read_unit", lambda _unit: SimpleNamespace(is_running=False))
    monkeypatch.setattr(program, "require_usable", lambda _program: None)
    monkeypatch.setattr(plan, "COMMAND", tmp_path / "callfs")

    def warnings(installed, running, version="0.7.0", allowed=False):
        for path, content in unit_files.contents(Program("0.7.0", tmp_path / installed / "bin", None)).items():
            path.write_bytes(content)
        monkeypatch.setattr(program, "running", lambda: Program(version, tmp_path / running / "bin", None))
        monkeypatch.setattr(plan, "read_build", lambda: program.build_of(tmp_path / running / "bin"))
        options = SimpleNamespace(install_only=True, allow_older_build=allowed)
        return "".join(each for each in plan.ServicePlan(options).warnings() if "build" in each)

    with pytest.raises(CommandFailed, match=r"old of .*:20 UTC, but .* new of .*:21 UTC .* --allow-older-build"):
        warnings("new", "old")
    assert "replaces the newer build new" in warnings("new", "old", allowed=True)
    with pytest.raises(CommandFailed, match="To go back"):
        warnings("new", "old", "0.6.9", allowed=True)
    assert "installed: not recorded" in warnings("unstamped", "old")
    assert "this one: not recorded" in warnings("new", "unstamped")
    assert warnings("old", "new") == warnings("unstamped", "unstamped") == warnings("new", "old", "0.7.1") == ""


@pytest.mark.parametrize(
    ("main", "included", "result"),
    [
        ("Defaults    secure_path = /sbin:/bin:SBIN", "", "link"),
        ('Defaults env_reset, \\\n  secure_path="SBIN"', "", "link"),
        ("Defaults secure_path=/sbin:/bin", "", "warning"),
        ('Defaults\tsecure_path="/usr/local/bin:SBIN"', "", ""),
        ("Defaults secure_path=SBIN", "Defaults secure_path=SBIN:/usr/local/bin", ""),
        ("Defaults secure_path=SBIN", "Defaults !secure_path", ""),
        ("# Defaults secure_path=SBIN", "Defaults:alice secure_path=SBIN", ""),
    ],
)
def test_the_command_is_linked_where_sudo_finds_it(tmp_path, monkeypatch, main, included, result):
    monkeypatch.setattr(sudo_path, "SUDOERS", tmp_path / "sudoers")
    monkeypatch.setattr(sudo_path, "LINK", tmp_path / "callfs")
    (tmp_path / "sudoers.d").mkdir()
    for name, text in {
        "sudoers": main,
        "sudoers.d/a": included,
        "sudoers.d/b.old": "Defaults !secure_path",
    }.items():
        (tmp_path / name).write_text(text.replace("SBIN", str(tmp_path)) + "\n")
    for step in sudo_path.steps():
        step.run()
    assert (sudo_path.LINK.is_symlink(), any(sudo_path.warnings())) == (result == "link", result == "warning")
    assert not list(sudo_path.steps())


@pytest.mark.tools
def test_ports_that_firewalld_closes(tmp_path, monkeypatch):
    """The answers have the format of firewalld 1.3."""
    (tmp_path / "firewall-cmd").write_text("""#!/bin/sh
case "$*" in
--get-default-zone | --get-zone-of-interface=*) echo public ;;
--info-service=ssh) printf 'ssh\n  ports: 22/tcp\n  source-ports: 80/tcp\n' ;;
--info-service=https) printf 'https\n  ports: 443/tcp\n' ;;
"--zone=public --list-all") printf "public (active)\n  target: default\n$RULES\n" ;;
*) exit 2 ;;
esac
""")
    server = ServerConfig(listen_addr=":443", acme_domains=("files.example.org",))
    config = Config(server=server, sftp=replace(Config().sftp, listen_addr="127.0.0.1:2022"))
    monkeypatch.setenv("PATH", str(tmp_path))
    assert firewall.warning(config) is None
    (tmp_path / "firewall-cmd").chmod(0o755)
    for rules, closed in {
        "  services: ssh\n  ports: 443/udp": "80/tcp, 443/tcp",
        "  services: https ssh": "80/tcp",
        '  ports: 1-79/tcp 81-500/tcp\n\trule port port="80" protocol="tcp" reject': "80/tcp",
    }.items():
        monkeypatch.setenv("RULES", rules)
        assert firewall.warning(config).startswith(f"firewalld closes {closed} to other machines")
    assert "'firewall-cmd --zone=public --add-port=80/tcp --permanent'" in firewall.warning(config)
    monkeypatch.setenv("RULES", '  services: https\n\trule family="ipv4" port port="80" protocol="tcp" accept')
    assert firewall.warning(config) is None


IN_SYSTEMD_239 = """
After AmbientCapabilities Backlog BindReadOnlyPaths CPUSchedulingPolicy CacheDirectory CacheDirectoryMode
CapabilityBoundingSet
Description Documentation Environment ExecReload ExecStart ExecStartPre Group IOSchedulingClass IOSchedulingPriority
LimitNOFILE ListenStream LockPersonality LogsDirectory LogsDirectoryMode MemoryMax Nice NoDelay NoNewPrivileges
OnCalendar OnFailure Persistent PrivateDevices PrivateTmp ProtectControlGroups ProtectHome ProtectKernelModules
ProtectKernelTunables ProtectSystem RandomizedDelaySec ReadWritePaths RemoveIPC RequiresMountsFor Restart
RestartPreventExitStatus RestartSec RestrictAddressFamilies RestrictNamespaces RestrictRealtime RuntimeDirectory
RuntimeDirectoryPreserve StartLimitIntervalSec StateDirectory StateDirectoryMode SuccessExitStatus
SystemCallArchitectures SystemCallErrorNumber SystemCallFilter TimeoutStartSec TimeoutStopSec TriggerLimitBurst
TriggerLimitIntervalSec Type UMask User WantedBy Wants WatchdogSec WorkingDirectory
"""
"""The directives that work on RHEL 8 without user namespaces. That excludes PrivateUsers."""
DISPENSABLE = """
LogRateLimitBurst LogRateLimitIntervalSec OOMPolicy PrivateIPC ProtectClock ProtectHostname ProtectKernelLogs
ProtectProc RestrictSUIDSGID
"""
"""Newer directives. An older systemd ignores them, and the unit still works."""
CHOICES_IN_SYSTEMD_239 = {
    "Type": "notify oneshot",
    "Restart": "always on-abnormal on-failure",
    "ProtectSystem": "full strict",
    "SystemCallFilter": "@system-service ~@privileged @resources mincore sched_setaffinity sched_setscheduler "
    "seccomp setpriority setrlimit",
}


def test_units_and_recipes_need_neither_a_new_systemd_nor_user_namespaces():
    """Before you extend one of the lists, look up the version in systemd's manual."""
    texts = [each.read_text() for each in (manual.ROOT / "etc/systemd").iterdir()]
    texts += [each.text for page in manual.PAGES for each in manual.select(page, "[Service]")]
    texts += [systemd.drop_in_text({"A": "b"}, [Path("/a")], Path("/b")), systemd.data_drop_in_text([Path("/a")])]
    settings = re.findall(r"(?m)^#?([A-Z]\w+)=(.*)", "\n".join(texts).replace("\\\n", ""))
    # The manual has a second recipe for a systemd without credentials.
    assert {name for name, _ in settings} - {*IN_SYSTEMD_239.split(), *DISPENSABLE.split()} == {"LoadCredential"}
    for name, value in settings:
        # An older systemd cannot build the sandbox for such a command if the unit has a credential.
        assert name != "ExecStartPre" or value.startswith("+"), value
        assert set(re.findall("%(.)", value)) <= set("%fhinNt"), value
        assert set(value.split()) <= set(CHOICES_IN_SYSTEMD_239.get(name, value).split()), value
        assert value in ("yes", "no") or not name.startswith("Private"), value
