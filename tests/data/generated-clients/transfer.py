"""Uses the client from openapi-python-client: ``transfer.py BASE KEY NAME...``."""

import sys
import time
from base64 import b64encode
from io import BytesIO

from call_fs_client import AuthenticatedClient, Client
from call_fs_client.api.directories import list_directory
from call_fs_client.api.files import change_file, create_file, head_file, put_file, put_file_with_token, read_file
from call_fs_client.api.uploads import add_to_upload, begin_upload
from call_fs_client.api.users import create_key, create_token
from call_fs_client.models import (
    Change,
    DirectoryPage,
    Error,
    ErrorCode,
    KeyOrder,
    NewKey,
    NewToken,
    TokenClaims,
    TokenClaimsOpsItem,
    WrittenFile,
)
from call_fs_client.types import File

CONTENT = bytes(range(256))
base, key, *names = sys.argv[1:]
client = AuthenticatedClient(base, key, raise_on_unexpected_status=True)


def body() -> File:
    return File(BytesIO(CONTENT))


def download(path: str) -> bytes:
    file = read_file.sync(path, client=client)
    assert isinstance(file, File), file
    return file.payload.read()


for name in names:
    for status in (201, 200):
        assert put_file.sync_detailed(f"python/a/{name}", client=client, body=body()).status_code == status
page = list_directory.sync("python/a", client=client)
assert isinstance(page, DirectoryPage), page
assert {entry.name: download(entry.path) for entry in page.items} == dict.fromkeys(names, CONTENT)

assert create_file.sync_detailed("python/typed", client=client, body=body()).status_code == 201
change_file.sync("python/typed", client=client, body=Change(content_type="application/json"))
assert head_file.sync_detailed("python/typed", client=client).headers["Content-Type"] == "application/json"
assert download("python/typed") == CONTENT
assert create_file.sync_detailed("python/empty/", client=client).status_code == 201
assert head_file.sync_detailed("python/empty", client=client).headers["X-CallFS-Type"] == "directory"

error = read_file.sync("missing", client=client)
assert isinstance(error, Error)
assert error.code is ErrorCode.FILE_NOT_FOUND
assert Error.from_dict({"code": "OF_A_LATER_RELEASE", "message": ""}).code == "OF_A_LATER_RELEASE"
assert head_file.sync_detailed("missing", client=client).status_code == 404

metadata = f"path {b64encode(b'/python/resumed').decode()}"
begun = begin_upload.sync_detailed(client=client, upload_length=len(CONTENT), upload_metadata=metadata)
add_to_upload.sync(begun.headers["Location"].rpartition("/")[2], client=client, upload_offset=0, body=body())
assert download("python/resumed") == CONTENT

signing = create_key.sync(client=client, body=KeyOrder(signing=True))
assert isinstance(signing, NewKey), signing
assert isinstance(signing.key, str)
claims = TokenClaims("/python/", list(TokenClaimsOpsItem), int(time.time()) + 600, max_size=len(CONTENT))
token = create_token.sync(client=AuthenticatedClient(base, signing.key), body=claims)
assert isinstance(token, NewToken), token
written = put_file_with_token.sync(token.token, "python/b/c", client=Client(base), body=body())
assert written == WrittenFile("/python/b/c"), written
client = AuthenticatedClient(base, token.token)
assert put_file.sync_detailed("python/b/c", client=client, body=body()).status_code == 200
assert isinstance(list_directory.sync("python/b", client=client), DirectoryPage)
assert download("/python/b/c") == CONTENT
