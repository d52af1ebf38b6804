"""
The back end of a photo gallery. It decides who may do what, and signs tokens that say so.

No file passes through it: the browser (page.js) uploads to CallFS and downloads from it directly.
"""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Annotated, Literal

from fastapi import Depends, FastAPI, HTTPException, Request, Response
from fastapi.responses import JSONResponse
from fastapi.staticfiles import StaticFiles
from starlette.middleware.sessions import SessionMiddleware
from starlette.middleware.trustedhost import TrustedHostMiddleware

from callfs.client import ApiError, AsyncClient, FileNotFound, InvalidPath, safe_join
from node import ROOT

HOUR = 3600

files = AsyncClient(os.environ["BASE"], os.environ["APP_KEY"])


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with files:
        yield


app = FastAPI(lifespan=lifespan, openapi_url=None)
app.add_middleware(SessionMiddleware, secret_key=os.environ["SESSION_SECRET"], same_site="strict")
app.add_middleware(TrustedHostMiddleware, allowed_hosts=["127.0.0.1"])


@app.put("/api/session")
async def sign_in(request: Request, name: Literal["alice", "bob"]) -> None:
    """A STAND-IN that lets anyone be any customer. Replace it with real authentication before you deploy."""
    request.session["customer"] = name


async def current_customer(request: Request, response: Response) -> str:
    """Return the customer's ID. It names their directory, so it must never change or be reused."""
    if "customer" not in request.session:
        raise HTTPException(401, "Choose a customer.")
    response.headers["Cache-Control"] = "no-store"
    return str(request.session["customer"])


Customer = Annotated[str, Depends(current_customer)]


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


@app.exception_handler(InvalidPath)
@app.exception_handler(FileNotFound)
async def refuse(request: Request, error: ApiError) -> Response:
    return JSONResponse({"detail": str(error)}, error.status)


app.mount("/", StaticFiles(directory=Path(__file__).with_name("static"), html=True))
