"""The route at which another node announces erase orders."""

from klein import Klein

from callfs.jobs.erase.operation import NOTIFY_ROUTE, Eraser
from callfs.web.internal.blobs import INSTANCE_HEADER
from callfs.web.messages import Request, Response
from callfs.web.routing import Access, route


class EraseOrderResource:
    """This node's part of erasing a path."""

    router = Klein()

    def __init__(self, eraser: Eraser, instance_id: str) -> None:
        self._eraser = eraser
        self._instance_id = instance_id

    @route(router, NOTIFY_ROUTE, methods=("POST",), access=Access.PEER)
    async def notify(self, request: Request) -> Response:
        """Begin to carry out the orders that the metadata store has for this node."""
        self._eraser.wake_jobs()
        return Response(status=204, headers={INSTANCE_HEADER: self._instance_id})
