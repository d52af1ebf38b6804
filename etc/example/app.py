"""
The back end of a gallery with avatars and attachments. It decides who may do what, and signs tokens that say so.

No file passes through it: the browser (page.js) uploads to CallFS and downloads from it directly.
"""

import asyncio
import logging
import os
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Annotated
from urllib.parse import urlencode
from uuid import UUID

from database import Database
from fastapi import Depends, FastAPI, HTTPException, Query, Request, Response
from fastapi.responses import JSONResponse, RedirectResponse
from fastapi.staticfiles import StaticFiles
from starlette.middleware.sessions import SessionMiddleware
from starlette.middleware.trustedhost import TrustedHostMiddleware

from callfs.client import (
    ApiError,
    AsyncClient,
    BadRequest,
    CallFSError,
    Conflict,
    FileNotFound,
    InvalidPath,
    PreconditionFailed,
    UnsupportedMediaType,
    safe_join,
)
from node import ROOT

HOUR = 3600

files = AsyncClient(os.environ["BASE"], os.environ["APP_KEY"])
accounts = AsyncClient(os.environ["BASE"], os.environ["MANAGE_KEY"])
database = Database(os.environ["DATABASE"])


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with files, accounts:
        job = asyncio.create_task(repeat_erasures())
        yield
        job.cancel()


app = FastAPI(lifespan=lifespan, openapi_url=None)
app.add_middleware(SessionMiddleware, secret_key=os.environ["SESSION_SECRET"], same_site="strict")
app.add_middleware(TrustedHostMiddleware, allowed_hosts=["127.0.0.1", "localhost"])


@app.put("/api/session")
async def sign_in(request: Request, name: Annotated[str, Query(pattern="^[a-z0-9]{1,32}$")]) -> None:
    """A STAND-IN that lets anyone be any customer. Replace it with real authentication before you deploy."""
    customer = database.find_or_add(name)
    await sign_up(customer)
    request.session["customer"] = customer


async def sign_up(customer: str) -> None:
    await accounts.mkdir(safe_join(ROOT, customer, "profile"))
    await accounts.mkdir(safe_join(ROOT, customer, "attachments"))


@app.get("/api/session")
async def signed_in(request: Request, response: Response) -> str:
    """Return the ID of the session's customer. An erased customer gets no more tokens."""
    customer = request.session.get("customer")
    if database.name_of(customer) is None:
        raise HTTPException(401, "Enter a name to sign up or sign in.")
    response.headers["Cache-Control"] = "no-store"
    return str(customer)


async def current_customer(customer: str, in_session: Annotated[str, Depends(signed_in)]) -> str:
    """Return the ID of the customer whom the page shows, if the session is still theirs."""
    if customer != in_session:
        raise HTTPException(409, "Another customer has signed in. Nothing was changed. Reload the page.")
    return customer


Customer = Annotated[str, Depends(current_customer)]
FileName = Annotated[str, Query(min_length=1, max_length=255)]


@app.get("/api/gallery")
async def gallery(customer: Customer) -> dict[str, object]:
    directory = safe_join(ROOT, customer)
    # The trailing slash covers the tree. Anyone who has the URL can read it until the token expires.
    token = files.token(directory + "/", ["read"], seconds=4 * HOUR, max_age=HOUR, sub=customer)
    usage = await files.usage(directory, history=False)
    return {
        "name": database.name_of(customer),
        "url": token.url,
        "upload": {"endpoint": f"{files.url}/v1/uploads", "directory": directory},
        "avatar": await avatar_url(customer),
        "attachments": [
            {"id": entry.name, "name": database.attachment_name(entry.name)}
            async for entry in files.list(safe_join(directory, "attachments"))
        ],
        "usage": {"bytes": usage.bytes, "quota": usage.quota_bytes},
        "files": [
            {"name": entry.name, "type": entry.content_type, "etag": entry.etag, "tags": dict(entry.tags)}
            async for entry in files.list(directory, details=True)
            if not entry.is_directory
        ],
    }


@app.post("/api/upload-token")
async def upload_token(customer: Customer, name: str) -> str:
    return files.token(
        safe_join(ROOT, customer, name),  # refuses a name such as ../bob/cv.pdf
        ["create"],
        seconds=300,
        max_size=1_000_000_000,
        types=["image/*", "video/*", "application/pdf"],
        sub=customer,
    ).token


@app.delete("/api/file")
async def delete(customer: Customer, name: str) -> None:
    """Move a file to the trash, where it stays for a week."""
    await files.remove(safe_join(ROOT, customer, name))


@app.post("/api/avatar-token")
async def avatar_token(customer: Customer) -> str:
    path = safe_join(ROOT, customer, "profile", "new-avatar")
    operations = ["create", "replace"]
    return files.token(path, operations, seconds=300, max_size=20_000_000, types=["image/*"], sub=customer).token


@app.put("/api/avatar")
async def use_new_avatar(customer: Customer) -> None:
    """Replace the avatar, but only with a picture that can be shown. A token checks just the declared type."""
    new = await files.stat(safe_join(ROOT, customer, "profile", "new-avatar"))
    try:
        await files.thumbnail(new.path, 160, fit="square")
    except UnsupportedMediaType:
        await files.remove(new.path)
        raise HTTPException(415, "This picture cannot be read. Your avatar is unchanged.") from None
    await files.move(new.path, safe_join(ROOT, customer, "profile", "avatar"), overwrite=True, if_match=new.etag)


async def avatar_url(customer: str) -> str | None:
    path = safe_join(ROOT, customer, "profile", "avatar")
    try:
        avatar = await files.stat(path)
    except FileNotFound:
        return None
    token = files.token(path, ["thumbnail"], seconds=4 * HOUR, max_age=HOUR, sub=customer)
    return f"{token.url}?{urlencode({'thumbnail': 160, 'fit': 'square', 'v': avatar.etag})}"


@app.post("/api/attachment")
async def new_attachment(customer: Customer, name: FileName) -> dict[str, str]:
    """Return a new ID, and the URL to which the browser can PUT its file."""
    stored = [entry.name async for entry in files.list(safe_join(ROOT, customer, "attachments"))]
    database.trim_attachments(customer, stored)
    # The name is recorded first, so the attachment is complete even if the browser leaves right after the upload.
    attachment = database.add_attachment(customer, name)
    path = safe_join(ROOT, customer, "attachments", attachment)
    token = files.token(path, ["create"], seconds=300, max_size=50_000_000, sub=customer)
    return {"id": attachment, "url": token.url}


@app.get("/api/attachment")
async def download_attachment(customer: Customer, attachment: UUID) -> RedirectResponse:
    entry = await files.stat(safe_join(ROOT, customer, "attachments", str(attachment)))
    name = database.attachment_name(entry.name)
    token = files.token(entry.path, ["read"], seconds=300, filename=name, sub=customer)
    return RedirectResponse(f"{token.url}?download=true")


@app.delete("/api/attachment")
async def delete_attachment(customer: Customer, attachment: UUID) -> None:
    await files.remove(safe_join(ROOT, customer, "attachments", str(attachment)))  # fails for another customer's
    database.remove_attachment(str(attachment))


@app.delete("/api/account")
async def erase(customer: Customer) -> list[str]:
    """Erase a customer, and return what is still pending."""
    database.close_account(customer)
    return await erase_files(customer)


async def erase_files(customer: str) -> list[str]:
    """Return what is still pending, such as the part of a node that is down."""
    try:
        erased = await accounts.erase(safe_join(ROOT, customer))
    except CallFSError:
        logging.getLogger(__name__).exception("cannot erase %s", customer)
        return ["all files, whose erasure will be repeated"]
    return [each.description for each in erased.pending]


async def repeat_erasures() -> None:
    """Erase each closed customer again, because an upload with one of their last tokens may have arrived since."""
    while True:
        for customer in database.closed_before(time.time() - HOUR):
            if not await erase_files(customer):
                database.forget(customer)
        await asyncio.sleep(HOUR)


@app.exception_handler(BadRequest)
@app.exception_handler(Conflict)
@app.exception_handler(InvalidPath)
@app.exception_handler(FileNotFound)
@app.exception_handler(PreconditionFailed)
async def refuse(request: Request, error: ApiError) -> Response:
    return JSONResponse({"detail": str(error)}, error.status)


app.mount("/", StaticFiles(directory=Path(__file__).with_name("static"), html=True))
