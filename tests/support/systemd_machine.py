"""
A disposable machine whose first process is the real systemd, so that the shipped units run in their real sandbox.

systemd gets a new cgroup below the test's own, and sees only that. It starts no unit of the host except journald.
It cannot change the kernel's settings, clock or modules.
"""

import os
import secrets
import shlex
import sys
import sysconfig
from contextlib import suppress
from pathlib import Path
from typing import Self

from callfs.runtime.cgroups import cgroups
from callfs.runtime.mounts import file_system_type
from tests.support.machine import Machine
from tests.support.waiting import eventually

# This replaces the last step of the boot. The shell reads the test's commands beside systemd, which discards stdin.
_START = r"""
mkdir -p root/sys && mount -t sysfs -o ro sysfs root/sys && mount -t cgroup2 cgroup2 root/sys/fs/cgroup
mount --bind -o ro root/proc/sys root/proc/sys
# Like a real disk, and unlike the overlay, this directory supports reads that must not block.
mkdir root/disk && mount --bind "$DISK" root/disk
rm -rf root/{etc,usr/lib}/systemd/system-generators root/usr/lib/systemd/system/*.{wants,requires}
rm -rf root/etc/systemd/system{,.conf.d}/* root/etc/{fstab,machine-id} root/var/log/journal
tr -d - </proc/sys/kernel/random/uuid >root/etc/machine-id
printf '[Unit]\nWants=systemd-journald.service\n' >root/etc/systemd/system/default.target
mount --make-rshared root
setsid chroot root bash --norc <&0 &
exec setpriv --bounding-set -sys_time,-sys_module,-sys_rawio,-sys_boot,-audit_control,-audit_read,-syslog \
    env -i container=other "$(command -v chroot)" root /lib/systemd/systemd --system </dev/null >&2
"""

# The sandbox hides /home, /root and /tmp, where the interpreter, its packages and the source may be.
_INSTALL = r"""
mkdir -p /opt/{python,packages,source}
mount --bind "$BASE_PREFIX" /opt/python; mount --bind "$PACKAGES" /opt/packages; mount --bind "$SOURCE" /opt/source
find /opt/python/lib -maxdepth 1 -name 'libpython*.so*' -exec ln -sf {} /usr/lib/ ';'
/opt/python/bin/python$VERSION -m venv --without-pip /opt/callfs
printf '/opt/source
/opt/packages
' >/opt/callfs/lib/python$VERSION/site-packages/callfs.pth
for name in callfs twistd; do
    { echo '#!/opt/callfs/bin/python'; cat "$VENV/bin/$name"; } | install /dev/stdin /opt/callfs/bin/$name
done
/opt/callfs/bin/callfs setup --install-only --yes
PATH=/usr/local/bin:/usr/bin:/usr/sbin
install -d -o callfs -g callfs -m 750 /disk/data && mount --bind /disk/data /var/lib/callfs
"""


class SystemdMachine(Machine):
    """
    A machine on which ``systemctl`` and ``journalctl`` are the real programs.

    :param folder: an empty directory. The machine's ``/disk`` is stored in it.
    """

    def __init__(self, folder: Path) -> None:
        self._cgroup = _own_cgroup() / f"callfs-test-{secrets.token_hex(4)}"
        self._cgroup.mkdir()
        (folder / "machine").mkdir()
        (folder / "disk").mkdir()
        enter = ("sh", "-c", 'echo $$ > "$0" && exec "$@"', str(self._cgroup / "cgroup.procs"))
        wrapper = (*enter, "env", f"DISK={folder / 'disk'}", "unshare", "--cgroup", "--uts")
        try:
            super().__init__(folder / "machine", fresh=True, wrapper=wrapper, start=_START)
            self.run('PATH="${PATH#*:}"')  # without the stand-ins
            self.wait_for("systemctl is-active default.target systemd-journald")
        except BaseException:
            self.close()
            raise

    def install(self) -> Self:
        """Install CallFS like the manual does from source, without starting the service."""
        names = {
            "BASE_PREFIX": sys.base_prefix,
            "PACKAGES": sysconfig.get_path("purelib"),
            "VERSION": sysconfig.get_python_version(),
        }
        self.run(" ".join(f"{name}={shlex.quote(value)}" for name, value in names.items()) + _INSTALL)
        self.use_key(self.administrator_key)
        return self

    def edit(self, unit: str, name: str, *settings: str) -> None:
        """Write a drop-in file for a service, like ``systemctl edit``. Later names take precedence."""
        self.write(f"/etc/systemd/system/{unit}.service.d/{name}.conf", "\n".join(("[Service]", *settings, "")))
        self.run("systemctl daemon-reload")

    def close(self) -> None:
        """End all processes, and discard all files and cgroups."""
        super().close()
        eventually(lambda: _remove_cgroups(self._cgroup), what="empty cgroups")


def _own_cgroup() -> Path:
    """Return this process's directory in cgroup v2, which systemd needs even without controllers."""
    own = next((each for each in cgroups("") if file_system_type(str(each)) == "cgroup2"), None)
    assert own is not None, "this test needs cgroup v2: mount -t cgroup2 cgroup2 /sys/fs/cgroup/unified"
    return own


def _remove_cgroups(top: Path) -> bool:
    """Remove the empty cgroups of a tree, and return whether that was all of it."""
    for directory, _, _ in os.walk(top, topdown=False):
        with suppress(OSError):
            os.rmdir(directory)
    return top.name not in os.listdir(top.parent)
