"""
The HTTP/1 client for S3 and for other nodes. It wraps Twisted's agent and streams bodies in both directions.

treq wraps the same agent, but would leave back-pressure and aborts to the caller.

====================  ==========================================
``client.py``         Sends requests over a connection pool
``connections.py``    Opens and aborts connections
``request_body.py``   Streaming request bodies
``response_body.py``  Response bodies with back-pressure
``treq_agent.py``     Adapts the agent for treq
``errors.py``         Errors for requests that got no response
====================  ==========================================
"""
