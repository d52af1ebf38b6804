"""
The client for asyncio, which runs the blocking client in threads. It is imported on first use.

- ``client``: :class:`~callfs.client.AsyncClient`, which converts arguments and results
- ``methods``: derives its methods from those of the blocking client; ``make stubs`` generates their types
- ``locks``: the lock for ``async with``
- ``streams``: listings, downloads and the change feed
- ``threads``: runs and cancels a blocking call, and lets it call back into its task
"""
