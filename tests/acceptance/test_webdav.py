"""WebDAV at /dav/: the clients that people have, and what is different from the rest of the API."""

import base64
import hashlib
import json
import re
import shutil
import subprocess
import unicodedata
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit
from xml.etree import ElementTree

import pytest

from tests.acceptance.conftest import StartDaemon
from tests.support.alongside import Alongside, again_and_again
from tests.support.daemon import Daemon
from tests.support.forking import child_environment, die_with_parent
from tests.support.http import Answer, Client, quoted
from tests.support.ports import free_port
from tests.support.waiting import eventually

LOCK = (
    b'<lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope><locktype><write/></locktype>'
    b"<owner>me &amp; you</owner></lockinfo>"
)


def program(name: str) -> str:
    found = shutil.which(name)
    assert found, f"{name} is missing: install it with 'apt-get install {name}'"
    return found


def asked(client: Client, method: str, path: str, body: bytes | None = None, **headers: str) -> Answer:
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    return client.request(method, f"/dav{quoted(path)}", body, named)


def listed(answer: Answer) -> dict[str, ElementTree.Element]:
    """The properties in a multistatus, by URL."""
    assert answer.status == 207, answer.body
    found = ElementTree.fromstring(answer.body)
    return {each.findtext("{DAV:}href", ""): each for each in found.findall("{DAV:}response")}


def litmus(url: str, daemon: Daemon, folder: Path, tests: str = "basic copymove props locks http") -> list[str]:
    """How many of the protocol's own tests each part has, when there is no complaint and none was skipped."""
    ran = subprocess.run(
        [program("litmus"), "-k", url, "alice", daemon.keys["alice"]],
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
        cwd=folder,  # It leaves logs.
        env=child_environment() | {"TESTS": tests},
    )
    assert ran.returncode == 0, ran.stdout
    assert "SKIPPED" not in ran.stdout
    # nginx itself takes the fragment of a URL away, which a client mustn't send.
    assert ran.stdout.count("WARNING") == ran.stdout.count("including fragment") == ("/store/" in url)
    summaries = re.findall(r"of (\d+) tests run: (\d+) passed, 0 failed", ran.stdout)
    return [run for run, passed in summaries if run == passed]


@pytest.mark.tools
def test_litmus(daemon: Daemon, tmp_path: Path) -> None:
    """All of them."""
    assert litmus(f"{daemon.origin}/dav/", daemon, tmp_path) == ["16", "13", "30", "41", "4"]


@contextmanager
def nginx(server, folder):
    """Run nginx with one ``server`` block."""
    found = shutil.which("nginx") or shutil.which("/usr/sbin/nginx")
    assert found, "nginx is missing: apt-get install nginx-light"
    paths = "".join(f"{name}_temp_path {name};" for name in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (folder / "nginx.conf").write_text(
        "daemon off; master_process off; pid pid; error_log log; events { }"
        f"http {{ access_log off; client_max_body_size 0; {paths} {server} }}"
    )
    with subprocess.Popen(
        [found, "-p", folder, "-e", "log", "-c", "nginx.conf"], preexec_fn=die_with_parent
    ) as process:
        try:
            yield
        finally:
            process.kill()


@pytest.mark.tools
def test_behind_a_proxy(start_daemon: StartDaemon, tmp_path: Path) -> None:
    """A prefix that a proxy takes away is in all URLs that clients get, and understood in those that they send."""
    port = free_port()
    daemon = start_daemon({"server": {"external_url": f"http://127.0.0.1:{port}/store"}})
    to = f"proxy_pass http://{daemon.host}:{daemon.port}/; proxy_set_header Host $http_host;"
    with nginx(f"server {{ listen 127.0.0.1:{port}; location /store/ {{ {to} }} }}", tmp_path):
        client = Client(("127.0.0.1", port), daemon.keys["alice"])
        eventually(lambda: answers(client), what="an answer of the proxy")
        assert litmus(f"http://127.0.0.1:{port}/store/dav/", daemon, tmp_path, "basic copymove") == ["16", "13"]
        found = listed(client.request("PROPFIND", "/store/dav/", b"", {"Depth": "0"}))
        assert list(found) == ["/store/dav/"]


def answers(client: Client) -> bool:
    try:
        return client.request("GET", "/store/health").status == 200
    except OSError:
        return False


@pytest.mark.tools
def test_cadaver(daemon: Daemon, alice: Client, home: str, tmp_path: Path) -> None:
    """A person at a command line makes a folder, puts a file there, edits its name, and gets it back."""
    (tmp_path / ".netrc").write_text(f"machine {daemon.host} login alice password {daemon.keys['alice']}\n")
    (tmp_path / "here").write_bytes(b"content")
    typed = f"cd dav{home}\nmkcol d\ncd d\nput here\nmove here there\nget there back\nls\nquit\n"
    ran = subprocess.run(
        [program("cadaver"), f"{daemon.origin}/dav/"],
        input=typed.replace("cd dav/", "cd "),
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
        cwd=tmp_path,
        env=child_environment() | {"HOME": str(tmp_path)},
    )
    assert "failed" not in ran.stdout, ran.stdout
    assert (tmp_path / "back").read_bytes() == alice.content(f"{home}/d/there") == b"content"


def test_edited_in_place(daemon: Daemon, alice: Client, home: str) -> None:
    """While a document is written again and again, whoever reads it by the API gets one version, whole."""
    path = alice.stored(f"{home}/document", b"0" * 300_000)
    editor = daemon.client()
    token = asked(editor, "LOCK", path, LOCK)["Lock-Token"]

    def edit() -> None:
        for number in range(1, 10):
            assert asked(editor, "PUT", path, str(number).encode() * 300_000, If=f"({token})").status == 204

    with Alongside([again_and_again(edit)]):
        seen = {alice.content(path) for _ in range(30)}
    assert {(len(content), len(set(content))) for content in seen} == {(300_000, 1)}
    assert asked(editor, "UNLOCK", path, Lock_Token=token).status == 204


def test_saved_document(daemon: Daemon, alice: Client, bob: Client, nobody: Client, home: str) -> None:
    """A document that is saved by way of a backup stays private and linked, whichever worker gets a request."""
    path, content = alice.stored(f"{home}/doc", b"0" * 300_000), b"1" * 300_000
    assert alice.patch(path, mode="0600").status == 200
    options = json.dumps({"path": path, "expiry_seconds": 600}).encode()
    link = alice.request("POST", "/v1/links/generate", options).json()["url"]
    checksum = f"SHA1:{hashlib.sha1(content).hexdigest()}"
    assert asked(daemon.client(), "PUT", f"{home}/~WRD0.tmp", content, OC_Checksum=checksum).status == 201
    for source, destination in (("doc", "~WRL1.tmp"), ("~WRD0.tmp", "doc")):
        moved = asked(daemon.client(), "MOVE", f"{home}/{source}", Destination=f"/dav{home}/{destination}")
        assert moved.status == 201
    assert asked(daemon.client(), "DELETE", f"{home}/~WRL1.tmp").status == 204
    assert (alice.names(home), bob.get(path).status) == (["doc"], 403)
    assert nobody.request("GET", urlsplit(link).path).body == content


def test_listing(alice: Client, home: str) -> None:
    """Entries have their URL and what was asked for, and nothing that anybody could take for markup."""
    alice.stored(f"{home}/<b>&amp;", b"12")
    alice.made(f"{home}/d")
    body = b'<propfind xmlns="DAV:"><prop><getcontentlength/><resourcetype/><x xmlns="urn:x"/></prop></propfind>'
    found = listed(asked(alice, "PROPFIND", home, body, Depth="1"))
    urls = [f"/dav{home}/", f"/dav{home}/%3Cb%3E%26amp;", f"/dav{home}/d/"]
    assert list(found) == urls
    lengths = [each.findtext(".//{DAV:}getcontentlength") for each in found.values()]
    assert lengths == ["0", "2", "0"]
    assert [each.find(".//{DAV:}collection") is not None for each in found.values()] == [True, False, True]
    assert "404" in (found[urls[1]].findtext("{DAV:}propstat[2]/{DAV:}status") or "")


def test_many_entries(alice: Client, home: str) -> None:
    """A folder with more entries than one page is listed whole."""
    for number in range(520):
        alice.stored(f"{home}/{number:03}", b"")
    assert len(listed(asked(alice, "PROPFIND", home, Depth="1"))) == 521
    assert len(listed(asked(alice, "PROPFIND", home, Depth="infinity"))) == 521


def test_above(alice: Client) -> None:
    """Windows and the file managers of Linux ask at the root whether there is WebDAV, and where."""
    options = alice.request("OPTIONS", "/")
    assert (options["DAV"], options["MS-Author-Via"]) == ("1, 2, 3", "DAV")
    found = listed(alice.request("PROPFIND", "/", b"", {"Depth": "1"}))
    assert list(found) == ["/", "/dav/"]


def test_normal_forms(alice: Client, home: str) -> None:
    """A name that differs in its normal form alone is the one that is there; new names stay as sent."""
    composed, decomposed = (unicodedata.normalize(form, f"{home}/ä") for form in ("NFC", "NFD"))
    assert asked(alice, "PUT", decomposed, b"one").status == 201
    assert alice.names(home) == ["a\u0308"]
    assert alice.content(decomposed) == b"one"
    assert asked(alice, "PUT", composed, b"two").status == 204
    assert asked(alice, "GET", composed).body == b"two"
    alice.stored(composed, b"another")
    assert [asked(alice, "GET", path).body for path in (decomposed, composed)] == [b"two", b"another"]


def test_missing_parent(alice: Client, home: str) -> None:
    """Nothing is made that wasn't asked for."""
    for method in ("PUT", "MKCOL"):
        assert asked(alice, method, f"{home}/no/f").status == 409
    alice.stored(f"{home}/f")
    for method in ("COPY", "MOVE"):
        assert asked(alice, method, f"{home}/f", Destination=f"/dav{home}/no/f").status == 409
    assert alice.names(home) == ["f"]


def test_copied_folder(alice: Client, home: str) -> None:
    """A folder takes the place of another in one step, with its files, folders and properties."""
    alice.stored(f"{home}/a/b/c", b"1")
    alice.stored(f"{home}/old/x", b"2")
    change = b'<propertyupdate xmlns="DAV:"><set><prop><x xmlns="urn:x">red</x></prop></set></propertyupdate>'
    assert "200 OK" in asked(alice, "PROPPATCH", f"{home}/a/b", change).body.decode()
    assert asked(alice, "COPY", f"{home}/a", Destination=f"/dav{home}/old").status == 204
    assert alice.names(home) == ["a", "old"]
    assert alice.content(f"{home}/old/b/c") == b"1"
    assert b">red</x>" in asked(alice, "PROPFIND", f"{home}/old/b", Depth="0").body


def test_other_server(alice: Client, home: str) -> None:
    """A file goes to no other server."""
    path = alice.stored(f"{home}/f")
    assert asked(alice, "MOVE", path, Destination=f"http://elsewhere.example/dav{home}/g").status == 502
    assert alice.names(home) == ["f"]


def test_lock(alice: Client, carol: Client, home: str) -> None:
    """A lock is honoured by the whole API, names who has it, and is known by its token."""
    path = f"{home}/f"
    locked = asked(alice, "LOCK", path, LOCK, Timeout="Second-600")
    assert locked.status == 201
    token = locked["Lock-Token"]
    assert (
        b"me &amp; you"
        in asked(alice, "PROPFIND", path, b'<propfind xmlns="DAV:"><prop><lockdiscovery/></prop></propfind>').body
    )
    for refused in (carol.put(path, b"1"), alice.put(path, b"1"), alice.delete(path)):
        assert refused.refused(423, "RESOURCE_LOCKED")
        assert "locked by alice" in refused.json()["message"]
    assert asked(alice, "DELETE", home).refused(423, "RESOURCE_LOCKED")
    known = {"If": f"({token})"}
    assert alice.put(path, b"2", headers=known).status == 200
    assert asked(alice, "PUT", path, b"3", If=f'({token} ["no-such"])').status == 412
    assert asked(alice, "LOCK", path, If=f"({token})", Timeout="Infinite, Second-5").status == 200
    assert asked(carol, "UNLOCK", path, Lock_Token=token).status == 204
    assert alice.put(path, b"4").status == 200


def test_refused_lock(alice: Client, home: str) -> None:
    """Of a lock that is refused in the end no file is left; one that was there stays as it is."""
    shared = asked(alice, "LOCK", home, LOCK.replace(b"exclusive", b"shared"))
    known = f"</dav{quoted(home)}> ({shared['Lock-Token']})"
    assert asked(alice, "LOCK", f"{home}/new", LOCK, If=known).refused(423, "RESOURCE_LOCKED")
    assert alice.names(home) == []
    assert alice.put(f"{home}/f", b"1", headers={"If": known}).status == 201
    assert asked(alice, "LOCK", f"{home}/f", LOCK, If=known).status == 423
    assert alice.content(f"{home}/f") == b"1"


def test_room(alice: Client, home: str) -> None:
    """A folder tells how much room there is (RFC 4331), a file doesn't."""
    names = ("quota-available-bytes", "quota-used-bytes")
    wanted = f'<propfind xmlns="DAV:"><prop>{"".join(f"<{name}/>" for name in names)}</prop></propfind>'.encode()
    found = listed(asked(alice, "PROPFIND", home, wanted, Depth="0"))[f"/dav{home}/"]
    assert all(int(found.findtext(f".//{{DAV:}}{name}", "")) >= 0 for name in names)
    assert "404" in asked(alice, "PROPFIND", alice.stored(f"{home}/f"), wanted, Depth="0").body.decode()


def test_connection_after_a_refusal(nobody: Client) -> None:
    """A client that sends its first request without credentials sends the next on the same connection."""
    with nobody.connect() as wire:
        for _ in range(2):
            wire.send(b"PROPFIND /dav/ HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\n")
            wire.send(b"<a/>\n")
            assert wire.read_answer().status == 401


def test_sign_in(daemon: Daemon, nobody: Client) -> None:
    """User and key are taken as name and password; without them a client is asked for both."""
    refused = asked(nobody, "PROPFIND", "/")
    assert (refused.status, refused["WWW-Authenticate"]) == (401, 'Basic realm="CallFS", charset="UTF-8"')

    def signed(user: str, key: str) -> int:
        both = base64.b64encode(f"{user}:{key}".encode()).decode()
        return asked(nobody, "PROPFIND", "/", Authorization=f"Basic {both}", Depth="0").status

    key = daemon.keys["alice"]
    assert [signed("alice", key), signed("OFFICE\\alice", key)] == [207, 207]
    assert [signed("bob", key), signed("alice", "wrong")] == [401, 401]


@pytest.mark.parametrize("method", ["GET", "PROPFIND"])
def test_key_of_the_api(alice: Client, method: str, home: str) -> None:
    """The API's way to sign in works, too."""
    assert asked(alice, method, alice.stored(f"{home}/f")).status in (200, 207)


@pytest.mark.parametrize("seconds", ["1e300", "1e12", "-1e12", "inf", "nan"])
def test_impossible_times(alice: Client, home: str, seconds: str) -> None:
    """A time that no date can show isn't kept, and the folder can be listed still."""
    assert "X-OC-Mtime" not in asked(alice, "PUT", f"{home}/f", b"1", X_OC_Mtime=seconds).headers
    wanted = f"<lastmodified>{seconds}</lastmodified>"
    body = f'<propertyupdate xmlns="DAV:"><set><prop>{wanted}</prop></set></propertyupdate>'
    assert b"403 Forbidden" in asked(alice, "PROPPATCH", f"{home}/f", body.encode()).body
    assert alice.names(home) == ["f"]
    assert len(listed(asked(alice, "PROPFIND", home, Depth="1"))) == 2


def test_names_of_xml_itself(alice: Client, home: str) -> None:
    """Properties and owners whose names are in XML's own namespace leave listings well-formed."""
    alice.stored(f"{home}/f")
    body = b'<propertyupdate xmlns="DAV:"><set><prop><xml:x><xml:y/></xml:x></prop></set></propertyupdate>'
    listed(asked(alice, "PROPPATCH", f"{home}/f", body))
    asked(alice, "LOCK", f"{home}/f", LOCK.replace(b"me", b"<xml:x/>"))
    for part in (b"<allprop/>", b"<propname/>", b"<prop><xml:x/><xml:z/><lockdiscovery/></prop>"):
        found = listed(
            asked(alice, "PROPFIND", home, b'<propfind xmlns="DAV:">' + part + b"</propfind>", Depth="1")
        )
        assert found[f"/dav{home}/f"].find(".//{http://www.w3.org/XML/1998/namespace}x") is not None


@pytest.mark.parametrize("name", ["f#1", "f?1"])
def test_destination_that_is_not_encoded(alice: Client, home: str, name: str) -> None:
    """A name that was cut at its sign would be another file's, which would be replaced."""
    for file in ("f", "g"):
        alice.stored(f"{home}/{file}", file.encode())
    assert asked(alice, "MOVE", f"{home}/g", Destination=f"/dav{home}/{name}").status == 400
    assert (alice.content(f"{home}/f"), alice.content(f"{home}/g")) == (b"f", b"g")


def test_a_copy_is_as_closed_as_its_source(alice: Client, bob: Client, home: str) -> None:
    """Others read no copy of what they may not read, nor what is in the copy of a closed folder."""
    secret = alice.stored(f"{home}/secret", b"1")
    assert alice.patch(secret, mode="0600").status == 200
    alice.stored(f"{home}/open/in/f")
    alice.stored(f"{home}/closed/f")
    for path in ("open/in", "closed"):
        assert alice.patch(f"{home}/{path}", mode="0700").status == 200
    for name in ("secret", "open", "closed"):
        for status in (201, 204):
            assert asked(alice, "COPY", f"{home}/{name}", Destination=f"/dav{home}/{name}-2").status == status
    assert alice.names(home) == ["closed", "closed-2", "open", "open-2", "secret", "secret-2"]
    for copy in ("secret-2", "open-2/in/f", "closed-2/f"):
        assert alice.get(f"{home}/{copy}").status == 200
        assert bob.get(f"{home}/{copy}").status in (403, 404)
    assert bob.names(f"{home}/open-2") == ["in"]


def test_long_answers(alice: Client, home: str) -> None:
    """How long an answer is the question decides, too: a long one about a whole tree is refused."""
    for number in range(20):
        alice.stored(f"{home}/{number}", b"")
    wanted = b"".join(b"<p%d-%s/>" % (number, b"x" * 950) for number in range(990))
    body = b'<propfind xmlns="DAV:"><prop xmlns:u="urn:u">' + wanted + b"</prop></propfind>"
    refused = asked(alice, "PROPFIND", home, body, Depth="infinity")
    assert (refused.status, b"propfind-finite-depth" in refused.body) == (403, True)
    answer = asked(alice, "PROPFIND", home, body, Depth="1")
    assert answer.body.count(b"</D:response>") == 21
    assert "Content-Length" not in answer.headers
