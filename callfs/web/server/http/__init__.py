"""
The HTTP server: connection handling, HTTP/1, and the request lifecycle shared with HTTP/2 and HTTP/3.

An ``Exchange`` runs one request over an ``ExchangeTransport``: an HTTP/1 ``Channel``, or one ``Stream`` of HTTP/2
or HTTP/3.

=====================  ================================================================
``tls_negotiator.py``  TLS detection, the handshake, and protocol selection by ALPN
``refusal.py``         Error responses for connections that cannot be served
``context.py``         The dependencies and limits shared by all requests of a site
``channel.py``         The state machine and input side of an HTTP/1 connection
``request_head.py``    The request head and its version-independent validation
``parser.py``          Parsing of the HTTP/1 request head
``framing.py``         Decoders for fixed-length and chunked request bodies
``exchange.py``        The lifecycle of one request, from its head to its access event
``short_path.py``      Reads of small files that need no wait
``front_end.py``       The interface of the protocols that a site serves
``request_body.py``    Streaming a request body to the route, with back-pressure
``response_body.py``   Sending a response body, with back-pressure
``paced_output.py``    Writing content as fast as its client reads
``writer.py``          The output side of an HTTP/1 connection, and its write timeout
``held_responses.py``  Delaying the responses to uploads that are pipelined
``batching.py``        Batched processing of small requests
``headers.py``         The status line and response headers
``caching.py``         The headers that keep responses out of shared caches
``sendfile.py``        Zero-copy transfer from a file to a socket
``tls_file.py``        Sending a file over TLS from a thread
``splice.py``          Zero-copy transfer from one socket to another
``idle_timer.py``      Idle timeouts
``forwarded.py``       Resolving the client's address behind trusted proxies
``access_log.py``      The access event and metrics of a finished request
=====================  ================================================================
"""
