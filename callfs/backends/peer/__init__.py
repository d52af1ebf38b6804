"""
The backend for blobs on another node's disk, accessed through that node's internal API.

======================  ====================================================
``backend.py``          The blob backend for one peer
``registry.py``         Peer discovery
``reader.py``           Reads open blobs
``upload.py``           Uploads staged blobs
``small_blobs.py``      Sends concurrent small blobs in one request
``small_reads.py``      Fetches concurrent small blobs in one request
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
