"""The guide for a second site, on two machines. The main one is attacked, and then lost."""

import ssl

import pytest

from tests.manual.test_quick_starts import follow
from tests.support.manual import blocks

pytestmark = pytest.mark.timeout(300)

PASSWORD = "correct horse battery"
HOSTS = {"files.example.org": "10.0.0.1", "offsite.example.org": "10.0.0.2"}
LOG = "/var/log/callfs-sync@projects.log"


def set_up(new_machine, host):
    machine = new_machine(HOSTS[host]).install()
    machine.write("/etc/hosts", "127.0.0.1 localhost\n" + "".join(f"{ip} {name}\n" for name, ip in HOSTS.items()))
    options = f"--yes --host {host} --certificate self-signed --password-file - --no-backup --sharing explicit"
    machine.run(f"callfs setup {options}", typed=PASSWORD)
    return machine


def test_the_main_server_is_lost_and_work_continues_on_the_copy(new_machine):
    main, offsite = machines = [set_up(new_machine, host) for host in HOSTS]
    trusted = "".join(each.read("/etc/callfs/self-signed.crt") for each in machines)
    offsite.write("/usr/lib/ssl/trusted.pem", trusted)  # as if they were from a public CA
    offsite.run(f"ln -sf /usr/lib/ssl/trusted.pem {ssl.get_default_verify_paths().openssl_cafile}")
    member = main.run("callfs user add alice --group team").strip()
    main.run(
        "callfs mkdir /projects --share-with group:team\n"
        "for name in plan draft/notes; do echo $name | callfs put - /projects/$name; done\n"
        "callfs chmod o-r /projects/draft; callfs tag /projects/plan --set a=b"
    )
    key, prepare, start, status, undo, preview, copy_back, end, people = blocks("second-site")
    main.run(key)
    offsite.write("main.key", main.read("main.key"))
    offsite.run(prepare + start)
    offsite.wait_for(f"grep -q 'up to date' {LOG}")
    assert len(offsite.read(LOG).splitlines()) == 1, "no warning, and no note about private copies"
    offsite.run("set +o pipefail")  # the status also asks for a backup
    follow(offsite, "second-site", status)
    offsite.run("set -o pipefail")
    assert offsite.attempt("echo | runuser -u callfs-sync -- callfs put - main:/projects/new")
    assert offsite.attempt("runuser -u callfs-sync -- cat /etc/callfs/config.yaml")

    main.run("callfs mv /projects/plan /projects/final")
    offsite.wait_for("callfs cat /projects/final")
    offsite.run("BEFORE=$(date -u +%Y-%m-%dT%H:%M:%S.%6NZ)")
    main.run(
        "callfs rm -r --permanent /projects/draft; echo encrypted | callfs put - /projects/final\n"
        "callfs mv /projects/final /projects/final.locked"
    )
    offsite.wait_for(
        """[ "$(callfs ls /projects) $(callfs cat /projects/final.locked)" = 'final.locked encrypted' ]"""
    )
    offsite.run(undo)
    offsite.run(preview, typed=main.key)
    offsite.run(copy_back)
    assert "final.locked" not in main.run("callfs ls /projects")
    main.run(f"export CALLFS_CLIENT_URL=https://files.example.org CALLFS_CLIENT_KEY={member}")
    main.run("export CALLFS_CLIENT_CA_FILE=/etc/callfs/self-signed.crt")
    assert main.run("callfs cat /projects/final") == "plan\n"
    assert main.attempt("callfs ls /projects/draft")
    main.close()
    offsite.run(end)
    assert "behind" not in offsite.run("callfs status || true")

    alice = offsite.run(people, typed=f"{PASSWORD}\n" * 2).split()[1]
    offsite.run(f"export CALLFS_CLIENT_URL=https://offsite.example.org CALLFS_CLIENT_KEY={alice}")
    assert offsite.run("callfs cat /projects/final; callfs tag /projects/final") == "plan\n/projects/final: a=b\n"
    offsite.run("echo continued | callfs put - /projects/final")
    assert offsite.attempt("callfs ls /projects/draft")
    offsite.run("CALLFS_CLIENT_URL= callfs chown -R alice /projects/draft")
    assert offsite.run("callfs cat /projects/draft/notes") == "draft/notes\n"
