"""
File transfers over WebSockets.

===================  ============================================
``front_end.py``     Routing and authentication of handshakes
``transfers.py``     Accepting, tracking and stopping transfers
``handshake.py``     Validation of the opening handshake
``connection.py``    The WebSocket protocol on one connection
``limits.py``        The timeouts of a connection
``download.py``      Sending a file
``upload.py``        Storing a file
``caller.py``        The client, as the queues see it
``backpressure.py``  Back-pressure for writers
``close_codes.py``   Mapping of errors to close codes
===================  ============================================
"""
