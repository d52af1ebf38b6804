"""
The requests that fill a store with every kind of data.

The same tests read the data of all releases. Add steps with new paths and users, and leave existing ones unchanged.
"""

import hashlib
import io
import json
import os
from contextlib import closing
from datetime import UTC, datetime
from unittest import mock

import paramiko
import pyotp
from PIL import Image

from callfs.client import Client
from tests.releases import launcher
from tests.releases.launcher import CENTURY
from tests.support import copies, http, sftp, tokens, tus
from tests.support.encryption import install_keys
from tests.support.following import Following, log_in
from tests.support.s3_api import s3_client
from tests.support.ssh_keys import private_text
from tests.support.waiting import eventually

RETAIN_UNTIL = datetime(2120, 1, 1, tzinfo=UTC)
PASSWORD = "correct horse battery staple"
JSON = {"Content-Type": "application/json"}
XML = {"Content-Type": "application/xml"}
EXCLUSIVE_LOCK = (
    b'<lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>'
)
IN_BUCKET = {"X-CallFS-Backend": "s3"}


def ok(response):
    """Return a response, which must be successful."""
    assert response.status < 300, response.body
    return response


class Scenario:
    """
    The requests that fill a store.

    :param receiver_url: a server that rejects the messages of webhooks.
    :ivar saved: the content of ``clients.json``.
    :ivar s3_calls: further S3 calls whose responses are saved, as pairs of a method and its arguments.
    """

    def __init__(self, node, receiver_url):
        self.node, self.receiver_url = node, receiver_url
        self.admin, self.alice = (Client(node.origin, node.keys[user]) for user in ("carol", "alice"))
        auth = {name: value for name, value in node.settings["auth"].items() if name != "oidc"}
        self.saved = {"auth": auth, "password": PASSWORD, "files": {}}
        self.s3_calls = []

    def content(self, path, repeats=1):
        """Return the final content of a file, which is its path repeated, and save the checksum."""
        content = path.encode() * repeats
        self.saved["files"][path] = hashlib.sha256(content).hexdigest()
        return content

    def put(self, path, repeats=1, user="alice", **options):
        """Write a file that stays."""
        ok(self.node.client(user).put(path, self.content(path, repeats), **options))

    def run(self, *arguments):
        """Run a command with the node's configuration."""
        launcher.run(*arguments, "-c", self.node.config_path)

    def post(self, key, target, **body):
        """Send a JSON request with a key, and return the decoded response."""
        with closing(http.Client(self.node.address, key)) as client:
            return ok(client.request("POST", target, json.dumps(body).encode() if body else None, JSON)).json()

    def wait_until_kept(self, path):
        """Wait until an interrupted SFTP upload is in the trash and can be resumed."""
        eventually(lambda: f"in the trash as {path}.unfinished" in self.node.log_text(), within_seconds=30)

    def put_every_form(self, directory):
        """Write an inline file, a blob, shards and an object in the bucket."""
        self.put(f"{directory}/inline.txt")
        self.put(f"{directory}/blob.bin", 5)
        self.put(f"{directory}/shards.bin", 5, query="erasure=true")
        self.put(f"{directory}/bucket.bin", 5, headers=IN_BUCKET)

    def add_encryption(self, key_file, nodes):
        """Add content that was converted to key 1 and content in plaintext. All later content uses key 2."""

        def enable_new_key():
            launcher.run("encryption", "keygen", key_file)
            install_keys(key_file, *nodes)
            self.run("encryption", "enable", "--saved-copy", key_file)

        self.put_every_form("/keys/converted")
        enable_new_key()
        self.run("encryption", "rewrite")
        self.run("encryption", "disable")
        self.put_every_form("/keys/plaintext")
        enable_new_key()
        s3 = s3_client(self.node, "carol")
        s3.create_bucket(Bucket="encrypted")
        rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
        s3.put_bucket_encryption(Bucket="encrypted", ServerSideEncryptionConfiguration={"Rules": [rule]})
        s3.put_object(Bucket="encrypted", Key="object", Body=self.content("/encrypted/object", 10))
        self.s3_calls += [
            ("get_bucket_encryption", {"Bucket": "encrypted"}),
            ("head_object", {"Bucket": "encrypted", "Key": "object"}),
        ]

    def add_accounts(self):
        """Add users, groups, keys, a password, a session and an identity."""
        admin = self.admin
        users = {
            "dana": {"restricted": False},
            "erin": {"restricted": True, "quota": {"bytes": 1000, "files": 10}},
            "frank": {"admin": True},
            "disabled": {},
            "removed": {},
        }
        keys = {name: admin.add_user(name, **options).key for name, options in users.items()}
        keys["rotated"] = admin.rotate_user("frank")
        keys["read"] = admin.create_key(user="dana", level="read", path="/team", label="CI", expiry_seconds=CENTURY)
        keys["configured"] = admin.create_key(user="alice")
        keys["revoked"] = admin.create_key(user="dana")
        admin.revoke_key(keys["revoked"].id)
        admin.set_user("disabled", disabled=True)
        admin.remove_user("removed")
        admin.add_to_group("team", ["dana", "bob"])
        admin.set_password("dana", PASSWORD)
        admin.set_identity("erin", "subject-of-erin")
        s3_key = admin.create_key(user="dana", level="read", path="/team", s3=True)
        self.saved |= {
            "keys": {name: getattr(key, "key", key) for name, key in keys.items()},
            "s3_key": [s3_key.access_key_id, s3_key.key],
            "session": admin.sign_in("dana", PASSWORD),
        }

    def add_files(self):
        """Add content in every form, with attributes and locks."""
        headers = {"Cache-Control": "max-age=60", "X-CallFS-Tags": "city=K%C3%B6ln", "X-CallFS-Meta-Order": "4711"}
        self.put("/docs/inline.txt", headers=headers)
        self.put("/docs/empty", 0)
        self.put("/docs/blob.bin", 20)
        self.put("/docs/shards.bin", 700, query="erasure=true")
        self.put("/docs/Grüße 100%.txt", user="bob")
        self.put("/docs/private.txt")
        self.alice.change("/docs/private.txt", mode=0o600, mtime=datetime(2001, 2, 3, tzinfo=UTC))
        self.alice.change("/docs/blob.bin", content_type="image/x-test", tags={"status": "paid"})
        self.alice.write("/docs/before/file.bin", self.content("/docs/moved/file.bin", 10))
        self.alice.move("/docs/before", "/docs/moved")
        ok(self.node.client().request("COPY", "/dav/docs/moved", None, {"Destination": "/dav/docs/copied"}))
        self.saved["files"]["/docs/copied/file.bin"] = self.saved["files"]["/docs/moved/file.bin"]
        source = self.node.folder / "import"
        source.mkdir()
        (source / "file.bin").write_bytes(self.content("/docs/imported/file.bin", 10))
        os.utime(source / "file.bin", (1e9, 1e9))
        self.run("import", source, "/docs/imported", "--owner", "alice")
        dav = self.node.client()
        color = b'<set><prop><color xmlns="urn:x">green</color></prop></set>'
        update = b'<propertyupdate xmlns="DAV:">%b</propertyupdate>' % color
        ok(dav.request("PROPPATCH", "/dav/docs/blob.bin", update, XML))
        self.put("/docs/locked/file.txt")
        self.saved["lock_token"] = ok(dav.request("LOCK", "/dav/docs/locked", EXCLUSIVE_LOCK, XML))["Lock-Token"]
        lease = ok(dav.request("POST", "/v1/locks/docs/blob.bin")).json()["id"]
        for method in ("PATCH", "DELETE"):
            ok(dav.request(method, f"/v1/locks/docs/blob.bin?id={lease}"))

    def add_policies(self):
        """Add grants, quotas and storage policies."""
        self.alice.mkdir("/team", private=True)
        self.put("/team/plan.txt")
        self.alice.set_grants("/team", {"group:team": "write", "user:erin": "read"})
        for path in ("/limited", "/archive", "/site"):
            self.alice.mkdir(path)
        self.alice.write("/site/former.txt", b"former")
        self.alice.write("/staging/index.txt", self.content("/site/index.txt"))
        self.alice.move("/staging", "/site", replace_directory=True)
        self.admin.set_grants("/site", {"anyone": "read"})
        self.admin.set_others_may_create("/site", False)
        self.admin.set_policy("/limited", quota={"bytes": 1000, "files": 2})
        self.put("/limited/a", 60)
        with Client(self.node.origin, self.saved["keys"]["erin"]) as erin:
            erin.write("/home/erin/a", self.content("/home/erin/a", 50))
        storage = {"survive": 1, "shards": "2+1", "shards_from": 4096}
        self.admin.set_policy("/archive", storage=storage)
        self.put("/archive/large.bin", 500)

    def add_history(self):
        """Add trash, old versions, firm history and garbage."""
        for path in ("/history/file.txt", "/history/tree/inline.txt", "/history/replaced.txt"):
            self.alice.write(path, path.encode())
        self.alice.write("/history/tree/deep/blob.bin", b"blob" * 100)
        ok(self.node.client().put("/history/tree/shards.bin", b"shards" * 2000, "erasure=true"))
        self.alice.remove("/history/file.txt")
        self.alice.remove("/history/tree", recursive=True)
        self.alice.write("/history/new.txt", self.content("/history/replaced.txt", 2))
        self.alice.move("/history/new.txt", "/history/replaced.txt", overwrite=True)
        self.put("/history/restored.txt")
        self.alice.remove("/history/restored.txt")
        self.alice.restore("/history/restored.txt")
        self.admin.set_policy("/history", history={"overwrites": True})
        for content in (b"first", b"second" * 20, self.content("/history/draft.txt")):
            self.alice.write("/history/draft.txt", content)
        self.alice.write("/history/garbage.bin", b"garbage" * 20)
        self.admin.remove("/history/garbage.bin", permanent=True)
        self.alice.mkdir("/firm")
        self.admin.set_policy("/firm", history={"keep": CENTURY, "firm": True})
        self.alice.write("/firm/ledger.txt", b"ledger")
        self.alice.remove("/firm/ledger.txt")
        self.admin.set_policy("/firm", history={"keep": 86_400})  # This stays pending for a century.

    def add_links(self):
        """Add links, a webhook with an undelivered change, and an unfinished tus upload."""
        self.alice.mkdir("/inbox")
        terms = {
            "twice": {"path": "/docs/inline.txt", "max_uses": 2},
            "password": {"path": "/docs/blob.bin", "password": PASSWORD},
            "directory": {"path": "/docs/moved"},
            "upload": {"path": "/inbox", "upload": True},
        }
        links = {name: self.alice.share(seconds=CENTURY, **each).token for name, each in terms.items()}
        ok(self.node.client(None).request("GET", f"/download/{links['twice']}"))
        hook = self.admin.add_webhook(f"{self.receiver_url}/hook", "/inbox")
        self.put("/inbox/undelivered.txt")
        upload = tus.begun(self.node.client(), 500, path="/docs/resumed.bin")
        ok(tus.add(self.node.client(), upload, 0, b"a" * 200))
        self.saved |= {
            "links": links,
            "webhook": {"id": hook.id, "url": hook.url, "secret": hook.secret},
            "tus": upload[upload.index("/v1/") :],
        }

    def add_buckets(self):
        """Add bucket settings, multipart uploads, versions, a delete marker and object locks."""
        s3 = s3_client(self.node, "carol")

        def put(bucket, key, content=None, **options):
            content = content or self.content(f"/{bucket}/{key}", 10)
            return s3.put_object(Bucket=bucket, Key=key, Body=content, **options).get("VersionId")

        def upload_part(key, number, content):
            upload = {"Bucket": "plain", "Key": key}
            upload["UploadId"] = s3.create_multipart_upload(**upload, Metadata={"sent": "in parts"})["UploadId"]
            etag = s3.upload_part(**upload, PartNumber=number, Body=content)["ETag"]
            return upload, {"PartNumber": number, "ETag": etag}

        s3.create_bucket(Bucket="plain")
        cors = {"AllowedMethods": ["GET"], "AllowedOrigins": ["https://app.example"]}
        s3.put_bucket_cors(Bucket="plain", CORSConfiguration={"CORSRules": [cors]})
        s3.put_bucket_tagging(Bucket="plain", Tagging={"TagSet": [{"Key": "team", "Value": "design"}]})
        rule = {"ID": "logs", "Status": "Enabled", "Filter": {"Prefix": "logs/"}, "Expiration": {"Days": 30}}
        s3.put_bucket_lifecycle_configuration(Bucket="plain", LifecycleConfiguration={"Rules": [rule]})
        put("plain", "implicit/object", Tagging="a=b", Metadata={"c": "d"}, ChecksumAlgorithm="SHA256")
        s3.put_object(Bucket="plain", Key="marker/")
        upload, part = upload_part("completed", 1, self.content("/plain/completed", 10))
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
        self.saved["multipart"], self.saved["part"] = upload_part("unfinished", 2, b"last part" * 20)

        s3.create_bucket(Bucket="versioned")
        put("versioned", "object", b"before versioning")
        s3.put_bucket_versioning(Bucket="versioned", VersioningConfiguration={"Status": "Enabled"})
        versions = {"noncurrent": put("versioned", "object", b"noncurrent" * 20)}
        put("versioned", "object")
        put("versioned", "deleted", b"behind a marker")
        versions["marker"] = s3.delete_object(Bucket="versioned", Key="deleted")["VersionId"]

        s3.create_bucket(Bucket="vault", ObjectLockEnabledForBucket=True)
        for mode in ("compliance", "governance"):
            versions[mode] = put("vault", mode, ObjectLockMode=mode.upper(), ObjectLockRetainUntilDate=RETAIN_UNTIL)
        versions["hold"] = put("vault", "hold", ObjectLockLegalHoldStatus="ON")
        default = {
            "ObjectLockEnabled": "Enabled",
            "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Years": 90}},
        }
        s3.put_object_lock_configuration(Bucket="vault", ObjectLockConfiguration=default)
        put("vault", "compliance")  # The locked version becomes noncurrent.
        self.saved["versions"] = versions

    def add_sign_in(self):
        """Add a second factor with a used recovery code, invitations, and the other kinds of sessions."""
        for user in ("grace", "heidi", "ivan"):
            self.admin.add_user(user)
        self.admin.set_password("grace", PASSWORD)
        session = self.admin.sign_in("grace", PASSWORD)
        app = pyotp.parse_uri(self.post(session, "/v1/me/second-factor/secret")["uri"])
        order = {"secret": app.secret, "code": app.now(), "current_password": PASSWORD}
        used, unused, *_ = self.post(session, "/v1/me/second-factor/enable", **order)["recovery_codes"]
        self.saved["second_factor"] = {"secret": app.secret, "used_code": used, "unused_code": unused}
        login = self.post(None, "/v1/login", user="grace", password=PASSWORD, code=used, stay_signed_in=True)
        root_session = self.admin.sign_in(self.saved["auth"]["root_user"], self.saved["auth"]["root_password"])
        self.saved["keys"] |= {"long_session": login["key"], "root_session": root_session}
        # An invitation names its issuer only if that is a stored user.
        with Client(self.node.origin, self.saved["keys"]["rotated"]) as frank:
            issuers = {"heidi": self.admin, "ivan": frank}
            self.saved["invitations"] = {
                user: issuer.invite(user, expiry_seconds=CENTURY).url for user, issuer in issuers.items()
            }

    def add_sftp(self):
        """Add an SSH key, the host keys, and a file whose replacement was interrupted."""
        private = private_text()
        public = paramiko.Ed25519Key.from_private_key(io.StringIO(private)).get_base64()
        self.admin.create_key(user="dana", level="read", ssh_public_key=f"ssh-ed25519 {public} laptop")
        with closing(sftp.connect(self.node)) as client:
            client.write_file("/docs/sftp.txt", self.content("/docs/sftp.txt"))
            client.chmod("/docs", 0o750)  # ignored, and recorded
            unfinished = client.open("/docs/sftp.txt", "wb", bufsize=0)
            unfinished.write(b"interrupted")
        self.wait_until_kept("/docs/sftp.txt")
        self.saved["ssh"] = {"private_key": private, "host_keys": self.admin.endpoints()["sftp"]["host_keys"]}

    def add_content(self, is_encrypted):
        """Add content in the bucket, a blob of several chunks, a thumbnail and a background copy."""
        for path in ("/remote/file.bin", "/remote/deleted.bin"):
            ok(self.node.client().put(path, b"old object" * 20, headers=IN_BUCKET))
        self.alice.remove("/remote/deleted.bin")
        self.put("/remote/file.bin", 20, headers=IN_BUCKET)
        # An encrypted chunk has 16 KiB. A plain blob gets a sidecar above 256 KiB.
        self.put("/docs/chunks.bin", 1_025 if is_encrypted else 16_385)
        picture = io.BytesIO()
        Image.new("RGB", (320, 200), "teal").save(picture, "PNG")
        self.alice.write("/docs/picture.png", picture.getvalue())
        self.saved["files"]["/docs/picture.png"] = hashlib.sha256(picture.getvalue()).hexdigest()
        ok(self.node.client().get("/docs/picture.png", "thumbnail=160"))
        entries = [{"source": "/docs/moved", "name": "background"}]
        copy = self.post(self.node.keys["alice"], "/v1/copies", directory="/docs", entries=entries)
        copies.finished(self.node.client(), copy["id"])
        self.saved["files"]["/docs/background/file.bin"] = self.saved["files"]["/docs/moved/file.bin"]

    def add_renames(self):
        """Add history that has followed renames, moves and an editor's save, and a rename to roll back."""
        alice = self.alice
        alice.create_share("/renames", {"group:team": "write"})
        alice.write("/renames/drafts/a.txt", b"before the rename")
        alice.write("/renames/drafts/a.txt", b"before the move" * 10)
        alice.move("/renames/drafts/a.txt", "/renames/drafts/b.txt")
        alice.move("/renames/drafts", "/renames/reviewed")
        alice.move("/renames/reviewed/b.txt", "/renames/final/report.txt")
        alice.write("/renames/final/report.txt", b"before the save")
        alice.write("/renames/final/report.tmp", self.content("/renames/final/report.txt"))
        alice.move("/renames/final/report.tmp", "/renames/final/report.txt", overwrite=True)

        alice.write("/renames/open.txt", b"once readable")
        alice.write("/renames/open.txt", self.content("/renames/closed.txt"))
        alice.move("/renames/open.txt", "/renames/closed.txt")
        alice.change("/renames/closed.txt", mode=0o600)

        alice.write("/renames/undo/file.txt", b"before the damage")
        self.saved["before_damage"] = datetime.now(UTC).isoformat()
        alice.move("/renames/undo/file.txt", "/renames/undo/file.locked")
        self.put("/renames/undo/file.locked")

    def add_early_purge(self):
        """Add the record of a deleted file that its user's quota has purged."""
        with Client(self.node.origin, self.admin.add_user("judy", quota={"bytes": 100}).key) as judy:
            judy.set_policy("/home/judy", history={"purgeable": True})
            for name in ("purged", "second", "third"):  # The history may take twice the quota.
                eventually(lambda: judy.usage("/home/judy").bytes == 0, within_seconds=30, what="a free quota")
                judy.write(f"/home/judy/{name}.bin", bytes(90))
                judy.remove(f"/home/judy/{name}.bin")
        eventually(lambda: list(self.admin.losses(recursive=True)), within_seconds=60, what="the early purge")
        self.admin.set_user("judy", quota={"bytes": 1000})

    def add_public_buckets(self):
        """Add a bucket policy, ACLs, the right to publish, a public access block and the checksums of parts."""
        s3 = s3_client(self.node, "carol")
        for bucket in ("by-policy", "by-acl", "blocked"):
            s3.create_bucket(Bucket=bucket)
            for key in ("open/object", "closed/object"):
                s3.put_object(Bucket=bucket, Key=key, Body=self.content(f"/{bucket}/{key}"))
        statement = {
            "Effect": "Allow",
            "Principal": "*",
            "Action": "s3:GetObject",
            "Resource": "arn:aws:s3:::by-policy/open/*",
        }
        s3.put_bucket_policy(
            Bucket="by-policy", Policy=json.dumps({"Version": "2012-10-17", "Statement": [statement]})
        )
        s3.put_bucket_ownership_controls(
            Bucket="by-acl", OwnershipControls={"Rules": [{"ObjectOwnership": "ObjectWriter"}]}
        )
        s3.put_bucket_acl(Bucket="by-acl", ACL="public-read")
        s3.put_object_acl(Bucket="by-acl", Key="open/object", ACL="public-read")
        s3.put_object(
            Bucket="by-acl", Key="before/object", Body=self.content("/by-acl/moved/object"), ACL="public-read"
        )
        self.admin.move("/by-acl/before", "/by-acl/moved")  # This ends the object's ACL.
        self.admin.set_grants("/by-acl", {"user:bob": "write"})
        self.admin.set_may_publish("/by-acl", "writers")
        s3.put_public_access_block(Bucket="blocked", PublicAccessBlockConfiguration={"BlockPublicAcls": True})

        place = {"Bucket": "blocked", "Key": "parts"}
        upload = place | {"UploadId": s3.create_multipart_upload(**place, ChecksumAlgorithm="SHA256")["UploadId"]}
        sent = s3.upload_part(
            **upload, PartNumber=1, Body=self.content("/blocked/parts"), ChecksumAlgorithm="SHA256"
        )
        part = {"PartNumber": 1, "ETag": sent["ETag"], "ChecksumSHA256": sent["ChecksumSHA256"]}
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
        self.s3_calls += [
            ("get_bucket_policy", {"Bucket": "by-policy"}),
            ("get_bucket_policy_status", {"Bucket": "by-policy"}),
            ("get_bucket_ownership_controls", {"Bucket": "by-acl"}),
            ("get_bucket_acl", {"Bucket": "by-acl"}),
            ("get_object_acl", {"Bucket": "by-acl", "Key": "open/object"}),
            ("get_public_access_block", {"Bucket": "blocked"}),
            ("get_object_attributes", place | {"ObjectAttributes": ["ObjectParts", "Checksum"]}),
        ]

    def add_devices(self):
        """Add a display name, a device's key, and a session that needs the password to create keys."""
        key = self.admin.add_user("zoe", restricted=True, display_name="Zoë Müller").key
        device = self.post(key, "/v1/devices", label="Zoë's phone", path="/home/zoe", url="https://files.example")
        self.admin.set_password("zoe", PASSWORD)
        body = json.dumps({"user": "zoe", "password": PASSWORD}).encode()
        headers = JSON | {"X-CallFS-Require-Confirmation": "true"}
        session = ok(self.node.client(None).request("POST", "/v1/login", body, headers)).json()
        self.saved["keys"] |= {"zoe": key, "device": device["key"], "unconfirmed_session": session["key"]}

    def add_sharing(self):
        """Add a withdrawn upload, a revocation in the trash, and two directory links."""
        self.admin.create_share("/explicit", {"user:zoe": "write", "user:bob": "write"})
        self.admin.mkdir("/explicit/modes")
        with Client(self.node.origin, self.saved["keys"]["zoe"]) as zoe:
            zoe.write("/explicit/private.txt", self.content("/explicit/private.txt"), private=True)
            zoe.write("/explicit/open.txt", self.content("/explicit/open.txt"))
            zoe.write("/explicit/withdrawn.txt", b"a mistake")
            zoe.remove("/explicit/withdrawn.txt")
            assert zoe.purge("/explicit/withdrawn.txt").withdrawn == 1
            for name, includes in (("with_private", True), ("without_private", False)):
                link = zoe.share("/explicit", seconds=CENTURY, max_uses=0, include_private=includes)
                self.saved["links"][name] = link.token
        self.admin.create_share("/explicit/revoked", {"user:erin": "read", "user:dana": "read"})
        self.admin.write("/explicit/revoked/file.txt", b"for dana")
        self.admin.remove("/explicit/revoked", recursive=True)
        self.admin.revoke_in_trash("/explicit/revoked", "user:erin")

    def add_saves(self):
        """Add the vacancies of two private files, whose editors have yet to upload the successors."""
        dav = self.node.client()
        self.alice.write("/saves/deleted.txt", b"deleted", private=True)
        ok(dav.request("DELETE", "/dav/saves/deleted.txt"))
        self.alice.write("/saves/renamed.txt", self.content("/saves/aside"), private=True)
        ok(dav.request("MOVE", "/dav/saves/renamed.txt", None, {"Destination": "/dav/saves/aside"}))

    def add_unfinished_uploads(self):
        """Add an SFTP upload that can be resumed, and a tus upload whose parts are in the bucket."""
        self.put("/uploads/sftp.bin")
        with closing(sftp.connect(self.node)) as client:
            unfinished = client.open("/uploads/sftp.bin", "wb", bufsize=0)
            unfinished.write(b"a" * 1000)
        self.wait_until_kept("/uploads/sftp.bin")
        switch = self.node.config_path.with_name(launcher.SHARE_UPLOADS)
        switch.touch()
        upload = tus.begun(self.node.client(), None, IN_BUCKET, path="/uploads/shared.bin", filetype="image/x-test")
        switch.unlink()
        ok(tus.add(self.node.client(), upload, 0, b"a" * 200, {"Upload-Length": "500"}))
        self.saved["shared_tus"] = upload[upload.index("/v1/") :]

    def add_crcs(self):
        """Add a file with a stored CRC, and an unsigned part that is large enough for a CRC digest."""
        self.put("/uploads/crc.bin", 257)
        s3 = s3_client(self.node, "carol", s3={"payload_signing_enabled": False})
        upload = {"Bucket": "plain", "Key": "unsigned"}
        upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
        part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"unsigned" * 32_769)["ETag"]}
        self.saved["unsigned"] = upload | {"MultipartUpload": {"Parts": [part]}}
        self.s3_calls.append(("list_parts", upload))

    def add_sync(self):
        """Add the positions of a sync to the server and of a local one. Both have yet to see the last changes."""
        self.alice.write("/sync/source/old-name.txt", self.content("/sync/source/new-name.txt"))
        self.saved["files"]["/sync/target/old-name.txt"] = self.saved["files"]["/sync/source/new-name.txt"]
        home = self.node.folder / "home"
        with mock.patch.dict(os.environ, XDG_CONFIG_HOME=str(home), XDG_STATE_HOME=str(home)):
            log_in(os.environ, main=(self.node.origin, self.node.keys["alice"]))
            for target in ("main:/sync/target", str(home / "copy")):
                with closing(Following("main:/sync/source", target)) as sync:
                    sync.catch_up()
        (local,) = home.glob("callfs/sync/*.json")
        self.saved["sync"] = {
            "cursor": self.alice.sync_state("/sync/target").cursor,
            "local": json.loads(local.read_text()),
        }
        self.alice.move("/sync/source/old-name.txt", "/sync/source/new-name.txt")
        self.put("/sync/source/added.txt")

    def add_signing_key(self):
        """Add a key that signs tokens, and a token's uploads. A token lasts at most a week, so none is saved."""
        self.alice.mkdir("/tokens")
        key = self.admin.create_key(user="alice", path="/tokens", signing=True).key
        holder = tokens.Holder(self.node, tokens.sign(key, "/tokens/", sub="eve"))
        ok(holder.put("/tokens/file.txt", self.content("/tokens/file.txt")))
        upload = tus.begun(holder, 500, path="/tokens/resumed.bin")
        ok(tus.add(holder, upload, 0, b"a" * 200))
        self.saved["keys"]["signing"] = key
        self.saved["token_tus"] = upload[upload.index("/v1/") :]

    def add_link_uploads(self):
        """Add two uploads through a link in several requests. One is unfinished."""
        self.alice.mkdir("/chunks")
        link = self.alice.share("/chunks", seconds=CENTURY, upload=True, max_uses=0).token
        visitor, urls = self.node.client(None), {}
        for name, content in (("finished", self.content("/chunks/finished")), ("unfinished", b"a" * 8)):
            url = f"/download/{link}/{name}"
            begun = ok(visitor.request("PATCH", url, b"", {"Upload-Length": "16"}))
            urls[name] = f"{url}?upload={begun.json()['upload']}"
            ok(visitor.request("PATCH", urls[name], content, {**tus.BYTES, "Upload-Offset": "0"}))
        ok(visitor.request("PATCH", urls["finished"], b""))
        self.saved["link_uploads"] = urls

    def add_lock_of_a_key(self):
        """Add a WebDAV lock that ends with its key."""
        self.put("/key-lock/file.txt")
        key = self.admin.create_key(user="alice", path="/key-lock")
        with closing(http.Client(self.node.address, key.key)) as dav:
            ok(dav.request("LOCK", "/dav/key-lock/file.txt", EXCLUSIVE_LOCK, XML))
        self.saved["locking_key_id"] = key.id

    def add_authors(self):
        """Add the changes of a revoked device between those of other keys, for a rollback of only that device."""
        self.alice.create_share("/authors", {"user:bob": "write"})
        for name in ("overwritten", "deleted", "before-move", "shared"):
            self.alice.write(f"/authors/{name}.txt", b"before the device")
        device = self.admin.create_key(user="bob", path="/authors", label="Bob's laptop")
        self.saved["device_damage"] = {"key_id": device.id, "since": datetime.now(UTC).isoformat()}
        with Client(self.node.origin, device.key) as laptop:
            laptop.write("/authors/overwritten.txt", self.content("/authors/overwritten.txt"))
            laptop.write("/authors/shared.txt", b"by the device")
            laptop.write("/authors/created.txt", self.content("/authors/created.txt"))
            laptop.remove("/authors/deleted.txt", if_readable=True)
            laptop.move_and_report("/authors/before-move.txt", "/authors/moved.txt", if_readable=True)
        self.saved["files"]["/authors/moved.txt"] = hashlib.sha256(b"before the device").hexdigest()
        self.put("/authors/shared.txt")
        self.admin.revoke_key(device.id)

    def add_undone_changes(self):
        """Add the changes of a key that are rolled back, and another key's move of one file over another."""
        self.alice.mkdir("/undone")
        self.admin.set_policy("/undone", history={"overwrites": True})
        for name in ("overwritten", "before-move"):
            self.put(f"/undone/{name}.txt")
        self.alice.write("/undone/target.txt", b"the target")
        self.alice.write("/undone/source.txt", self.content("/undone/target.txt"))
        undone, moving = (self.admin.create_key(user="alice", path="/undone") for _ in range(2))
        since = datetime.now(UTC)
        with Client(self.node.origin, undone.key) as device:
            for name in ("overwritten", "created"):
                device.write(f"/undone/{name}.txt", b"by the device")
            device.move("/undone/before-move.txt", "/undone/moved.txt")
        assert self.admin.rollback("/undone", since, key_id=undone.id, trash_new=True).is_complete
        with Client(self.node.origin, moving.key) as device:
            device.move("/undone/source.txt", "/undone/target.txt", overwrite=True)
        self.saved["undone"] = {"since": since.isoformat(), "key_id": undone.id, "moving_key_id": moving.id}

    def add_stranded_file(self):
        """Add a file of Zoë's in a directory that Bob has made private, changed and deleted."""
        self.admin.create_share("/stranded", {"user:zoe": "write", "user:bob": "write"})
        with Client(self.node.origin, self.node.keys["bob"]) as bob:
            bob.mkdir("/stranded/closed")
            with Client(self.node.origin, self.saved["keys"]["zoe"]) as zoe:
                zoe.write("/stranded/closed/file.txt", b"by Zoe")
                bob.write("/stranded/closed/file.txt", b"by Bob, while she could read it")
                bob.change("/stranded/closed", mode=0o700)
                bob.write("/stranded/closed/file.txt", b"by Bob, in private")
                bob.remove("/stranded/closed", recursive=True)
                assert any(item.is_stranded for item in zoe.history("/stranded", recursive=True))

    def add_two_way_sync(self, laptop):
        """Add a synced local directory with a file in its trash. Each side has a change that it has yet to see."""
        for name in ("kept", "deleted", "trashed"):
            self.alice.write(f"/two-way/{name}.txt", self.content(f"/two-way/{name}.txt"))
        home = self.node.folder / "two-way-home"
        variables = {"XDG_CONFIG_HOME": str(home), "XDG_STATE_HOME": str(home)}
        log_in(variables, main=(self.node.origin, self.node.keys["alice"]))
        laptop.mkdir()
        for name in ("trashed", "deleted"):
            launcher.run("sync", "--two-way", laptop, "main:/two-way", variables=variables)
            self.alice.remove(f"/two-way/{name}.txt")
            del self.saved["files"][f"/two-way/{name}.txt"]
        (laptop / "added.txt").write_bytes(b"only on the laptop")
        self.saved["cursor_with_epoch"] = self.alice.changes("/two-way", rescan=True).cursor

    def add_child_quotas(self):
        """Add a child quota, and two children with about 600 bytes each. One has its own limit."""
        self.alice.mkdir("/customers")
        self.admin.set_policy("/customers", child_quota={"bytes": 1000, "files": 10})
        for name in ("usual", "raised"):
            self.alice.write(f"/customers/{name}/a", self.content(f"/customers/{name}/a", 33))
        self.admin.set_policy("/customers/raised", quota={"bytes": 2000})
        self.admin.set_policy("/customers/raised", quota={"bytes": 3000})
        self.admin.set_policy("/customers/raised", quota={"bytes": 2000})  # a lower limit records its time

    def add_erased_path(self):
        """Add the serial of an erasure, and an upload to the erased path that has begun afterward."""
        self.alice.write("/erased/customer/file.txt", b"personal data")
        assert self.admin.erase("/erased/customer").files == 1
        upload = tus.begun(self.node.client(), 500, path="/erased/customer/later.bin")
        ok(tus.add(self.node.client(), upload, 0, b"a" * 200))
        self.saved["tus_after_erase"] = upload[upload.index("/v1/") :]

    def add_later_policies(self):
        """Add a history that was off for a while, a deleted file with a storage policy, and a tiering policy."""
        self.alice.mkdir("/paused")
        self.admin.set_policy("/paused", history={"keep": 0})
        self.saved["while_paused"] = datetime.now(UTC).isoformat()
        self.admin.set_policy("/paused", history={"keep": CENTURY})
        self.alice.write("/archive/deleted.bin", b"archived" * 600)
        self.alice.remove("/archive/deleted.bin")
        self.alice.mkdir("/tiered")
        self.admin.set_policy("/tiered", storage={"s3_after": 3650 * 86_400})

    def add_supplanted_file(self):
        """Add the version of a file over which its owner has moved another, as an editor does when it saves."""
        self.alice.create_share("/supplanted", {"user:bob": "write"})
        self.alice.write("/supplanted/report.txt", b"by Alice")
        ok(self.node.client("alice").put("/supplanted/other.txt", self.content("/supplanted/report.txt")))
        key = self.admin.create_key(user="alice", path="/supplanted")
        self.saved["supplanting"] = {"key_id": key.id, "since": datetime.now(UTC).isoformat()}
        with closing(http.Client(self.node.address, key.key)) as dav:
            ok(
                dav.request(
                    "MOVE", "/dav/supplanted/other.txt", None, {"Destination": "/dav/supplanted/report.txt"}
                )
            )

    def add_bucket_changes(self):
        """Add an aborted upload, pruned directories, a changed and a deleted version, and suspended versioning."""
        s3, bucket = s3_client(self.node, "carol"), {"Bucket": "changed"}
        s3.create_bucket(**bucket)
        upload_id = s3.create_multipart_upload(**bucket, Key="aborted")["UploadId"]
        s3.abort_multipart_upload(**bucket, Key="aborted", UploadId=upload_id)
        keys = ("marker/", "marker/object")
        for key in keys:
            s3.put_object(**bucket, Key=key)
        for key in keys:
            s3.delete_object(**bucket, Key=key)
        s3.put_bucket_versioning(**bucket, VersioningConfiguration={"Status": "Enabled"})
        version = bucket | {"Key": "object"}
        version["VersionId"] = s3.put_object(**version, Body=b"noncurrent")["VersionId"]
        deleted_id = s3.put_object(**bucket, Key="object", Body=b"deleted version")["VersionId"]
        s3.put_bucket_versioning(**bucket, VersioningConfiguration={"Status": "Suspended"})
        s3.put_object(**bucket, Key="object", Body=self.content("/changed/object"))
        self.admin.set_policy("/changed", history={"keep": CENTURY})
        s3.delete_object(**bucket, Key="object", VersionId=deleted_id)
        s3.put_object_tagging(**version, Tagging={"TagSet": [{"Key": "added", "Value": "later"}]})
        names = ("get_bucket_versioning", "list_object_versions", "list_multipart_uploads")
        self.s3_calls += [("get_object_tagging", version), *((name, bucket) for name in names)]

    def add_ended_access(self):
        """Add a used link, a revoked one, and a lock that was refreshed and released."""
        self.put("/ended/file.txt")
        dav = self.node.client()
        used = ok(dav.link("/ended/file.txt", CENTURY)).json()["token"]
        ok(self.node.client(None).request("GET", f"/download/{used}"))
        revoked = self.alice.share("/ended/file.txt", seconds=CENTURY, max_uses=0)
        self.alice.unshare(next(each.id for each in self.alice.links(path="/ended/file.txt") if not each.max_uses))
        self.saved["links"] |= {"used": used, "revoked": revoked.token}
        token = ok(dav.request("LOCK", "/dav/ended/file.txt", EXCLUSIVE_LOCK, XML))["Lock-Token"]
        ok(dav.request("LOCK", "/dav/ended/file.txt", None, {"If": f"({token})"}))
        ok(dav.request("UNLOCK", "/dav/ended/file.txt", None, {"Lock-Token": token}))

    def add_finished_upload(self):
        """Add the result of a tus upload."""
        content = self.content("/uploads/finished.bin", 10)
        upload = tus.begun(self.node.client(), len(content), path="/uploads/finished.bin")
        ok(tus.add(self.node.client(), upload, 0, content))
        self.saved["finished_tus"] = upload[upload.index("/v1/") :]

    def save_responses(self):
        """Save the responses that describe the store to an administrator."""
        eventually(lambda: self.admin.usage().accuracy == "current", within_seconds=60)
        targets = ["/v1/accounts", "/v1/groups", "/v1/links?all=true", "/v1/shared?user=dana", "/v1/policy/"]
        targets += ["/v1/history/?recursive=true", "/v1/child-usage/customers"]
        for user in ("alice", "dana", "erin", "frank", "grace", "heidi", "zoe"):
            targets += [f"/v1/keys?user={user}", f"/v1/users/{user}/login", f"/v1/users/{user}/usage"]
        for entry in self.admin.list("/"):
            targets += [f"/v1/{route}{entry.path}" for route in ("search", "policy", "grants", "usage")]
        client = self.node.client("carol")
        self.saved["rest"] = {target: ok(client.request("GET", target)).json() for target in targets}
        settings = ("get_bucket_cors", "get_bucket_tagging", "get_bucket_lifecycle_configuration")
        calls = [(name, {"Bucket": "plain"}) for name in (*settings, "list_objects_v2", "list_multipart_uploads")]
        calls += [("list_parts", self.saved["multipart"]), ("get_object_lock_configuration", {"Bucket": "vault"})]
        calls += self.s3_calls
        for bucket in ("versioned", "vault"):
            calls += [(name, {"Bucket": bucket}) for name in ("get_bucket_versioning", "list_object_versions")]
        for path in self.saved["files"]:
            _, bucket, key = path.split("/", 2)
            if bucket in ("plain", "versioned", "vault"):
                calls.append(("head_object", {"Bucket": bucket, "Key": key, "ChecksumMode": "ENABLED"}))
        s3 = s3_client(self.node, "carol")
        self.saved["s3"] = [(name, arguments, getattr(s3, name)(**arguments)) for name, arguments in calls]
        for _, _, response in self.saved["s3"]:
            del response["ResponseMetadata"]
