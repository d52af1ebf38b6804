"""
The backend for blobs on another node's disk, accessed through that node's internal API.

Blobs stream through ``/v1/internal/blobs``. Each request names its target node and each response names its sender,
so a mistyped address is never taken for the right node. While a peer's circuit breaker is open, reads that need it
return 503 immediately.

Concurrent small blobs share a request to ``/v1/internal/blob-batch``.
New files that arrive together choose the same peer, so they finish together and can share a metadata commit.
A reader verifies each blob, and opens it separately if the batch does not deliver it. The peer logs a batch without
the IDs of the client requests.

======================  ====================================================
``backend.py``          The blob backend for one peer
``registry.py``         Peer discovery
``reader.py``           Reads open blobs
``upload.py``           Uploads staged blobs
``small_blobs.py``      Sends or fetches concurrent small blobs in one request
``forwarding.py``       Forwards client requests to another node
``requests.py``         Sends requests to one peer and interprets its errors
``responses.py``        Reads response headers and small bodies
``client.py``           The HTTP client, which adds the internal secret
``circuit_breaker.py``  Suspends requests to a peer that keeps failing
``suspicion.py``        Probes peers, and tracks those that seem unavailable
``tls.py``              Certificate verification
``metrics.py``          Request and failure metrics
======================  ====================================================
"""
