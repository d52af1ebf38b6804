"""The route at which another node reads inline content from this node's copy of the metadata."""

from klein import Klein

from callfs.metadata.interfaces import IMetadataStore
from callfs.web.internal.blobs import INSTANCE_HEADER
from callfs.web.messages import Request, Response
from callfs.web.routing import Access, route


class InlineContentResource:
    """The source from which other nodes repair their inline content."""

    router = Klein()

    def __init__(self, metadata: IMetadataStore, instance_id: str) -> None:
        self._metadata = metadata
        self._headers = {INSTANCE_HEADER: instance_id, "Content-Type": "application/octet-stream"}

    @route(router, "/v1/internal/inline", access=Access.PEER)
    async def read(self, request: Request) -> Response:
        """Return the unverified content of the blob ``id``. It is empty if the store has none."""
        content = await self._metadata.get_content(request.query("id") or "")
        return Response(headers=self._headers, body=content or b"")
