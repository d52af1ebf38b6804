"""Every kind of write request treats every option as it declares: it honors, refuses or ignores it."""

import base64
import hashlib
import json
import secrets
from contextlib import closing
from dataclasses import dataclass, field
from xml.etree import ElementTree

import pytest
from paramiko.sftp import CMD_FSETSTAT, CMD_MKDIR, CMD_OPEN, CMD_SETSTAT, SFTP_FLAG_EXCL, SFTP_FLAG_WRITE

from callfs.web import write_options
from tests.acceptance.conftest import DaemonShare, shown_on_failure
from tests.support import copies, tus
from tests.support.caller import REPLACE, Caller, attributes, open_file, write_file
from tests.support.http import Client
from tests.support.s3_api import RawS3, form_request, s3_client, s3_settings
from tests.support.sftp import sftp_settings
from tests.support.websocket import WebSocket, websocket_target

CONTENT, OLD = b"0123456789", b"old"
DECLARED = {
    name: value for name, value in vars(write_options).items() if isinstance(value, write_options.WriteOptions)
}
LOCK_INFO = b'<lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>'


def encoded(algorithm, data):
    return base64.b64encode(hashlib.new(algorithm, data).digest()).decode()


@dataclass
class Guard:
    """An option that must stop the write with the value ``wrong``, and let it pass with ``right``."""

    wrong: str
    right: str | None = None
    needs_file: bool = False


@dataclass
class Attribute:
    """An option that shows in a header of the stored entry. ``shown`` defaults to the option itself."""

    value: str
    shown: dict = field(default_factory=dict)


CODED = {"X-CallFS-Backend": "erasure"}
MODIFIED = {"X-CallFS-MTime": "2001-09-09T01:46:40.000000Z"}
PROBES = {
    "If-Match": Guard('"other"', needs_file=True),
    "If-None-Match": Guard("*", needs_file=True),
    "If-Unmodified-Since": Guard("Mon, 01 Jan 2001 00:00:00 GMT", needs_file=True),
    "If": None,  # see the test of lock tokens
    "X-CallFS-Lock": Guard("00000000-0000-4000-8000-000000000000"),
    "X-CallFS-If-Private": Guard("{bucket}", "{bucket}/private"),
    "X-CallFS-If-Directory": Guard("{bucket}/missing", "{bucket}/private"),
    "X-CallFS-If-Readable": Guard("true"),
    "Content-Digest": Guard(f"sha-256=:{encoded('sha256', OLD)}:", f"sha-256=:{encoded('sha256', CONTENT)}:"),
    "Repr-Digest": Guard(f"sha-512=:{encoded('sha512', OLD)}:", f"sha-512=:{encoded('sha512', CONTENT)}:"),
    "OC-Checksum": Guard(f"SHA1:{hashlib.sha1(OLD).hexdigest()}", f"SHA1:{hashlib.sha1(CONTENT).hexdigest()}"),
    "Content-MD5": Guard(encoded("md5", OLD), encoded("md5", CONTENT)),
    "X-Expected-Entity-Length": Guard("11", "10"),
    "Content-Range": Guard("bytes 5-14/15"),
    "Content-Type": Attribute("text/x-probe"),
    "Content-Encoding": Attribute("gzip"),
    "Content-Language": Attribute("de"),
    "Content-Disposition": Attribute("inline"),
    "Cache-Control": Attribute("max-age=7"),
    "X-CallFS-Tags": Attribute("a=b"),
    "X-CallFS-Meta-": Attribute("b"),
    "X-CallFS-Create-Mode": Attribute("0700", {"X-CallFS-Mode": "0700"}),
    "X-CallFS-Readers": Attribute("private"),
    "X-CallFS-Set-MTime": Attribute("2001-09-09T01:46:40Z", MODIFIED),
    "X-OC-Mtime": Attribute("1000000000", MODIFIED),
    "X-CallFS-Backend": Attribute("localfs"),
    "X-CallFS-Erasure": Attribute("true", CODED),
    "X-CallFS-Erasure-Data-Shards": Attribute("3", CODED),
    "X-CallFS-Erasure-Parity-Shards": Attribute("1", CODED),
    "X-CallFS-Erasure-Instances": Guard("no-such-node"),
}


class Requests:
    """Each method writes ``path`` through one front end, and returns whether that succeeded."""

    def __init__(self, daemon, client):
        self.client, self.s3, self.daemon = client, RawS3(daemon), daemon
        self.bucket = client.made(f"/bucket-{secrets.token_hex(6)}")
        self.directory = f"{self.bucket}/private"
        assert client.post(f"{self.directory}/", headers={"X-CallFS-Create-Mode": "0700"}).status == 201
        self.source, self.path = client.stored(f"{self.directory}/source", CONTENT), f"{self.directory}/new"

    def put(self, headers):
        return self.client.put(self.path, CONTENT, headers=headers).status < 300

    def post(self, headers):
        return self.client.post(self.path, CONTENT, headers=headers).status < 300

    def copy_from(self, headers):
        return self.client.put(self.path, b"", f"copy_from={self.source}", headers).status < 300

    def background_copy(self, headers):
        return copies.copy(self.client, self.source, self.path, True, headers).status < 300

    def mkdir(self, headers):
        return self.client.post(f"{self.path}/", headers=headers).status < 300

    def tus(self, headers):
        created = tus.create(self.client, len(CONTENT), headers, path=self.path, overwrite="true")
        return created.status == 201 and tus.add(self.client, created["Location"], 0, CONTENT).status == 204

    def link(self, headers):
        order = f'{{"path": "{self.directory}", "kind": "upload", "expiry_seconds": 60}}'.encode()
        url = self.client.request("POST", "/v1/links/generate", order).json()["url"]
        with closing(self.daemon.client(None)) as nobody:
            return nobody.request("PUT", f"/download/{url.rpartition('/')[2]}/new", CONTENT, headers).status < 300

    def websocket(self, headers):
        with WebSocket(self.client, websocket_target(self.path, "mode=upload&size=10"), headers) as connection:
            if not connection.open:
                return False
            connection.send(CONTENT)
            frames, code = connection.receive_all()
        assert bool(frames) == (code == 1000)
        return code == 1000

    def webdav_put(self, headers):
        return self.client.request("PUT", f"/dav{self.path}", CONTENT, headers).status < 300

    def webdav_mkcol(self, headers):
        return self.client.request("MKCOL", f"/dav{self.path}", None, headers).status < 300

    def webdav_copy(self, headers):
        headers = {"Destination": f"/dav{self.path}", **headers}
        return self.client.request("COPY", f"/dav{self.source}", None, headers).status < 300

    def s3_put(self, headers):
        return self.s3("PUT", self.path, CONTENT, headers).status < 300

    def s3_copy(self, headers):
        headers = {"x-amz-copy-source": self.source, "x-amz-metadata-directive": "REPLACE", **headers}
        return self.s3("PUT", self.path, b"", headers).status < 300

    def s3_multipart(self, headers):
        if (created := self.s3("POST", f"{self.path}?uploads=", b"", headers)).status != 200:
            return False
        target = f"{self.path}?uploadId={ElementTree.fromstring(created.body).findtext('{*}UploadId')}"
        etag = self.s3("PUT", f"{target}&partNumber=1", CONTENT)["ETag"]
        parts = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
        body = f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>".encode()
        return self.s3("POST", target, body).status == 200

    def s3_form(self, headers):
        with closing(s3_client(self.daemon)) as client:
            fields = client.generate_presigned_post(self.bucket[1:], "private/new")["fields"]
        body, of_form = form_request(fields, CONTENT)
        return self.s3.send("POST", self.bucket, body, headers | of_form).status < 300


REQUESTS = {
    "FILE": ("put", "post"),
    "COPY": ("copy_from",),
    "BACKGROUND_COPY": ("background_copy",),
    "DIRECTORY": ("mkdir",),
    "TUS": ("tus",),
    "LINK": ("link",),
    "WEBSOCKET": ("websocket",),
    "WEBDAV_FILE": ("webdav_put",),
    "WEBDAV_DIRECTORY": ("webdav_mkcol",),
    "WEBDAV_COPY": ("webdav_copy",),
    "S3_OBJECT": ("s3_put",),
    "S3_WITHOUT_BODY": ("s3_copy", "s3_multipart"),
    "S3_FORM": ("s3_form",),
}
KINDS = [pytest.param(DECLARED[name], kind, id=kind) for name in DECLARED for kind in REQUESTS[name]]
HEADERS = [pytest.param(option, id=option.name) for option in write_options.ALL if PROBES[option.name]]


@pytest.fixture(scope="module")
def share(tmp_path_factory):
    settings = s3_settings({"erasure": {"enabled": True}, "backend": {"inline_max_size": 1000}, **sftp_settings()})
    with closing(DaemonShare(lambda: tmp_path_factory.mktemp("options"), settings, workers=2)) as share:
        yield share


@pytest.fixture
def requests(share, request):
    daemon = share.daemon()
    shown_on_failure(request, daemon)
    with closing(Caller(daemon, "alice")) as client:
        yield Requests(daemon, client)


def among(option, groups):
    return any(option in group for group in groups.values())


@pytest.mark.parametrize("option", HEADERS)
@pytest.mark.parametrize(("declared", "kind"), KINDS)
def test_option(requests, declared, kind, option):
    probe, client, name = PROBES[option.name], requests.client, option.name.replace("Meta-", "Meta-a")

    def send(value):
        """Return whether the write succeeded. A failed one must change nothing."""
        before = client.head(requests.path).get("ETag"), client.exists(requests.path)
        succeeded = getattr(requests, kind)({name: value.format(bucket=requests.bucket)})
        assert succeeded == ((client.head(requests.path).get("ETag"), client.exists(requests.path)) != before)
        return succeeded

    if among(option, declared.refuses):
        assert not send(probe.value if isinstance(probe, Attribute) else probe.right or probe.wrong)
    elif isinstance(probe, Attribute):
        assert send(probe.value)
        stored = client.head(requests.path)
        is_applied = all(stored.get(key) == value for key, value in (probe.shown or {name: probe.value}).items())
        if option in write_options.READERS:
            is_applied = stored["X-CallFS-Mode"] in ("0600", "0700")
        assert is_applied != among(option, declared.ignores)
    elif among(option, declared.ignores):
        assert send(probe.wrong)
    else:
        if probe.needs_file:
            client.stored(requests.path, OLD)
        assert not send(probe.wrong)
        assert probe.right is None or send(probe.right)


@pytest.mark.parametrize(("declared", "kind"), KINDS)
def test_lock_tokens(requests, declared, kind):
    token = requests.client.request("LOCK", f"/dav{requests.directory}", LOCK_INFO)["Lock-Token"]
    assert not getattr(requests, kind)({})
    is_ignored = among(write_options.LOCK_TOKENS[0], declared.ignores | declared.refuses)
    assert getattr(requests, kind)({"If": f"({token})"}) != is_ignored
    assert requests.client.exists(requests.path) != is_ignored


@pytest.mark.parametrize("kind", ["put", "copy_from", "tus", "websocket", "webdav_put"])
def test_an_entity_tag_in_the_if_header(requests, kind):
    send, client = getattr(requests, kind), requests.client
    etag = client.head(client.stored(requests.path, OLD))["ETag"]
    assert not send({"If": '(["other"])'})
    assert not send({"If": f"(Not [{etag}])"})
    assert client.content(requests.path) == OLD
    assert send({"If": f"([{etag}])"})


@pytest.mark.parametrize("replaces", [False, True])
@pytest.mark.parametrize("kind", ["copy_from", "background_copy", "webdav_copy"])
def test_a_copy_keeps_the_modification_time(requests, kind, replaces):
    client = requests.client
    assert client.patch(requests.source, mtime=MODIFIED["X-CallFS-MTime"]).status == 200
    if replaces:
        client.stored(requests.path, OLD)
    assert getattr(requests, kind)({})
    assert client.head(requests.path)["X-CallFS-MTime"] == MODIFIED["X-CallFS-MTime"]


@pytest.mark.parametrize("method", ["PATCH", "MOVE"])
def test_a_move_checks_that_its_destination_is_private(requests, method):
    def move(directory):
        headers = {"X-CallFS-If-Private": directory, "Destination": f"/dav{directory}/moved"}
        if method == "MOVE":
            return requests.client.request(method, f"/dav{requests.source}", None, headers).status
        body = f'{{"destination": "{directory}/moved"}}'.encode()
        return requests.client.request(method, f"/v1/files{requests.source}", body, headers).status

    assert move(requests.bucket) == 412
    assert requests.client.exists(requests.source)
    assert move(requests.directory) < 300


def test_s3_deletions_refuse_the_condition_to_be_readable(requests):
    headers, keys = {"X-CallFS-If-Readable": "true"}, b"<Delete><Object><Key>private/source</Key></Object></Delete>"
    assert requests.s3("DELETE", requests.source, b"", headers).status == 400
    assert requests.s3("DELETE", requests.bucket, b"", headers).status == 400
    checked = headers | {"Content-MD5": encoded("md5", keys)}
    assert requests.s3("POST", f"{requests.bucket}?delete=", keys, checked).status == 400
    assert requests.client.exists(requests.source)


@pytest.mark.parametrize("method", ["PATCH", "MOVE", "LOCK"])
def test_the_intent_of_a_move_or_lock(requests, method):
    target, body = {
        "PATCH": (f"/v1/files{requests.source}", b'{"name": "new"}'),
        "MOVE": (f"/dav{requests.source}", None),
        "LOCK": (f"/dav{requests.path}", LOCK_INFO),
    }[method]

    def send(intent):
        headers = {"X-CallFS-Readers": intent, "Destination": f"/dav{requests.path}"}
        return requests.client.request(method, target, body, headers).status

    assert send("source") == 400
    assert send("private") < 300
    assert requests.client.head(requests.path)["X-CallFS-Mode"] == "0600"


@pytest.mark.parametrize("prefix", ["/v1/files", "/dav"])
def test_the_response_says_who_can_read(requests, prefix):
    def put(intent):
        response = requests.client.request("PUT", prefix + requests.path, CONTENT, {"X-CallFS-Readers": intent})
        return response["X-CallFS-Readers"]

    assert [put(intent) for intent in ("keep", "private", "keep")] == ["directory", "closed", "private"]


def test_a_lock_creates_its_file_only_in_a_private_directory(requests):
    body = b'<lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>'

    def lock(directory):
        return requests.client.request("LOCK", f"/dav{directory}/new", body, {"X-CallFS-If-Private": directory})

    assert lock(requests.bucket).status == 412
    assert not requests.client.exists(f"{requests.bucket}/new")
    assert lock(requests.directory).status == 201


@pytest.mark.parametrize("kind", ["put", "post", "tus", "link", "websocket", "webdav_put", "s3_put"])
@pytest.mark.parametrize("whole", ["bytes=0-", "bytes=0-9/10"])
def test_range_must_not_declare_a_part(requests, kind, whole):
    send = getattr(requests, kind)
    for part in ("bytes=5-14/15", "bytes=5-", "bytes=0-9/15"):
        assert not send({"Range": part})
    assert not requests.client.exists(requests.path)
    assert send({"Range": whole})


@pytest.mark.parametrize("kind", [kind for kinds in REQUESTS.values() for kind in kinds if kind != "websocket"])
def test_an_unknown_parameter_is_refused(requests, kind, monkeypatch):
    def send(query):
        def extended(target):
            is_preparation = target == "/v1/links/generate"
            return target if is_preparation else f"{target}{'&' if '?' in target else '?'}{query}"

        def extending(owner, name, position):
            def call(*arguments, original=getattr(owner, name), **options):
                arguments = list(arguments)
                arguments[position] = extended(arguments[position])
                return original(*arguments, **options)

            patch.setattr(owner, name, call)

        with monkeypatch.context() as patch:
            if kind.startswith("s3_"):
                extending(RawS3, "send" if kind == "s3_form" else "__call__", 2)
            else:
                extending(Client, "request", 2)
            return getattr(requests, kind)({})

    for query in ("append=true", "ttl=5m", "X-CallFS-Readers=private"):
        assert not send(query), query
    assert not requests.client.exists(requests.path)
    assert send("_=1&x-trace=2")


def test_a_new_directory_ignores_a_placement_in_the_query(requests):
    assert requests.client.post(f"{requests.path}/", query="backend=localfs").status == 201


@pytest.mark.parametrize(
    ("kind", "headers"),
    [("webdav_mkcol", {"X-CallFS-Tags": "a=b", "X-CallFS-Meta-a": "b"}), ("webdav_copy", {}), ("mkdir", {})],
)
def test_headers_that_a_client_adds_to_every_request(requests, kind, headers):
    assert getattr(requests, kind)(headers | {"X-CallFS-Backend": "localfs", "X-CallFS-Erasure": "true"})
    assert requests.client.exists(requests.path)


@pytest.mark.parametrize("replaced", [None, "file", "directory"])
@pytest.mark.parametrize("is_directory", [False, True])
def test_a_webdav_copy_gets_the_requested_time(requests, is_directory, replaced):
    client, path = requests.client, f"{requests.bucket}/copy"
    if replaced:
        client.stored(path if replaced == "file" else f"{path}/old")
    source = requests.directory if is_directory else requests.source
    answer = client.request(
        "COPY", f"/dav{source}", None, {"Destination": f"/dav{path}", "X-OC-Mtime": "1000000000"}
    )
    assert answer["X-OC-Mtime"] == "accepted"
    assert client.head(path)["X-CallFS-MTime"] == MODIFIED["X-CallFS-MTime"]


def test_a_websocket_upload_refuses_an_unknown_parameter(requests):
    for query, is_open in (("mode=upload&append=true", False), ("mode=download&t=1", True)):
        with WebSocket(requests.client, websocket_target(requests.source, query), {}) as connection:
            assert connection.open == is_open


def test_the_password_form_of_a_link_ignores_tracking_parameters(requests):
    for path, below in ((requests.source, ""), (requests.directory, "/source")):
        terms = {"path": path, "kind": "download", "password": "a long password", "expiry_seconds": 60}
        order = json.dumps(terms).encode()
        token = requests.client.request("POST", "/v1/links/generate", order).json()["token"]
        with closing(requests.daemon.client(None)) as nobody:
            target = f"/download/{token}{below}?fbclid=1&utm_source=mail&download=true"
            assert nobody.request("POST", target, b"password=a+long+password").body == CONTENT


def test_a_tus_request_must_not_contradict_its_offset(requests):
    url = tus.begun(requests.client, len(CONTENT), path=requests.path)
    assert tus.add(requests.client, url, 0, CONTENT[5:], {"Content-Range": "bytes 5-9/10"}).status == 400
    assert tus.add(requests.client, url, 0, CONTENT[:5], {"Content-Range": "bytes 0-4/10"}).status == 204
    assert tus.add(requests.client, url, 5, CONTENT[5:], {"Content-Range": "bytes 5-9/10"}).status == 204
    assert requests.client.content(requests.path) == CONTENT


def test_no_request_ignores_an_option_that_prevents_a_loss():
    for name, declared in DECLARED.items():
        needed = write_options.ETAGS + write_options.DATE + (() if "DIRECTORY" in name else write_options.RANGE)
        assert not [option.name for option in needed if among(option, declared.ignores)], name


def test_an_option_must_be_classified_once():
    options = set(write_options.ALL) - set(write_options.IF_READABLE)
    with pytest.raises(ValueError, match=r"exactly once: Content-Range$"):
        write_options.WriteOptions(honors=tuple(options - set(write_options.RANGE)))
    with pytest.raises(ValueError, match=r"exactly once: Content-MD5$"):
        write_options.WriteOptions(honors=tuple(options), ignores={"a reason": write_options.MD5})


SFTP_SIZES = {"in memory": len(CONTENT), "streamed": 600_000, "staged": 600_000}
NOT_IN_SFTP = {
    "version 3 has no checksums and no expected size": write_options.CHECKS,
    "its attributes have no names": write_options.TYPE + write_options.STORED + write_options.TAGS,
    "a removal or rename has no conditions": write_options.IF_READABLE,
    "a request cannot name a lock": write_options.LEASES,
    "the directory's policy decides": write_options.PLACEMENT,
}
"""The options that an SFTP client cannot express, by the reason."""
IN_SFTP = {
    "test_exclusive_creation": write_options.ETAGS[1:],
    "test_an_edit_needs_an_unchanged_file": write_options.ETAGS[:1] + write_options.DATE,
    "test_a_locked_directory": write_options.LOCK_TOKENS,
    "test_a_private_directory_that_moves": write_options.IF_ANCESTOR,
    "test_a_write_at_an_offset": write_options.RANGE,
    "test_a_requested_mode_is_a_umask": write_options.MODE + write_options.READERS,
    "test_the_modification_time": write_options.MTIME + write_options.OC_MTIME,
}
"""The other options, by the test of their equivalent."""


class TestSftp:
    """SFTP has no headers. It has open flags and attributes, and some conditions always apply."""

    @pytest.fixture
    def sftp(self, requests):
        return requests.client.sftp

    @pytest.fixture(params=SFTP_SIZES)
    def way(self, request):
        """Return how the content reaches the server. Each way has its own code for publishing."""
        return request.param

    @pytest.fixture
    def content(self, way):
        return secrets.token_bytes(SFTP_SIZES[way])

    @pytest.fixture
    def begin(self, sftp, way, content):
        """Return a function that opens a file and writes the content, without closing it."""

        def begin(path, flags=REPLACE, **fields):
            file = open_file(sftp, path, flags, **fields)
            for start, end in ((5, None), (0, 5)) if way == "staged" else ((0, None),):
                file.seek(start)
                file.write(content[start:end])
            return file

        return begin

    def test_every_option_is_classified_once(self):
        classified = [option.name for group in (NOT_IN_SFTP | IN_SFTP).values() for option in group]
        assert sorted(classified) == sorted(PROBES)
        assert all(hasattr(self, name) for name in IN_SFTP)

    def test_exclusive_creation(self, requests, sftp, begin, content):
        client, path, flags = requests.client, requests.path, REPLACE | SFTP_FLAG_EXCL
        with pytest.raises(OSError, match="exists"):
            begin(requests.source, flags)
        assert client.content(requests.source) == CONTENT
        file = begin(path, flags)
        client.stored(path, OLD)
        with pytest.raises(OSError, match="saved as") as refusal:
            sftp.close_file(file)
        assert (client.content(path), client.content(saved_as(refusal))) == (OLD, content)
        sftp.close_file(begin(f"{path}-free", flags))
        assert client.content(f"{path}-free") == content

    def test_an_edit_needs_an_unchanged_file(self, requests, sftp, begin, content):
        client = requests.client
        file = begin(client.stored(requests.path, OLD), SFTP_FLAG_WRITE)
        assert client.put(requests.path, b"newer").status == 200
        with pytest.raises(OSError, match="saved as") as refusal:
            sftp.close_file(file)
        assert (client.content(requests.path), client.content(saved_as(refusal))) == (b"newer", content)

    def test_a_write_at_an_offset(self, requests, sftp):
        with sftp.opened(requests.source, "r+b") as file:
            file.seek(5)
            file.write(b"ab")
        assert requests.client.content(requests.source) == b"01234ab789"

    def test_a_locked_directory(self, requests, sftp):
        """A session cannot present a token, so even the lock's owner is refused."""
        client, path, source = requests.client, requests.path, requests.source
        outside, empty = client.stored(f"{requests.bucket}/outside"), client.made(f"{requests.directory}/empty")
        client.request("LOCK", f"/dav{requests.directory}", LOCK_INFO)
        before = client.directory(requests.bucket, recursive="true").json()
        for method, *arguments in (
            ("write_file", path, OLD),
            *(("write_file", source, OLD, mode) for mode in ("wb", "r+b", "ab")),
            ("truncate", source, 1),
            ("chmod", source, 0o755),
            ("utime", source, (1, 1)),
            ("mkdir", path),
            ("rmdir", empty),
            ("remove", source),
            ("rename", source, f"{requests.bucket}/moved"),
            ("rename", outside, path),
            ("posix_rename", outside, source),
        ):
            with pytest.raises(OSError, match="locked"):
                getattr(sftp, method)(*arguments)
        assert client.directory(requests.bucket, recursive="true").json() == before

    def test_a_lock_during_a_write(self, requests, sftp, begin, content):
        client, file = requests.client, begin(requests.source)
        assert client.request("LOCK", f"/dav{requests.source}", LOCK_INFO).status == 200
        with pytest.raises(OSError, match="saved as") as refusal:
            sftp.close_file(file)
        assert (client.content(requests.source), client.content(saved_as(refusal))) == (CONTENT, content)

    @pytest.mark.parametrize("is_replaced", [False, True])
    def test_a_private_directory_that_moves(self, requests, begin, is_replaced):
        """The file must not appear in a new directory of the same name, which others can read."""
        client, file = requests.client, begin(requests.path)
        assert client.patch(requests.directory, name="moved").status == 200
        if is_replaced:
            client.made(requests.directory)
        is_published = client.try_sftp(lambda session: session.close_file(file)).status == 200
        assert not client.exists(requests.path)
        assert client.exists(requests.directory) == is_replaced
        assert client.exists(f"{requests.bucket}/moved/new") == is_published

    def test_a_conflicting_version_is_as_private_as_its_file(self, requests, sftp, begin):
        client, path = requests.client, requests.client.stored(f"{requests.bucket}/file", OLD)
        file = begin(path, SFTP_FLAG_WRITE)
        assert client.patch(path, mode="0600").status == client.put(path, b"newer").status == 200
        with pytest.raises(OSError, match="saved as") as refusal:
            sftp.close_file(file)
        assert client.head(saved_as(refusal))["X-CallFS-Mode"] == "0600"

    @pytest.mark.parametrize("is_by_handle", [False, True])
    def test_the_modification_time(self, requests, sftp, begin, is_by_handle):
        file, times = begin(requests.path), (1, 1_000_000_000)
        file.utime(times) if is_by_handle else sftp.utime(requests.path, times)
        sftp.close_file(file)
        for path in (requests.source, requests.directory):
            sftp.utime(path, times)
        for path in (requests.path, requests.source, requests.directory):
            assert requests.client.head(path)["X-CallFS-MTime"] == MODIFIED["X-CallFS-MTime"]

    @pytest.mark.parametrize(("requested", "stored"), [(0o600, "0644"), (0o666, "0644"), (0o700, "0755")])
    def test_a_requested_mode_is_a_umask(self, requests, sftp, requested, stored):
        write_file(sftp, requests.path, CONTENT, st_mode=requested)
        write_file(sftp, requests.source, CONTENT, st_mode=requested)
        sftp.mkdir(directory := f"{requests.path}-directory", requested)
        modes = [
            requests.client.head(path)["X-CallFS-Mode"] for path in (requests.path, requests.source, directory)
        ]
        assert modes == [stored, "0644", "0755"]

    def test_a_private_mode_counts_while_a_private_file_is_read(self, requests, sftp, begin):
        def mode_of_copy(name, requested):
            with sftp.opened(requests.source, "rb"):
                file = begin(path := f"{requests.bucket}/{name}", st_mode=requested)
            sftp.close_file(file)
            return requests.client.head(path)["X-CallFS-Mode"]

        assert mode_of_copy("of-public", 0o600) == "0644"
        requests.client.patch(requests.source, mode="0600")
        assert (mode_of_copy("of-private", 0o600), mode_of_copy("shared", 0o644)) == ("0600", "0644")

    @pytest.mark.parametrize("is_by_handle", [False, True])
    @pytest.mark.parametrize("exists", [False, True])
    def test_chmod(self, requests, sftp, begin, exists, is_by_handle):
        file = begin(path := requests.source if exists else requests.path)
        file.chmod(0o600) if is_by_handle else sftp.chmod(path, 0o600)
        sftp.close_file(file)
        assert requests.client.head(path)["X-CallFS-Mode"] == ("0604" if exists else "0600")

    @pytest.mark.parametrize("request_type", ["OPEN", "MKDIR", "SETSTAT", "FSETSTAT"])
    @pytest.mark.parametrize(
        ("fields", "reason"),
        [({"st_uid": 0, "st_gid": 0}, "owner"), ({"attr": {"user.a": "b"}}, "extended attributes")],
        ids=["owner", "extended"],
    )
    def test_refused_attributes(self, requests, sftp, request_type, fields, reason):
        client, given = requests.client, attributes(st_mode=0o700, **fields)
        before = client.directory(requests.directory).json()
        with sftp.opened(requests.source, "rb") as file:
            arguments = {
                "OPEN": (CMD_OPEN, requests.path, REPLACE),
                "MKDIR": (CMD_MKDIR, requests.path),
                "SETSTAT": (CMD_SETSTAT, requests.source),
                "FSETSTAT": (CMD_FSETSTAT, file.handle),
            }
            with pytest.raises(OSError, match=reason):
                sftp._request(*arguments[request_type], given)
        assert client.directory(requests.directory).json() == before

    def test_the_listed_owner_is_accepted(self, requests, sftp):
        listed = sftp.stat(requests.source)
        sftp.chown(requests.source, listed.st_uid, listed.st_gid)
        assert requests.client.head(requests.source)["X-CallFS-Owner"] == "alice"

    def test_an_unknown_open_flag_is_refused(self, requests, sftp):
        with pytest.raises(OSError, match="unknown flags"):
            write_file(sftp, requests.source, OLD, REPLACE | 0x40)  # the text mode of later versions
        assert requests.client.content(requests.source) == CONTENT


def saved_as(refusal):
    """Return the path under which the server has kept a write that met a conflict."""
    return str(refusal.value).rpartition("saved as ")[2]
