"""
Checks the installed client on this system, with only the standard library: ``python tests/portable/checks.py``.

They use the server of ``CALLFS_CLIENT_URL`` if ``CALLFS_TEST_DIRECTORY`` names a directory on it. Otherwise they
start ``stand_in.py``, because the real server needs Linux. ``test_systems.py`` runs them against both.
"""

# ruff: noqa: PT009, PT027 - pytest is not installed where these checks run

import asyncio
import importlib.util
import os
import stat
import subprocess
import sys
import tempfile
import time
import unittest
from contextlib import chdir
from datetime import UTC, datetime
from pathlib import Path
from unittest import mock

from callfs.client import AsyncClient, connect, safe_local_join
from callfs.client.local_files import MIN_RESUMABLE_BYTES
from callfs.runtime.portable import local_os, lock

WINDOWS = sys.platform == "win32"
IS_WINE = WINDOWS and hasattr(importlib.import_module("ctypes").windll.ntdll, "wine_get_version")
REAL_DIRECTORY = os.environ.get("CALLFS_TEST_DIRECTORY")
CONTENT = b"line\r\nline\n\x1a\x00\xff"
"""Bytes that text mode would change."""
REFUSED = ("C:escaped.txt", "10:30.txt", "dot.", "space ", "nul", "COM1.txt", "what?", 'a"b')

on_windows = unittest.skipUnless(WINDOWS, "only for Windows")
on_real_windows = unittest.skipUnless(WINDOWS and not IS_WINE, "needs NTFS")
with_real_server = unittest.skipUnless(REAL_DIRECTORY, "needs the real server")
with_fsspec = unittest.skipUnless(importlib.util.find_spec("fsspec"), "needs fsspec")


def setUpModule():
    os.umask(0o022)
    if not REAL_DIRECTORY:
        command = [sys.executable, Path(__file__).with_name("stand_in.py")]
        server = unittest.enterModuleContext(
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        )
        unittest.addModuleCleanup(server.stdin.close)
        os.environ.update(CALLFS_CLIENT_URL=server.stdout.readline().decode().strip(), CALLFS_CLIENT_KEY="key")


def is_private(path):
    return not local_os.stat(path).st_mode & stat.S_IROTH


def tree(directory):
    return {
        each.relative_to(directory).as_posix(): each.read_bytes()
        for each in Path(directory).rglob("*")
        if each.is_file()
    }


def create(*paths):
    for path in map(Path, paths):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(CONTENT)


def wait_for(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, "the condition was not met in time"
        time.sleep(0.05)


class Interrupted(Exception):
    pass


class Case(unittest.TestCase):
    """Runs in an empty working directory, with an empty directory on the server and a profile of its own."""

    def setUp(self):
        base = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.profile = base / "profile"
        (base / "work").mkdir()
        self.enterContext(chdir(base / "work"))
        places = dict.fromkeys(("HOME", "USERPROFILE", "LOCALAPPDATA"), str(self.profile))
        self.enterContext(mock.patch.dict(os.environ, places))
        for name in ("XDG_CONFIG_HOME", "XDG_STATE_HOME", "XDG_CACHE_HOME"):
            os.environ.pop(name, None)
        self.files = self.enterContext(connect())
        self.top = f"{REAL_DIRECTORY or ''}/{os.urandom(4).hex()}"
        self.files.mkdir(self.top)

    def callfs(self, *arguments, status=0, typed=b""):
        """Run a command, and return its standard output and error."""
        command = [sys.executable, "-m", "callfs", *arguments]
        done = subprocess.run(command, input=typed, capture_output=True, timeout=120, check=False)
        self.output = done.stdout
        text = (done.stdout + done.stderr).decode(errors="replace")
        self.assertEqual(done.returncode, status, text)
        self.assertNotIn("Traceback", text)
        return text

    def begin(self, *arguments):
        flags = subprocess.CREATE_NEW_PROCESS_GROUP if WINDOWS else 0
        command = [sys.executable, "-m", "callfs", *arguments]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.DEVNULL, "stderr": subprocess.PIPE}
        process = self.enterContext(subprocess.Popen(command, creationflags=flags, **pipes))
        self.addCleanup(process.kill)
        return process

    def store(self, *names, **options):
        for name in names:
            self.files.write(f"{self.top}/{name}", CONTENT, **options)

    def remote_names(self, directory=""):
        return [each.name for each in self.files.list(f"{self.top}/{directory}")]


class Transfers(Case):
    def test_round_trip(self):
        names = ["a", "sub/日本語 é.txt", "sub/[1].txt", *(f"many/{number}" for number in range(40))]
        create(*(f"source/{name}" for name in names))
        os.utime("source/a", (1_000_000_000, 1_000_000_000))
        self.callfs("put", os.path.abspath("source"), self.top)
        self.callfs("get", f"{self.top}/source", f"new{os.sep}")
        self.assertEqual(tree("new/source"), dict.fromkeys(names, CONTENT))
        self.assertEqual(os.stat("new/source/a").st_mtime, 1_000_000_000)
        self.assertIn("0 files copied", self.callfs("sync", os.path.abspath("new/source"), f":{self.top}/source"))
        self.assertIn("日本語 é.txt", self.callfs("ls", f"{self.top}/source/sub"))

    def test_pipes_are_binary(self):
        self.callfs("put", "-", f"{self.top}/a", typed=CONTENT)
        self.callfs("cat", f"{self.top}/a")
        self.assertEqual(self.output, CONTENT)
        self.callfs("get", f"{self.top}/a", os.devnull)
        self.assertEqual(os.listdir(), [])

    def test_sync_replaces_renames_and_deletes(self):
        self.store("changed", "Case", "touched")
        create("copy/old/deep/file", "copy/case", "copy/touched")
        Path("copy/changed").write_bytes(b"old")
        self.callfs("sync", "--delete", f":{self.top}", "copy")
        self.assertEqual(tree("copy"), dict.fromkeys(("changed", "Case", "touched"), CONTENT))
        self.assertEqual(len(os.listdir("copy")), 3)
        self.assertIn("3 unchanged", self.callfs("sync", f":{self.top}", "copy"))

    def test_a_long_path(self):
        path = "/".join(["d" * 100] * 3) + "/file"
        self.store(f"deep/{path}", "other")
        self.callfs("get", f"{self.top}/deep", "copy")
        self.callfs("put", "copy", self.top)
        self.assertEqual(self.files.read(f"{self.top}/copy/{path}"), CONTENT)
        self.files.mkdir(f"{self.top}/empty")
        self.callfs("sync", "--delete", "--allow-empty", f":{self.top}/empty", "copy")
        self.assertEqual(os.listdir("copy"), [])

    def test_a_large_directory_is_listed_completely(self):
        names = {f"{number:0100}" for number in range(400)}
        create(*names)
        descriptor = local_os.open(".", os.O_RDONLY | local_os.O_DIRECTORY)
        self.addCleanup(os.close, descriptor)
        self.assertEqual([set(local_os.listdir(descriptor)) for _ in range(2)], [names, names])

    def test_a_time_before_1970(self):
        self.store("old")
        self.files.change(f"{self.top}/old", mtime=datetime(1960, 6, 15, tzinfo=UTC))
        self.assertIn("1960-06", self.callfs("ls", "-l", self.top))

    def test_a_download_resumes(self):
        content, counts = os.urandom(MIN_RESUMABLE_BYTES), []
        self.files.write(f"{self.top}/large", content)

        def interrupt(count):
            counts.append(count)
            if sum(counts) > len(content) // 2:
                raise Interrupted

        with self.assertRaises(Interrupted):
            self.files.download(f"{self.top}/large", "large", progress=interrupt)
        counts.clear()
        self.files.download(f"{self.top}/large", "large", progress=counts.append)
        self.assertGreater(counts[0], len(content) // 2)
        self.assertTrue(tree(".") == {"large": content})

    def test_a_lock_excludes_others_but_not_readers(self):
        create("file")
        with open("file", "rb") as first, open("file", "rb") as second:
            lock(first.fileno())
            self.assertRaises(BlockingIOError, lock, second.fileno())
            self.assertEqual(second.read(), CONTENT)

    def test_async_client(self):
        async def run():
            async with AsyncClient.from_client(connect()) as files:
                await asyncio.gather(*(files.write(f"{self.top}/{name}", CONTENT) for name in "abc"))
                await files.download(f"{self.top}/b", "b")

        asyncio.run(run())
        self.assertEqual(tree("."), {"b": CONTENT})

    def test_every_command_starts(self):
        code = "from callfs import cli; [cli.main.get_command(None, name) for name in cli._PORTABLE]"
        subprocess.run([sys.executable, "-c", code], stdin=subprocess.DEVNULL, check=True)
        if sys.platform != "linux":
            self.assertIn("needs Linux", self.callfs("fsck", status=2))


class Privacy(Case):
    def prepare(self):
        self.store("tree/open")
        self.store("tree/secret", private=True)
        self.files.mkdir(f"{self.top}/tree/closed", private=True)
        self.store("tree/closed/inner")

    def assert_kept(self, local, remote):
        expected = {"open": False, "secret": True, "closed": True}
        self.assertEqual({name: is_private(f"{local}/{name}") for name in expected}, expected)
        self.assertEqual({each.name: each.is_private for each in self.files.list(remote)}, expected)

    def test_it_survives_a_round_trip(self):
        self.prepare()
        self.callfs("get", f"{self.top}/tree", "copy")
        self.callfs("put", "copy", self.top)
        self.assert_kept("copy", f"{self.top}/copy")

    @with_fsspec
    def test_it_survives_a_round_trip_with_fsspec(self):
        self.prepare()
        system = importlib.import_module("fsspec").filesystem("callfs")
        system.get(f"default{self.top}/tree", "copy", recursive=True)
        system.put("copy", f"default{self.top}/copy", recursive=True)
        self.assert_kept("copy", f"{self.top}/copy")

    def test_existing_copies_become_private(self):
        self.prepare()
        create("copy/secret", "copy/closed/inner")
        count = 3 if IS_WINE else 2  # there, the inner file has permissions of its own instead of inherited ones
        self.assertIn(f"{count} made private", self.callfs("sync", f":{self.top}/tree", "copy"))
        self.assert_kept("copy", f"{self.top}/tree")

    def test_a_replaced_file_stays_private(self):
        self.prepare()
        self.files.download(f"{self.top}/tree/secret", "file")
        self.files.download(f"{self.top}/tree/open", "file")
        self.assertTrue(is_private("file"))

    def test_the_saved_key_is_private(self):
        url, key = os.environ.pop("CALLFS_CLIENT_URL"), os.environ.pop("CALLFS_CLIENT_KEY")
        trust = ["--ca-file", ca] if (ca := os.environ.get("CALLFS_CLIENT_CA_FILE")) else []
        for name in ("default", "work"):
            self.callfs("login", "--name", name, *trust, url, typed=f"{key}\r\n".encode())
        self.callfs("ls", f"work:{self.top}")
        self.assertTrue(is_private(self.profile / ("" if WINDOWS else ".config") / "callfs/servers.json"))

    @on_windows
    def test_a_drive_without_permissions_gets_no_private_file(self):
        self.prepare()
        with mock.patch.object(local_os.api, "owner_and_acl", return_value=("WD", "D:NO_ACCESS_CONTROL")):
            self.files.download(f"{self.top}/tree/open", "open")
            with self.assertRaisesRegex(PermissionError, "cannot keep it private"):
                self.files.download(f"{self.top}/tree/secret", "secret")
            self.assertRaises(PermissionError, local_os.mkdir, "closed", 0o700)
        self.assertEqual(os.listdir(), ["open"])

    @on_windows
    def test_a_replaced_file_admits_nobody_who_was_kept_out(self):
        self.prepare()
        create("file")
        with mock.patch.object(local_os, "denies_reading", return_value=True):  # Wine cannot store a denial
            self.files.download(f"{self.top}/tree/open", "file")
        self.assertTrue(is_private("file"))

    @on_windows
    def test_a_named_group_gets_no_private_content(self):
        self.prepare()
        self.store("tree/closed/kept")
        local_os.mkdir("team", 0o700)
        self.files.download(f"{self.top}/tree/closed/kept", "team/kept", private=True)
        # Wine cannot store a rule for a named group, so one is added until an entry's list is replaced.
        program = f"""if True:
            import os, runpy, sys
            from callfs.runtime.portable import windows_api as api
            read, write = api.owner_and_acl, api.set_private_acl
            shared = {{os.stat(each).st_ino for each in ("team", "team/kept")}}
            def owner_and_acl(descriptor):
                owner, acl = read(descriptor)
                return owner, acl + "(A;OICI;FR;;;BO)" * (os.fstat(descriptor).st_ino in shared)
            def set_private_acl(descriptor, acl):
                shared.discard(os.fstat(descriptor).st_ino)
                write(descriptor, acl)
            api.owner_and_acl, api.set_private_acl = owner_and_acl, set_private_acl
            sys.argv[1:] = ["sync", ":{self.top}/tree/closed", "team"]
            runpy.run_module("callfs", run_name="__main__")
        """
        done = subprocess.run([sys.executable, "-c", program], input=b"", capture_output=True, check=False)
        text = (done.stdout + done.stderr).decode()
        self.assertEqual(done.returncode, 0, text)
        self.assertRegex(text, r"team stays readable by BUILTIN.+, but its new entries are private")
        self.assertIn("1 made private", text)
        self.assertTrue(is_private("team/inner"))

    @on_real_windows
    def test_windows_itself_shows_no_other_readers(self):
        self.prepare()
        subprocess.run(["icacls", ".", "/grant", "*S-1-1-0:(OI)(CI)R"], check=True)
        create("copy/closed/earlier")
        self.callfs("sync", f":{self.top}/tree", "copy")
        for name in ("open", "secret", "closed/inner", "closed/earlier"):
            subprocess.run(["icacls", os.path.join("copy", name), "/save", "saved"], check=True)
            self.assertEqual(";WD)" in Path("saved").read_text("utf-16-le"), name == "open", name)


class Names(Case):
    def test_remote_paths_are_not_expanded(self):
        self.store("~$PATH.docx", "%PATH%.docx")
        create("local.docx")
        self.assertIn("~$PATH.docx", self.callfs("ls", f"{self.top}/~$PATH.docx", f"{self.top}/%PATH%.docx"))

    def test_names_that_differ_in_case_are_not_merged(self):
        self.store("README", "Readme")
        create("probe")
        ignores_case = os.path.exists("PROBE")
        self.callfs("get", self.top, "copy", status=5 * ignores_case)
        self.assertEqual(len(os.listdir("copy")), 2 - ignores_case)

    @unittest.skipIf(IS_WINE, "Wine has no junctions")
    def test_a_link_in_the_target_is_not_followed(self):
        self.store("link/file")
        create("outside/kept", "copy/other")
        if WINDOWS:
            subprocess.run(["cmd", "/c", "mklink", "/J", r"copy\link", "outside"], check=True)
        else:
            os.symlink("../outside", "copy/link")
        self.assertIn("symlink", self.callfs("sync", "--delete", f":{self.top}", "copy", status=1))
        self.assertEqual(os.listdir("outside"), ["kept"])

    @on_windows
    def test_each_unsafe_name_costs_only_itself(self):
        self.store("good", "C:directory/file", *REFUSED)
        for command in (["get"], ["sync"], ["sync", "--dry-run"]):
            text = self.callfs(*command, f":{self.top}", f"target/{command[0]}", status=1)
            self.assertEqual(text.count("rename or exclude it"), len(REFUSED) + 1, text)
        self.callfs("get", f"{self.top}/*", "target/single/", status=1)
        self.assertEqual(tree("."), {f"target/{name}/good": CONTENT for name in ("get", "sync", "single")})

    @on_windows
    @unittest.skipIf(REAL_DIRECTORY, "the real server refuses such names")
    def test_a_server_cannot_climb_out(self):
        self.store(r"..\escaped", r"\escaped")
        self.assertEqual(self.callfs("get", self.top, "a/target", status=1).count("rename or exclude it"), 2)
        self.assertEqual(tree("."), {})

    @on_windows
    def test_the_library_refuses_unsafe_names(self):
        self.store("file")
        for name in REFUSED:
            with self.assertRaisesRegex(OSError, "Windows"):
                self.files.download(f"{self.top}/file", f"{os.getcwd()}/{name}")
        self.assertEqual(os.listdir(), [])

    @on_windows
    def test_unsafe_names_are_not_joined(self):
        for name in (*REFUSED, r"..\..\x.bat", r"\x.bat"):
            with self.assertRaisesRegex(OSError, "Windows"):
                safe_local_join(".", name)
        self.store("file")
        self.files.download(f"{self.top}/file", safe_local_join(".", "file"))
        self.assertEqual(tree("."), {"file": CONTENT})

    @on_windows
    @with_fsspec
    def test_fsspec_refuses_unsafe_names(self):
        system = importlib.import_module("fsspec").filesystem("callfs")
        for number, name in enumerate(("10:30.txt", "C:x", "dot./file")):
            self.store(f"{number}/{name}")
            with self.assertRaisesRegex(OSError, "Windows"):
                system.get(f"default{self.top}/{number}", f"target\\{number}", recursive=True)
        self.assertEqual([each.name for each in Path("target").rglob("*") if not each.name.isdigit()], [])

    @on_windows
    def test_a_short_alias_replaces_nothing(self):
        create("copy/a long name.txt")
        alias = self.alias_of("copy\\a long name.txt")
        self.files.write(f"{self.top}/{alias}", b"other")
        self.callfs("get", f"{self.top}/{alias}", "copy", status=5)
        self.callfs("sync", f":{self.top}", "copy", status=5)
        self.assertEqual(tree("copy"), {"a long name.txt": CONTENT})

    @on_windows
    def test_a_short_alias_that_arises_during_a_download_replaces_nothing(self):
        create("a long name.txt")
        alias = self.alias_of("a long name.txt")
        self.files.write(f"{self.top}/other", b"other")
        descriptor = local_os.open(".", os.O_RDONLY | local_os.O_DIRECTORY)
        self.addCleanup(os.close, descriptor)
        for dir_fd in (None, descriptor):
            os.remove("a long name.txt")
            with self.assertRaisesRegex(FileExistsError, "short alias"):
                self.files.download(
                    f"{self.top}/other", alias, dir_fd=dir_fd, progress=lambda _: create("a long name.txt")
                )
            self.assertEqual(tree("."), {"a long name.txt": CONTENT})

    def alias_of(self, path):
        buffer = (ctypes := importlib.import_module("ctypes")).create_unicode_buffer(300)
        ctypes.windll.kernel32.GetShortPathNameW(path, buffer, 300)
        if "~" not in (alias := os.path.basename(buffer.value)):
            self.skipTest("this drive has no short names")
        return alias


@on_windows
class Windows(Case):
    def test_local_arguments_are_expanded(self):
        create("a/1.txt", "a/[2].txt", "a/3.bin")
        self.callfs("put", r"a\*.txt", self.top)
        self.assertEqual(self.remote_names(), ["1.txt", "[2].txt"])
        self.callfs("put", r"a\*.none", self.top, status=3)
        self.callfs("get", f"{self.top}/1.txt", "~\\new\\")
        self.assertEqual(tree(self.profile / "new"), {"1.txt": CONTENT})

    def test_one_letter_is_a_drive(self):
        self.assertIn("longer name", self.callfs("login", "--name", "c", self.files.url, status=2))
        self.assertIn("local drive", self.callfs("ls", "C:/Program Files/Git/docs", status=2))
        absent = next(each for each in "QRSTU" if not os.path.exists(f"{each}:\\"))
        self.assertIn("is absent", self.callfs("sync", f":{self.top}", f"{absent}:\\copy", status=3))

    def test_two_way_sync_is_refused(self):
        self.assertIn("does not run on Windows", self.callfs("sync", "--two-way", ".", f":{self.top}", status=2))

    def test_an_open_file_is_replaced_once_it_is_closed(self):
        self.store("file")
        Path("file").write_bytes(b"old")
        with open("file", "rb") as reader:
            self.assertIn("open in another program", self.callfs("get", f"{self.top}/file", status=4))
            self.assertEqual(tree("."), {"file": b"old"})
            with mock.patch.object(local_os.time, "sleep", side_effect=lambda _: reader.close()):
                self.files.download(f"{self.top}/file", "file")
        self.assertEqual(tree("."), {"file": CONTENT})

    def test_a_download_is_flushed_before_it_is_published(self):
        self.store("file")
        failure = OSError(None, "a disk error", None, 23)  # Python takes ERROR_CRC for a denied permission
        with mock.patch.object(local_os.api, "flush", side_effect=failure):
            with self.assertRaisesRegex(OSError, "a disk error"):
                self.files.download(f"{self.top}/file", "file")
            self.assertEqual(os.listdir(), [])
            descriptor = local_os.open(".", os.O_RDONLY)
            self.addCleanup(os.close, descriptor)
            self.assertRaises(OSError, local_os.fsync, descriptor)

    @on_real_windows
    def test_a_descriptor_stays_with_its_directory(self):
        os.mkdir("first")
        descriptor = local_os.open("first", os.O_RDONLY | local_os.O_DIRECTORY)
        self.addCleanup(os.close, descriptor)
        os.rename("first", "moved")
        os.mkdir("first")
        self.store("file")
        self.files.download(f"{self.top}/file", "file", dir_fd=descriptor)
        self.assertEqual(tree("."), {"moved/file": CONTENT})


@with_real_server
class RealServer(Case):
    def test_an_upload_resumes(self):
        content, counts = os.urandom(40 * 1024 * 1024), []
        Path("large").write_bytes(content)

        def interrupt(count):
            counts.append(count)
            if sum(counts) > len(content) * 0.9:
                raise Interrupted

        with self.assertRaises(Interrupted):
            self.files.upload("large", f"{self.top}/large", progress=interrupt)
        (upload,) = [each for each in self.files.uploads() if each.path == f"{self.top}/large"]
        self.files.upload("large", f"{self.top}/large")
        self.assertNotIn(upload.id, [each.id for each in self.files.uploads()])
        self.assertTrue(self.files.read(f"{self.top}/large") == content)

    def test_sync_follows_changes(self):
        self.store("directory/a", "gone")
        self.begin("sync", "--watch", "--delete", f":{self.top}", "copy")
        wait_for(lambda: os.path.exists("copy/gone") and os.path.exists("copy/directory/a"))
        self.files.move(f"{self.top}/directory", f"{self.top}/moved")
        self.files.remove(f"{self.top}/gone")
        self.store("new")
        wait_for(lambda: sorted(os.listdir("copy")) == ["moved", "new"])
        self.assertEqual(tree("copy"), {"moved/a": CONTENT, "new": CONTENT})
        self.assertIn("stop it first", self.callfs("sync", "--watch", f":{self.top}", "copy", status=5))
        self.files.move(f"{self.top}/new", f"{self.top}/C:x")
        self.store("last")
        wait_for(lambda: os.path.exists("copy/last"))
        self.assertEqual(os.listdir(), ["copy"])

    @on_windows
    def test_sync_does_not_move_a_file_into_a_private_directory(self):
        self.store("open/pay")
        self.files.mkdir(f"{self.top}/closed", private=True)
        self.begin("sync", "--watch", "--delete", f":{self.top}", "copy")
        wait_for(lambda: os.path.exists("copy/open/pay") and os.path.exists("copy/closed"))
        before = os.stat("copy/open/pay")
        self.files.move(f"{self.top}/open/pay", f"{self.top}/closed/pay")
        wait_for(lambda: os.path.exists("copy/closed/pay") and not os.path.exists("copy/open/pay"))
        self.assertFalse(os.path.samestat(before, os.stat("copy/closed/pay")))

    def test_a_waiting_call_is_canceled(self):
        async def run():
            async with AsyncClient.from_client(connect()) as files:
                with self.assertRaises(TimeoutError):
                    await asyncio.wait_for(anext(aiter(await files.watch(self.top))), 0.5)
                return await files.exists(self.top)

        self.assertTrue(asyncio.run(asyncio.wait_for(run(), 15)))

    def test_other_commands(self):
        self.store("a $b")
        self.callfs("policy", "set", self.top, "--keep", "1d", "--overwrites")
        self.store("a $b", "C:x", "C:x")
        self.callfs("cp", f"{self.top}/a $b", f"{self.top}/copy")
        hint = self.callfs("rm", f"{self.top}/a $b")
        self.assertIn(f'"{self.top}/a $([char]0x0024)b"' if WINDOWS else f"'{self.top}/a $b'", hint)
        for line in ("whoami", "user list", "key create --json", f"du {self.top}", f"share {self.top}/copy"):
            self.callfs(*line.split())
        version = next(self.files.history(f"{self.top}/C:x")).version
        os.mkdir("out")
        self.callfs("versions", f"{self.top}/C:x", "--get", version, "-o", "out", status=int(WINDOWS))
        self.assertEqual(list(tree(".")), [] if WINDOWS else ["out/C:x"])


if __name__ == "__main__":
    unittest.main()
