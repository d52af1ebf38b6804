"""
Request handling on a multiplexed connection, shared by HTTP/2 and HTTP/3.

==============  ==================================================================
``stream.py``   One request and its response, with flow control in both directions
``request.py``  Building a request head from header fields
``flood.py``    Detection of reset and control-frame floods
==============  ==================================================================
"""
