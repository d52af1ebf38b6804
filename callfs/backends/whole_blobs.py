"""A generic :meth:`IBlobBackend.store` for backends that send a small blob in one request anyway."""

from callfs.backends.interfaces import CommittedBlob, IBlobBackend
from callfs.backends.shared_digest import SharedDigest
from callfs.runtime.deferreds import returns_deferred


@returns_deferred
async def store_in_steps(
    backend: IBlobBackend, blob_id: str, data: bytes, sha256: SharedDigest | None = None
) -> CommittedBlob:
    """Stage, write and commit a blob. See :meth:`IBlobBackend.store`."""
    staged = await backend.stage(blob_id, len(data), (), sha256)
    try:
        await staged.write(data)
        return await staged.commit()
    except Exception:
        await staged.abort()
        raise
