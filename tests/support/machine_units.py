"""
The parts of a test machine's ``systemctl`` that read a unit together with its drop-in files.

``machine_units.py show UNIT`` prints the properties that come from the files. ``machine_units.py run UNIT`` runs a
unit to its end as its user, with its system call filter, and on a file system that is read-only except for its
``ReadWritePaths``. Only this script's own imports are available, because the interpreter runs without its site.
"""

import os
import pwd
import re
import shlex
import subprocess
import sys
from pathlib import Path

DIRECTORIES = (Path("/etc/systemd/system"), Path("/lib/systemd/system"))


def read(unit):
    """Return the unit's file and the values of each setting, or ``None`` twice if it is not installed."""
    instance, template = unit.partition("@")[2].rpartition(".")[0], re.sub(r"@.*\.", "@.", unit)
    main = next((each / template for each in DIRECTORIES if (each / template).exists()), None)
    if main is None:
        return None, None
    settings = {}
    for file in (main, *sorted((DIRECTORIES[0] / f"{unit}.d").glob("*.conf"))):
        for name, value in re.findall(r"^(\w+)=(.*)$", file.read_text(), re.MULTILINE):
            value = value.replace("%f", f"/{instance}") if instance else value
            settings[name] = [*settings.get(name, ()), value] if value else []
    return main, settings


def words(settings, name):
    return [word.replace("%%", "%") for value in settings.get(name, ()) for word in shlex.split(value)]


def environment(settings):
    return dict(word.split("=", 1) for word in words(settings, "Environment"))


def show(unit):
    main, settings = read(unit)
    print(f"LoadState={'loaded' if main else 'not-found'}")
    if main is None:
        return
    assignments = (f"{name}={value}" for name, value in environment(settings).items())
    escaped = (re.sub(r'["\\`$]', r"\\\g<0>", each) for each in assignments)
    print("Environment=" + " ".join(f'"{each}"' if re.search(r"[\\ '*?]", each) else each for each in escaped))
    for name in ("User", "WorkingDirectory"):
        print(f"{name}={''.join(settings.get(name, [])[-1:])}")
    for line in settings.get("ExecStart", ()):
        print(f"ExecStart={{ path={line.split()[0]} ; argv[]={line} ; ignore_errors=no }}")
    for path in settings.get("EnvironmentFile", ()):
        print(f"EnvironmentFiles={path.lstrip('-')} (ignore_errors={'yes' if path[0] == '-' else 'no'})")


def restrict_writes(settings):
    # The unit has a writable /tmp of its own, but the source may be below this one.
    for path in (
        "/tmp",
        *words(settings, "ReadWritePaths"),
        *(f"/var/lib/{each}" for each in words(settings, "StateDirectory")),
    ):
        subprocess.run(["mount", "--rbind", path.lstrip("-"), path.lstrip("-")], check=path[0] != "-")
    if settings["ProtectSystem"] == ["strict"]:
        subprocess.run(["mount", "-o", "remount,bind,ro", "/"], check=True)


def confine(unit, *command):
    """Replace this process with a command that has the unit's view of the file system."""
    _, settings = read(unit)
    restrict_writes(settings)
    os.chdir(os.getcwd())
    os.execvp(command[0], command)


def run(unit):
    main, settings = read(unit)
    variables, (user,) = environment(settings), settings["User"]
    variables["SANDBOXED_UNIT"] = str(main)  # for machine_forks.py
    restrict_writes(settings)
    os.chdir(settings.get("WorkingDirectory", ["/"])[0])
    os.umask(int(settings["UMask"][0], 8))
    for line in (*settings.get("ExecStartPre", ()), *settings["ExecStart"]):
        command = ["setpriv", "--reuid", user, "--regid", user, "--init-groups", "--no-new-privs"]
        command += [sys.executable, "-IS", Path(__file__).with_name("unit_sandbox.py"), main]
        for word in shlex.split(line):
            if re.fullmatch(r"\$\w+", word):
                command += shlex.split(variables[word[1:]])
            else:
                command.append(re.sub(r"\$\{(\w+)\}", lambda match: variables[match[1]], word))
        if subprocess.run(
            command,
            env={"PATH": "/usr/bin:/bin", "LANG": "C.UTF-8", "HOME": pwd.getpwnam(user).pw_dir, **variables},
        ).returncode:
            sys.exit(1)


if __name__ == "__main__":
    {"show": show, "run": run, "confine": confine}[sys.argv[1]](*sys.argv[2:])
