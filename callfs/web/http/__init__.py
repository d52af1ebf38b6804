"""
Serves HTTP: from a connection to a request, and from a response to a connection. HTTP/2 has a folder of its own.

====================  ===========================================================
``site.py``           Accepts connections, and ends them when the server stops
``door.py``           Opens connections with TLS
``refusal.py``        Answers connections that can't be served
``context.py``        What all requests of a site share: collaborators and limits
``channel.py``        One HTTP/1 connection: which state it is in, and what arrives
``request_head.py``   What a request says before its body, and the rules for it
``parser.py``         Parses the head of a request, and the framing of its body
``exchange.py``       One request, from its head to its access event
``request_body.py``   Hands a body to the route, with back-pressure
``response_body.py``  Sends a body, with back-pressure
``writer.py``         Writes a response, and watches whether the client takes it
``stages.py``         Takes small requests through their steps together
``headers.py``        Status line and headers
``sendfile.py``       Files straight from the kernel to a connection
``splice.py``         Another connection straight through the kernel
``idle_timer.py``     How long a client may do nothing
``forwarded.py``      The client's address behind trusted proxies
``access_log.py``     The event and the metrics of a request that has ended
====================  ===========================================================
"""
