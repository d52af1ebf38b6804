"""
The back end of a gallery with avatars and attachments. It decides who may do what, and signs tokens that say so.

No file passes through it: the browser (page.js) uploads to CallFS and downloads from it directly.
"""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Annotated
from urllib.parse import quote, unquote, urlencode
from uuid import UUID, uuid4

from fastapi import Depends, FastAPI, HTTPException, Query, Request, Response
from fastapi.responses import JSONResponse, RedirectResponse
from fastapi.staticfiles import StaticFiles
from starlette.middleware.sessions import SessionMiddleware
from starlette.middleware.trustedhost import TrustedHostMiddleware

from callfs.client import ApiError, AsyncClient, BadRequest, Conflict, FileNotFound, InvalidPath, safe_join
from node import ROOT

HOUR = 3600

files = AsyncClient(os.environ["BASE"], os.environ["APP_KEY"])
accounts = AsyncClient(os.environ["BASE"], os.environ["MANAGE_KEY"])


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with files, accounts:
        yield


app = FastAPI(lifespan=lifespan, openapi_url=None)
app.add_middleware(SessionMiddleware, secret_key=os.environ["SESSION_SECRET"], same_site="strict")
app.add_middleware(TrustedHostMiddleware, allowed_hosts=["127.0.0.1"])


@app.put("/api/session")
async def sign_in(request: Request, name: Annotated[str, Query(pattern="^[a-z0-9]{1,32}$")]) -> None:
    """A STAND-IN that lets anyone be any customer. Replace it with real authentication before you deploy."""
    await sign_up(name)
    request.session["customer"] = name


async def sign_up(customer: str) -> None:
    await accounts.mkdir(safe_join(ROOT, customer, "profile"))
    await accounts.mkdir(safe_join(ROOT, customer, "attachments"))


async def current_customer(request: Request, response: Response) -> str:
    """Return the customer's ID. It names their directory, so it must never change or be reused."""
    customer = request.session.get("customer")
    # Your application would ask its database. An erased customer must get no more tokens.
    if customer is None or not await files.exists(safe_join(ROOT, customer, "profile")):
        raise HTTPException(401, "Enter a name to sign up or sign in.")
    response.headers["Cache-Control"] = "no-store"
    return str(customer)


Customer = Annotated[str, Depends(current_customer)]
FileName = Annotated[str, Query(min_length=1, max_length=255)]


@app.get("/api/gallery")
async def gallery(customer: Customer) -> dict[str, object]:
    directory = safe_join(ROOT, customer)
    # The trailing slash covers the tree. Anyone who has the URL can read it until the token expires.
    token = files.token(directory + "/", ["read"], seconds=4 * HOUR, max_age=HOUR, sub=customer)
    usage = await files.usage(directory, history=False)
    return {
        "customer": customer,
        "url": token.url,
        "upload": {"endpoint": f"{files.url}/v1/uploads", "directory": directory},
        "avatar": await avatar_url(customer),
        "attachments": [
            {"id": entry.name, "name": unquote(entry.metadata["name"])}
            async for entry in files.list(safe_join(directory, "attachments"), details=True)
            if "name" in entry.metadata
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
    path = safe_join(ROOT, customer, "profile", "avatar")
    operations = ["create", "replace"]
    return files.token(path, operations, seconds=300, max_size=20_000_000, types=["image/*"], sub=customer).token


async def avatar_url(customer: str) -> str | None:
    path = safe_join(ROOT, customer, "profile", "avatar")
    try:
        avatar = await files.stat(path)
    except FileNotFound:
        return None
    token = files.token(path, ["thumbnail"], seconds=4 * HOUR, max_age=HOUR, sub=customer)
    return f"{token.url}?{urlencode({'thumbnail': 160, 'fit': 'square', 'v': avatar.etag})}"


@app.post("/api/attachment")
async def new_attachment(customer: Customer) -> dict[str, str]:
    """Return a new ID, and the URL to which the browser can PUT its file."""
    attachment = str(uuid4())
    path = safe_join(ROOT, customer, "attachments", attachment)
    token = files.token(path, ["create"], seconds=300, max_size=50_000_000, sub=customer)
    return {"id": attachment, "url": token.url}


@app.put("/api/attachment")
async def name_attachment(customer: Customer, attachment: UUID, name: FileName) -> None:
    """Keep the name in the file's metadata. Your application would keep it in its database."""
    await files.change(safe_join(ROOT, customer, "attachments", str(attachment)), metadata={"name": quote(name)})


@app.get("/api/attachment")
async def download_attachment(customer: Customer, attachment: UUID) -> RedirectResponse:
    path = safe_join(ROOT, customer, "attachments", str(attachment))
    name = (await files.stat(path)).metadata.get("name", "attachment")
    token = files.token(path, ["read"], seconds=300, filename=unquote(name), sub=customer)
    return RedirectResponse(f"{token.url}?download=true")


@app.delete("/api/account")
async def erase(customer: Customer) -> list[str]:
    """Erase a customer, and return what is still pending, such as the part of a node that is down."""
    erased = await accounts.erase(safe_join(ROOT, customer))
    return [each.description for each in erased.pending]


@app.exception_handler(BadRequest)
@app.exception_handler(Conflict)
@app.exception_handler(InvalidPath)
@app.exception_handler(FileNotFound)
async def refuse(request: Request, error: ApiError) -> Response:
    return JSONResponse({"detail": str(error)}, error.status)


app.mount("/", StaticFiles(directory=Path(__file__).with_name("static"), html=True))
